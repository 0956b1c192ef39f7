"""Dry runs of writes: a master says what an action will do, and then does what it has shown or nothing.

Every route that changes something takes `query=PREVIEW_QUERY` (tests/unit/api/test_dry_runs.py has the exceptions).
Its handler makes its log command by `execute_as_shown`, or calls `ask_first` before it changes anything:

    def preview() -> Preview:
        refuse_if(removal_problem(api.state, command))  # A dry run refuses what the write would refuse.
        return Preview(will=["..."], loses=["..."], will_not=["..."], digest=digest_of(what_matters))

    applied = await execute_as_shown(api, request, command, preview, "remove")

With `?dry_run=1` the answer is the `Preview`. With `?shown=DIGEST` the write is refused (409, `preview_changed`) if
its preview has another digest by now. Without either, `preview` is not called.

The digest covers what would make somebody decide otherwise: which jobs are hit, and whether work is lost. It must not
cover what changes all the time, such as counts of tasks, bytes or times, or a busy job could never be acted on.
What may go but must not come, such as the jobs of a search, is added by `with_bound`.
Sentences are not redacted, so they name only what everybody may see, or what `Caller.quotes` allows.

Its users are `request` in web/static/parts/actions.js, `ctl/questions.py`, and `Client.preview`.
"""

from __future__ import annotations

import base64
import hashlib
import zlib
from collections.abc import Awaitable, Callable, Iterable
from itertools import accumulate, pairwise

import msgspec
from aiohttp import web
from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.api.access import own_jobs_test
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import idempotency_key, query_flag
from depalma.master.state.commands import AnyLogCommand, Applied, LogCommandRejected
from depalma.master.state.steps import listed
from depalma.model.api.previews import Preview

PREVIEW_QUERY = frozenset({"dry_run", "shown"})
#: A digest travels in a request's first line, of which servers and proxies take 8 KB.
_MOST_CHARACTERS = 4000

#: The kind under which the state remembers a request (`state.dedup`), or a function that tells whether it was done.
type Repeats = str | Callable[[], bool]


def digest_of(*matters: object) -> str:
    """Returns the digest of plain values or structs. The order within sets and maps does not count."""
    return hashlib.blake2b(msgspec.json.encode(matters, order="deterministic"), digest_size=12).hexdigest()


def with_bound(digest: str, numbers: Iterable[int]) -> str:
    """Returns a digest that still holds when some of the numbers have gone, but not when another one has come.

    It carries them, since no master remembers what it has shown. If they are too many for that, none may go either.
    """
    steps = [after - before for before, after in pairwise([0, *sorted(set(numbers))])]
    bound = base64.urlsafe_b64encode(zlib.compress(msgspec.json.encode(steps))).decode()
    return f"{digest}.{bound}" if len(bound) <= _MOST_CHARACTERS else digest_of(digest, bound)


def _holds(shown: str, present: str) -> bool:
    """Returns whether a digest that was shown allows what the present one stands for."""

    def numbers(bound: str) -> set[int]:
        return set(accumulate(msgspec.json.decode(zlib.decompress(base64.urlsafe_b64decode(bound)), type=list[int])))

    (digest, _, bound), (present_digest, _, present_bound) = shown.partition("."), present.partition(".")
    if digest != present_digest or len(bound) > _MOST_CHARACTERS:
        return False
    try:
        return shown == present or numbers(present_bound) <= numbers(bound)
    except ValueError, zlib.error, msgspec.DecodeError:
        return False  # No master has made it.


class DryRunAnswered(Exception):
    """Ends the handler of a dry run before it changes anything. The middleware sends the response."""

    def __init__(self, response: web.Response) -> None:
        self.response = response


def refuse_if(problem: LogCommandRejected | None) -> None:
    """Raises what a check of the state has found, as the write would. Errors: Problem."""
    if problem is not None:
        raise Problem(problem.code, problem.message)


async def execute_as_shown(
    api: Api, request: web.Request, command: AnyLogCommand, preview: Callable[[], Preview], repeats: Repeats
) -> Applied:
    """Commits a log command after `ask_first`. Its dry run also checks the caller's permission for it."""

    async def permitted_preview() -> Preview:
        api.permitted(command)
        return preview()

    await ask_first(api, request, permitted_preview, repeats)
    return await api.execute(command)


async def ask_first(
    api: Api, request: web.Request, preview: Callable[[], Awaitable[Preview]], repeats: Repeats
) -> None:
    """Returns only if the write is to be done now.

    A repeated write has itself changed what was shown, so it passes, and gets its first answer from the state.

    Errors: DryRunAnswered, Problem preview_changed, and those of `preview`.
    """
    is_dry, shown = query_flag(request, "dry_run"), request.query.get("shown")
    if not is_dry and shown is None:
        return
    await api.services.barrier()
    await api.state_at_rest()
    if is_dry:
        answer = await preview()
        raise DryRunAnswered(api.reply(request, replace(answer, affects_others=await _affects_others(api, answer))))
    try:
        if not _holds(shown or "", (await preview()).digest):
            raise Problem("preview_changed", "what this would do has changed since it was shown, so nothing was done")
    except Problem:
        # Asked last, since the first attempt may be applied while the preview is made.
        if not (repeats() if callable(repeats) else api.state.dedup.peek(repeats, idempotency_key(request))):
            raise


async def _affects_others(api: Api, preview: Preview) -> bool:
    """Returns whether any job of a preview is not the caller's. One without a user is the shared token's."""
    is_own, is_shared = own_jobs_test(), api.caller.claims_names
    jobs = filter(None, map(api.state.jobs.get, preview.jobs))
    return not all(await in_slices(listed(is_own(job) or (is_shared and not job.spec.user) for job in jobs)))
