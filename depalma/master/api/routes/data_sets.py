"""/v1/data: data sets. Their contents are uploaded and downloaded as blobs."""

from __future__ import annotations

from aiohttp import web
from msgspec import Struct
from msgspec.structs import asdict, replace

from depalma.common.blob_files.errors import BadBlob
from depalma.master.api.caller import Caller
from depalma.master.api.context import Api, now
from depalma.master.api.data_versions import is_version, readable_versions, stored_version
from depalma.master.api.job_data import check_reader, find_data_set
from depalma.master.api.long_responses import within_one_poll
from depalma.master.api.permissions import check_job, refusal
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of, execute_as_shown, refuse_if
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key, query_choice, query_flag
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.schemas import Empty
from depalma.master.api.submission import prepare_payload
from depalma.master.blobs.service import BlobService
from depalma.master.leader.job_outputs import NO_FILES, TOO_MANY, JobFiles, has_too_many_tasks, named_files_of
from depalma.master.leader.job_packing import pack_tree, upload_tree
from depalma.master.state.commands import Applied
from depalma.master.state.commands.data_sets import AddDataSet, RemoveDataSet, SetDataSet
from depalma.master.state.handlers.data_sets import change_problem, data_set_problem, version_problem
from depalma.master.state.handlers.validation import name_problem
from depalma.master.state.queue.awaited_ends import advice_on_parts, end_of
from depalma.model import Dependency, JobSpec, Payload
from depalma.model.api.previews import Preview
from depalma.model.attempts.ports import ALL_USERS
from depalma.model.data.data_sets import DataSet, DataSetView, replacement_problem
from depalma.model.jobs import Maker, data_versions_of
from depalma.model.protocols.blobs import HOST_AWAY, NOT_PACKED, Packed
from depalma.model.text.amounts import counted, size_text
from depalma.model.text.id_lists import ids_text

_PENDING = Packed(pending=True)


class DataSetToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    tree: Payload
    files: int = 0
    size_bytes: int = 0
    force: bool = False  #: replace the data set of another login or user, which is otherwise `name_taken`


class DataSetChange(Struct, frozen=True, forbid_unknown_fields=True):
    readers: tuple[str, ...]  #: users, or `all`; they replace the present ones


class JobToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    job: int
    task: int | None = None  #: only the files of this task
    force: bool = False  #: replace the data set of another login or user


class JobAdded(Struct, frozen=True):
    pending: bool = False  #: hosts are still at work: repeat the request
    version: int = 0
    files: int = 0
    size_bytes: int = 0


class VersionAdded(Struct, frozen=True):
    version: int


class DataSetRemoved(Struct, frozen=True, omit_defaults=True):
    jobs: list[int] = []  #: these have its last version, which takes room until they are removed too


class DataSetList(Struct, frozen=True):
    data_sets: list[DataSetView]


_ADD = BodyDecoder(DataSetToAdd)
_ADD_JOB = BodyDecoder(JobToAdd)
_CHANGE = BodyDecoder(DataSetChange)


async def add(api: Api, request: web.Request) -> web.StreamResponse:
    """Adds a data set, or its next version."""
    wanted: DataSetToAdd = await api.parsed(request, _ADD)
    command = await _command_to_add(api, request, wanted)

    async def preview() -> Preview:
        await _check_can_add(api, wanted.name, force=wanted.force)
        contents = f"{counted(wanted.files, 'file')} ({size_text(wanted.size_bytes)})"
        return _preview_of_version(api, wanted.name, contents, command.tree)

    await ask_first(api, request, preview, "data.add")
    applied = await _execute_and_free(api, command)
    assert isinstance(applied.value, int)
    return api.reply(request, VersionAdded(applied.value), status=201, version=applied.version)


async def _command_to_add(
    api: Api, request: web.Request, wanted: DataSetToAdd, made_by: Maker | None = None
) -> AddDataSet:
    """Validates a data set, makes its tree durable, and returns the log command that adds it."""
    user = await _owner_to_change(api, wanted.name)
    command = AddDataSet(
        idempotency_key(request), wanted.name, user, wanted.tree, wanted.files, wanted.size_bytes, now(),
        _name_of_caller(api), wanted.force or None, made_by,
    )  # fmt: skip
    refuse_if(data_set_problem(command))
    tree = await prepare_payload(wanted.tree, "tree", api.services.blobs)
    return replace(command, tree=tree, at=now())


def _preview_of_version(api: Api, name: str, contents: str, tree: Payload | None = None) -> Preview:
    """Returns which version new contents become, and whose they replace. A job's files have no tree yet."""
    former = api.state.data_sets.get(name)
    digest = digest_of(former)
    if former is None:
        return Preview(will=[f"The new data set {name} gets {contents}."], digest=digest)
    if former.tree == tree:
        return Preview(will_not=[f"Nothing is added, since version {former.version} has these files."], digest=digest)
    unless = "" if tree else ", unless it has these already"
    will = [f"{name} gets {contents} as version {former.version + 1}{unless}. New jobs and schedules read that."]
    goes = [f"Version {former.version} of {_owner(former)}'s {name} stays only while a job has it."]
    if replacement_problem(former, _name_of_caller(api)):
        return Preview(will=will, loses=goes, digest=digest)
    return Preview(will=will + goes, digest=digest)


def _owner(data_set: DataSet) -> str:
    return data_set.user or data_set.login or "the shared token"


async def add_from_job(api: Api, request: web.Request) -> web.StreamResponse:
    """Adds the files of a job or a task as a data set, or as its next version.

    Repeat the request while the answer is `pending`.
    """
    wanted: JobToAdd = await api.parsed(request, _ADD_JOB)
    name = request.match_info["name"]
    await _check_can_add(api, name, force=wanted.force)
    files = await _files_to_add(api, wanted.job, wanted.task)

    async def preview() -> Preview:
        return _preview_of_version(api, name, f"the files of {Dependency(wanted.job, task=wanted.task).source}")

    await ask_first(api, request, preview, "data.add")
    try:
        tree = await _store_data_set(api.services.blobs, files, api.caller)
    except BadBlob as error:
        raise Problem(error.code, f"the files of job {wanted.job} cannot be stored: {error}") from error
    if tree.pending:
        return api.reply(request, JobAdded(pending=True), status=202)
    stored = DataSetToAdd(name, Payload(digest=tree.digest), tree.files, tree.files_bytes, wanted.force)
    applied = await _execute_and_free(api, await _command_to_add(api, request, stored, Maker(wanted.job, wanted.task)))
    assert isinstance(applied.value, int)
    added = JobAdded(version=applied.value, files=tree.files, size_bytes=tree.files_bytes)
    return api.reply(request, added, status=201, version=applied.version)


async def _files_to_add(api: Api, job_id: int, task: int | None) -> JobFiles:
    """Returns the named outputs of a job or task, or else all its files. Errors: Problem."""
    job = api.state.jobs.get(job_id)
    if job is None:
        raise Problem("unknown_job", f"there is no job {job_id}, or its files are no longer kept")
    check_job(api.caller, Permission.OUTPUT, job)
    if job.removed:
        raise Problem("job_removed", f"the files of job {job_id} were removed")
    if task is not None and not job.has(task):
        raise Problem("unknown_task", job.no_such_task(task))
    source, end = Dependency(job_id, task=task).source, end_of(job, task)
    if end != "succeeded":
        why = f"{source} has not succeeded ({end or job.state()}), so its files may be incomplete"
        raise Problem("rejected", why + advice_on_parts(job)) if end else Problem("not_finished", why)
    if has_too_many_tasks(job, task):
        raise Problem("rejected", f"{source} has {job.total:,} tasks, and {TOO_MANY}")
    files = await named_files_of(api.services.blobs, job, task, everything=False)
    if not files:
        raise Problem("rejected", f"{source} {NO_FILES}")
    return files


async def _check_can_add(api: Api, name: str, *, force: bool) -> None:
    """Refuses early what adding a data set would refuse: a bad name, or another's name."""
    refuse_if(name_problem("name", name))
    user = await _owner_to_change(api, name)
    refuse_if(version_problem(api.state, name, user, _name_of_caller(api), force))


def _name_of_caller(api: Api) -> str:
    """Returns the name of the caller's token; with the shared token, the login that the client reports."""
    return api.caller.name or api.origin().login


async def listing(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the data sets, by name."""
    version = api.state.version
    data_sets = sorted(api.state.data_sets.values(), key=lambda data_set: data_set.name)
    rows = await api.rows(request, (_view(api, data_set) for data_set in data_sets))
    return api.reply(request, DataSetList(rows), version=version)


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows a data set to somebody who may read it. `NAME@2` is its version 2, for as long as a job has that.

    With `intent=add`, refuses what adding it would refuse, with or without `force=1`.
    """
    name, force = request.match_info["name"], query_flag(request, "force")
    if query_choice(request, "intent", ("add",)):
        await _check_can_add(api, name, force=force)
    name, has_version, version = name.partition("@")
    data_set = await stored_version(api, name, version) if has_version else find_data_set(api.state, name)
    may_read = has_version or api.caller.reads_data(data_set.user, data_set.readers)
    # The readers of a graph get the versions that it has used.
    if not (may_read or any(is_version(data_set, one) for one in await readable_versions(api, name))):
        check_reader(api, data_set)
    return api.reply(request, replace(_view(api, data_set), tree=data_set.tree))


async def change(api: Api, request: web.Request) -> web.StreamResponse:
    """Replaces the readers of a data set."""
    wanted: DataSetChange = await api.parsed(request, _CHANGE)
    name = request.match_info["name"]
    user = await _owner_to_change(api, name)
    command = SetDataSet(idempotency_key(request), name, user, wanted.readers, now())

    def preview() -> Preview:
        refuse_if(change_problem(api.state, command))
        return _preview_of_readers(api.state.data_sets[name], wanted.readers)

    applied = await execute_as_shown(api, request, command, preview, "data.set")
    return api.reply(request, Empty(), version=applied.version)


def _preview_of_readers(data_set: DataSet, readers: tuple[str, ...]) -> Preview:
    def in_words(names: tuple[str, ...]) -> str:
        return "all users" if ALL_USERS in names else ", ".join(sorted(set(names))) or "nobody else"

    before, after, digest = in_words(data_set.readers), in_words(readers), digest_of(data_set)
    if set(readers) == set(data_set.readers):
        return Preview(will_not=["Nothing changes, since these are its readers already."], digest=digest)
    will = f"Beside its owner and administrators, {after} may read {data_set.name}. Until now: {before}."
    return Preview(will=[will], digest=digest)


async def remove(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes a data set. Jobs keep the version that they read, and the reply lists those that have the last one."""
    name = request.match_info["name"]
    user = await _owner_to_change(api, name)

    async def preview() -> Preview:
        return _preview_of_removal(api, find_data_set(api.state, name))

    await ask_first(api, request, preview, "data.remove")
    removed = api.state.data_sets.get(name)
    applied = await _execute_and_free(api, RemoveDataSet(idempotency_key(request), name, user, now()))
    jobs = api.services.blobs.referenced.jobs(removed.tree.digest) if removed else []
    return api.reply(request, DataSetRemoved(sorted(job.id for job in jobs)), version=applied.version)


def _preview_of_removal(api: Api, data_set: DataSet) -> Preview:
    """Returns which version goes, who can no longer use it, and what keeps its files."""
    state, name = api.state, data_set.name

    def uses_it(spec: JobSpec) -> bool:
        return any(used.tree == data_set.tree for used in data_versions_of(spec))

    owner, size = _owner(data_set), size_text(data_set.size_bytes)
    loses = [f"Version {data_set.version} of {owner}'s {name} goes, with {counted(data_set.files, 'file')} ({size})."]
    if data_set.readers:
        loses.append(f"Its readers lose it too: {', '.join(data_set.readers)}.")
    will_not = []
    if jobs := [job.id for job in state.jobs.values() if uses_it(job.spec) and not job.removed]:
        will_not.append(f"Its jobs keep this version, which takes room until they are removed (ids: {ids_text(jobs)}).")
    if schedules := [schedule.name for schedule in state.schedules.values() if uses_it(schedule.spec)]:
        will_not.append(f"These schedules go on with this version: {', '.join(schedules)}.")
    return Preview(loses=loses, will_not=will_not, digest=digest_of(data_set))


async def _execute_and_free(api: Api, command: AddDataSet | RemoveDataSet) -> Applied:
    """Commits a log command, and frees the former version of its data set unless something still needs it."""
    blobs, former = api.services.blobs, api.state.data_sets.get(command.name)
    applied = await api.execute(command)
    if former is not None:
        blobs.referenced.short_lived.add(former.tree.digest)
        await blobs.freeing.free_now()
    return applied


async def _owner_to_change(api: Api, name: str) -> str:
    """Returns the user who owns a data set, or will own a new one.

    Errors: Problem not_authorised if the caller may not change it.
    """
    await api.services.barrier()
    caller, data_set = api.caller, api.state.data_sets.get(name)
    if data_set is None:
        return "" if caller.claims_names else caller.name
    if not caller.is_owner(data_set.user):
        raise refusal(f"data set {name} is not yours, so you may not change it; ask its user or an administrator")
    return data_set.user


def _view(api: Api, data_set: DataSet) -> DataSetView:
    """Returns a data set with the hosts that have it. Its tree is hidden from callers who may not read it."""
    hosts = []
    if api.leads:
        locations = api.services.sessions.orders.data_locations
        hosts = [host for host in api.state.hosts if data_set.tree.digest in locations.of(host)]
    view = DataSetView(**asdict(data_set), hosts=tuple(sorted(hosts)))
    return view if api.caller.reads_data(data_set.user, data_set.readers) else replace(view, tree=Payload())


async def _store_data_set(blobs: BlobService, files: JobFiles, caller: Caller) -> Packed:
    """Packs a job's files into a tree, and stores that as if the caller had uploaded it.

    Callers repeat the call while its result is pending. Errors: BadBlob, with FILES_GONE if a later try cannot help.
    """
    try:
        packed = await pack_tree(blobs.hosts, files)
        if packed is None:
            return _PENDING
        tree = packed.tree
        if not await blobs.admission.admit_upload(caller, tree.digest, tree.size_bytes):
            await within_one_poll(blobs.copies.ensure(tree.digest, tree.size_bytes))  # The masters' share is used up.
        elif not await upload_tree(blobs.hosts, packed):
            return _PENDING
    except TimeoutError:
        return _PENDING
    except BadBlob as error:
        if error.code == HOST_AWAY:
            raise BadBlob(str(error), code=NOT_PACKED) from error
        raise
    await blobs.readers.note_upload(caller, tree.digest)
    return tree


ROUTES = (
    Route("POST", "/v1/data", Permission.SUBMIT, add, Mode.WRITE, "Add a data set, or a version of your own",
          query=PREVIEW_QUERY, body=_ADD, returns=VersionAdded, status=201),
    Route("POST", "/v1/data/{name}/from-job", Permission.SUBMIT, add_from_job, Mode.WRITE,
          "Add the files of a job as a data set", query=PREVIEW_QUERY, body=_ADD_JOB, returns=JobAdded,
          status=201, other_statuses=(202,)),
    Route("GET", "/v1/data", Permission.VIEW, listing, Mode.READ, "List data sets", query=READ_QUERY,
          returns=DataSetList),
    Route("GET", "/v1/data/{name}", Permission.SUBMIT, show, Mode.READ, "Show a data set that you may read",
          query=READ_QUERY | {"intent", "force"}, returns=DataSetView),
    Route("PATCH", "/v1/data/{name}", Permission.SUBMIT, change, Mode.WRITE, "Set who reads a data set of your own",
          query=PREVIEW_QUERY, body=_CHANGE, returns=Empty),
    Route("DELETE", "/v1/data/{name}", Permission.SUBMIT, remove, Mode.WRITE, "Remove a data set of your own",
          query=PREVIEW_QUERY, returns=DataSetRemoved),
)  # fmt: skip
