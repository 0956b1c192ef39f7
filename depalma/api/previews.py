"""Dry runs of writes: a master says what an action will do, and then does what it has shown or nothing.

A route that has a preview takes `query=PREVIEW_QUERY`, and its handler asks `previewed` before it changes anything:

    async def preview() -> Preview:
        api.permitted(command)  # A dry run refuses what the write would refuse.
        return Preview(will=["..."], loses=["..."], will_not=["..."], digest=digest_of(what_matters))

    if (answer := await previewed(api, request, preview, "cancel")) is not None:
        return answer

With `?dry_run=1` the answer is the `Preview`. With `?shown=DIGEST` the write is refused (409, `preview_changed`) if
its preview has another digest by now. Without either, `preview` is not called.

The digest covers what would make somebody decide otherwise: which jobs are hit, and whether work is lost. It must not
cover what changes all the time, such as counts of tasks, bytes or times, or a busy job could never be acted on.
Sentences are not redacted, so they name only what everybody may see, or what `Caller.quotes` allows.

Its users are `request` in web/static/parts/actions.js, `ctl/questions.py`, and `Client.preview`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable

import msgspec
from aiohttp import web

from depalma.api.context import Api
from depalma.api.problems import Problem
from depalma.api.request_parsing import idempotency_key, query_flag
from depalma.model.previews import Preview

PREVIEW_QUERY = frozenset({"dry_run", "shown"})


def digest_of(*matters: object) -> str:
    """Returns the digest of plain values or structs. The order within sets and maps does not count."""
    return hashlib.blake2b(msgspec.json.encode(matters, order="deterministic"), digest_size=12).hexdigest()


async def previewed(
    api: Api, request: web.Request, preview: Callable[[], Awaitable[Preview]], repeats: str | Callable[[], bool]
) -> web.Response | None:
    """Returns the answer to a dry run, or None if the write is to be done now.

    A repeated write has itself changed what was shown, so it passes, and gets its first answer from the state.
    `repeats` is the kind under which the state remembers the request (`state.dedup`), or a function that tells whether
    it was done before.

    Errors: Problem preview_changed, and those of `preview`.
    """
    is_dry, shown = query_flag(request, "dry_run"), request.query.get("shown")
    if not is_dry and shown is None:
        return None
    await api.services.barrier()
    await api.state_at_rest()
    if is_dry:
        return api.reply(request, await preview())
    try:
        if (await preview()).digest != shown:
            raise Problem("preview_changed", "what this would do has changed since it was shown, so nothing was done")
    except Problem:
        # Asked last, since the first attempt may be applied while the preview is made.
        if not (repeats() if callable(repeats) else api.state.dedup.peek(repeats, idempotency_key(request))):
            raise
    return None
