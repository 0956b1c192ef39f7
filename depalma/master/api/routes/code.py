"""/v1/code: the code log."""

from __future__ import annotations

import asyncio
import hashlib
import shlex
from collections.abc import Callable
from operator import methodcaller

from aiohttp import web

from depalma.common.joining import is_signed
from depalma.master.api.context import Api, now
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of, refuse_if
from depalma.master.api.problems import Problem, accepted, bad_field
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key, integer, query_choice, query_wait_s
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.schemas import (
    CodeAdded,
    CodeList,
    CodeStatus,
    CodeToAdd,
    CommandToRun,
    HostAcknowledgement,
    HostAcknowledgements,
    HostCode,
    HostsToRetry,
    Retried,
    Rollback,
)
from depalma.master.api.submission import check_digest, require_blob
from depalma.master.blobs.service import BlobService
from depalma.master.leader.change_notifier import CODE, HOSTS
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AddCode, Applied
from depalma.master.state.handlers.code import entry_problem, entry_to_restore, has_same_content
from depalma.master.state.handlers.validation import name_problem
from depalma.master.state.hosts import Host
from depalma.master.state.queries.views import code_view
from depalma.model import CodeView
from depalma.model.api.previews import Preview
from depalma.model.data.digests import is_chunked
from depalma.model.software.code_tree import (
    ARCHIVE_KINDS,
    COMMAND,
    EMPTY,
    CodeEntry,
    code_tree_at,
    command_digest,
    withdrawals,
)
from depalma.model.text.amounts import counted

_ADD, _ROLLBACK, _RUN, _RETRY = (
    BodyDecoder(CodeToAdd),
    BodyDecoder(Rollback),
    BodyDecoder(CommandToRun),
    BodyDecoder(HostsToRetry),
)
#: Far more than any requirements file that users write.
_MAX_REQUIREMENTS_BYTES = 1024 * 1024


async def add(api: Api, request: web.Request) -> web.StreamResponse:
    """Appends an archive of code to the code log, the list of code changes that all hosts apply in order.

    The blobs of the code, of its requirements and of their lock must have been uploaded before.
    """
    wanted: CodeToAdd = await api.parsed(request, _ADD)
    wrong = name_problem("name", wanted.name)
    if wrong is not None:
        raise Problem(wrong.code, wrong.message)
    if wanted.kind not in ARCHIVE_KINDS:
        raise bad_field("kind", wanted.kind, ", ".join(ARCHIVE_KINDS))
    _check_by(wanted.by)
    check_digest(wanted.digest, "digest")
    size = await require_blob(wanted.digest, wanted.size_bytes, "digest", api.services.blobs)
    if wanted.requirements:
        check_digest(wanted.requirements, "requirements")
        needs_bytes = await require_blob(wanted.requirements, 0, "requirements", api.services.blobs)
        if needs_bytes > _MAX_REQUIREMENTS_BYTES:
            raise bad_field("requirements", f"{needs_bytes} bytes", f"at most {_MAX_REQUIREMENTS_BYTES} bytes")
    of_lock = wanted.lock.blobs if wanted.lock else ()
    for digest in of_lock:
        check_digest(digest, "lock")
        await require_blob(digest, 0, "lock", api.services.blobs)
    for digest in filter(is_chunked, (wanted.digest, *of_lock)):
        # No host can work without the whole log, so the masters and their backups keep it even beyond their budget.
        await api.services.blobs.fetch(digest)
        await api.services.blobs.ensure_majority(digest)
    sha256, chunked = wanted.digest, ""
    if is_chunked(wanted.digest):
        sha256, chunked = await _sha256_of(api.services.blobs, wanted.digest), wanted.digest
    key, values = idempotency_key(request), (wanted.name, wanted.kind, sha256, size, wanted.by, now())
    command = AddCode(key, *values, wanted.requirements, chunked=chunked, lock=wanted.lock)
    return await _append(api, request, command, _preview_of_archive)


def _preview_of_archive(state: ClusterState, command: AddCode) -> Preview:
    """Returns whether code is new, replaces other code, or is in force already."""
    name, present = command.name, state.code_in_force().get(command.name)
    digest = digest_of(present and present.index)
    if present and has_same_content(present, command):
        return Preview(will_not=[f"Nothing is added, since {name} is the same as {_origin(present)}."], digest=digest)
    instead = f" instead of {_origin(present)}" if present else ""
    will = [f"Every host installs this {name}{instead}. Jobs that are already submitted keep their code."]
    if command.lock:
        will.append("Its requirements are installed for everybody's tasks.")
    return Preview(will=will, digest=digest)


async def _sha256_of(blobs: BlobService, digest: str) -> str:
    """Returns the SHA-256 of the bytes of a chunked blob. Errors: UnknownBlob, BadBlob."""
    manifest = await blobs.read_chunked(digest, methodcaller("manifest", digest))
    found = hashlib.sha256()
    async for data in blobs.stream(manifest, 0, manifest.size_bytes):
        await asyncio.to_thread(found.update, data)
    return found.hexdigest()


async def rollback(api: Api, request: web.Request) -> web.StreamResponse:
    """Appends an entry to the code log that takes the code on all hosts back to what it was at an earlier entry.

    Index 0 is the start, without any code. The entries in between are withdrawn: hosts that have not applied them skip
    them, and end such a command if it runs. `GET /v1/code/{index}` says which hosts have the new entry.
    """
    wanted: Rollback = await api.parsed(request, _ROLLBACK)
    _check_by(wanted.by)
    if wanted.index < 0:
        raise bad_field("index", wanted.index, "0 to the newest code index")
    kind = "" if wanted.index else EMPTY
    command = AddCode(idempotency_key(request), "", kind, "", 0, wanted.by, now(), rollback_of=wanted.index)

    async def preview() -> Preview:
        accepted(entry_to_restore(api.state, wanted.index))
        return _preview_of_rollback(api.state, wanted.index)

    await ask_first(api, request, preview, "add_code")
    return _added(api, request, await api.execute(command, "code.rollback", f"entry {wanted.index}"))


def _preview_of_rollback(state: ClusterState, index: int) -> Preview:
    """Returns which names of the code log a rollback takes away, takes back or restores, and who has added them."""
    present, then = state.code_in_force(), code_tree_at(state.code, index)
    will = [f"A new entry makes all code what it was at entry {index}. Jobs that are already submitted keep theirs."]
    loses = []
    for name in sorted(present.keys() | then.keys()):
        if name not in then:
            loses.append(f"{name} ({_origin(present[name])}) goes, so new jobs cannot import it.")
        elif name not in present:
            will.append(f"{name} ({_origin(then[name])}) comes back.")
        elif present[name].index != then[name].index:
            loses.append(f"{name} ({_origin(present[name])}) goes back to {_origin(then[name])}.")
    withdrawn = withdrawals(state.code)
    commands = [entry for entry in state.code[index:] if entry.kind == COMMAND and entry.index not in withdrawn]
    loses += [f"The command ({_origin(entry)}) is withdrawn: it ends, and no host runs it again." for entry in commands]
    will_not = ["What commands have done is not undone."] * bool(commands)
    return Preview(will=will, loses=loses, will_not=will_not, digest=digest_of(will, loses))


def _origin(entry: CodeEntry) -> str:
    return f"entry {entry.index} of {entry.added_by}" if entry.added_by else f"entry {entry.index}"


async def run(api: Api, request: web.Request) -> web.StreamResponse:
    """Appends an entry to the code log that makes every host run a command once, in order with the other entries."""
    wanted: CommandToRun = await api.parsed(request, _RUN)
    _check_by(wanted.by)
    digest = command_digest(wanted.argv, wanted.timeout_s)
    command = AddCode(
        idempotency_key(request), "command", COMMAND, digest, 0, wanted.by, now(), "", wanted.argv, wanted.timeout_s
    )
    return await _append(api, request, command, _preview_of_command)


def _preview_of_command(_: ClusterState, command: AddCode) -> Preview:
    will = [
        "Every host runs this command once, also those that join later.",
        "A host on which it fails starts no new jobs until it succeeds there or is withdrawn by a rollback.",
    ]
    return Preview(will=will, line=shlex.join(command.argv), digest=digest_of(command.digest))


async def _append(
    api: Api, request: web.Request, command: AddCode, describe: Callable[[ClusterState, AddCode], Preview]
) -> web.StreamResponse:
    """Adds an entry with files or with a command to the code log, or shows what that would do."""

    async def preview() -> Preview:
        await api.tried(command)
        refuse_if(entry_problem(api.state, command))
        return describe(api.state, command)

    await ask_first(api, request, preview, "add_code")
    return _added(api, request, await api.execute(command))


def _added(api: Api, request: web.Request, applied: Applied) -> web.StreamResponse:
    """Replies with the index of a new entry of the code log."""
    assert isinstance(applied.value, int)
    return api.reply(request, CodeAdded(applied.value), status=201, version=applied.version)


async def retry(api: Api, request: web.Request) -> web.StreamResponse:
    """Makes hosts that have failed to apply an entry of the code log try it again at once."""
    wanted: HostsToRetry = await api.parsed(request, _RETRY)
    for name in wanted.hosts:
        if name not in api.state.hosts:
            raise Problem("unknown_host", f"there is no host {name}")

    async def preview() -> Preview:
        digest = digest_of(api.state.code_index)
        if behind := api.services.sessions.behind_in_code(set(wanted.hosts)):
            return Preview(will=[f"{counted(len(behind), 'host')} will try the next entry again."], digest=digest)
        return Preview(will_not=["Nothing is tried again, since no such host is connected and behind."], digest=digest)

    await ask_first(api, request, preview, lambda: False)
    await api.record("code.retry", ",".join(wanted.hosts))
    asked = api.services.sessions.retry_code(set(wanted.hosts))
    return api.reply(request, Retried(asked))


async def listing(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the code log, oldest first."""
    state = api.state
    withdrawn = withdrawals(state.code)
    views = [code_view(state, entry, withdrawn.get(entry.index, 0)) for entry in state.code]
    return api.reply(request, CodeList(views))


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows an entry of the code log. With `until=acknowledged`, waits until all live hosts have it or have failed."""
    index = integer(request.match_info["index"], "code index", least=1)
    _entry(api, index)
    if query_choice(request, "until", ("acknowledged",)):
        # Acknowledgements are few, so checking again at each change of a host is cheap.
        await api.wait_until(lambda: _is_over(api, index), (CODE, HOSTS), query_wait_s(request))
    return api.reply(request, _view(api, index))


def _view(api: Api, index: int) -> CodeView:
    """Returns the view of the entry at this code index. Errors: Problem unknown_code."""
    return code_view(api.state, _entry(api, index), withdrawals(api.state.code[index - 1 :]).get(index, 0))


def _is_over(api: Api, index: int) -> bool:
    """Returns whether every awaited host has applied the entry at this code index, or has failed at it."""
    view = _view(api, index)
    return set(view.missing) <= view.failed.keys()


async def acknowledgements(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows what each host has reported of applying an entry of the code log, and whether its signature is valid."""
    index = integer(request.match_info["index"], "code index", least=1)
    _entry(api, index)
    found = []
    for host in api.state.hosts.values():
        done = host.runs.get(index)
        acknowledgement = HostAcknowledgement(
            host.name,
            _signature(api, host, index),
            done.exit_code if done is not None else None,
            done.output if done is not None else "",
        )
        found.append(acknowledgement)
    return api.reply(request, HostAcknowledgements(found))


def _signature(api: Api, host: Host, index: int) -> str:
    """Checks the signature with which a host has confirmed that it has the code as of this index of the code log.

    Returns `valid`, `invalid`, or `none` if there is no such signature.
    """
    given = host.acknowledgements.get(index) if index <= host.code_index else None
    if not given:
        return "none"
    permission = is_signed(
        api.services.secrets, api.state.revocations, host.name, index, api.state.tree_digest(index), given
    )
    return "valid" if permission else "invalid"


async def status(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows how far each host has applied the code log, why it lags, and whether its last confirmation is signed."""
    state: ClusterState = api.state
    newest = state.code_index
    hosts = [
        HostCode(
            host.name,
            host.shown_state,
            host.code_index,
            newest - host.code_index,
            host.lag.reason if host.lag is not None else "",
            host.lag.since if host.lag is not None else None,
            _signature(api, host, host.code_index),
        )
        for host in state.hosts.values()
    ]
    return api.reply(request, CodeStatus(newest, hosts))


def _check_by(by: str) -> None:
    """Refuses an overlong `by`, the name that a request gives for its author."""
    if len(by) > 200:
        raise bad_field("by", by, "up to 200 characters")


def _entry(api: Api, index: int) -> CodeEntry:
    """Returns the entry of the code log at an index that counts from 1. Errors: Problem unknown_code."""
    code = api.state.code
    if index > len(code):
        raise Problem("unknown_code", f"there is no code index {index}; the newest is {len(code)}")
    return code[index - 1]


ROUTES = (
    Route("POST", "/v1/code", Permission.SUBMIT, add, Mode.WRITE, "Append to the code log", query=PREVIEW_QUERY,
          body=_ADD, returns=CodeAdded, status=201),
    Route("POST", "/v1/code/rollback", Permission.ADMIN, rollback, Mode.WRITE,
          "Append an entry that restores an earlier code tree", query=PREVIEW_QUERY, body=_ROLLBACK,
          returns=CodeAdded, status=201),
    Route("POST", "/v1/code/run", Permission.ADMIN, run, Mode.WRITE, "Append a command that every host runs once",
          query=PREVIEW_QUERY, body=_RUN, returns=CodeAdded, status=201),
    Route("POST", "/v1/code/retry", Permission.ADMIN, retry, Mode.WRITE,
          "Make hosts retry the entry at which they failed", query=PREVIEW_QUERY, body=_RETRY, returns=Retried),
    Route("GET", "/v1/code", Permission.VIEW, listing, Mode.READ, "List the code log", query=READ_QUERY,
          returns=CodeList),
    Route("GET", "/v1/code/status", Permission.VIEW, status, Mode.READ, "Show every host's code index",
          query=READ_QUERY, returns=CodeStatus),
    Route("GET", "/v1/code/{index}", Permission.VIEW, show, Mode.READ,
          "Show an entry, or wait until all live hosts have it", query=READ_QUERY | {"until"}, returns=CodeView),
    Route("GET", "/v1/code/{index}/hosts", Permission.VIEW, acknowledgements, Mode.READ,
          "Show each host's acknowledgement of an entry", query=READ_QUERY, returns=HostAcknowledgements),
)  # fmt: skip
