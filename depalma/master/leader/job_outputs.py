"""Finds the files of a job or a task, for another job (`--input job:42`), for a data set, or for the web UI."""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import accumulate
from typing import NamedTuple

from msgspec import Struct, msgpack
from msgspec.structs import replace

from depalma import items
from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.event_loop import Slices, in_slices
from depalma.master.blobs.service import BlobService
from depalma.master.state.jobs import Job
from depalma.master.state.queue.awaited_ends import end_of
from depalma.master.state.queue.gangs import checkpoint_owner
from depalma.master.state.steps import Steps, at_once, listed
from depalma.model import Dependency, JobSpec, Payload
from depalma.model.data.each_file import MAX_FILES
from depalma.model.data.path_claims import replaced_paths
from depalma.model.data.task_parts import Part, is_array, parts_of, place_of, task_directories
from depalma.model.jobs import Columns
from depalma.model.protocols.agents import JobOutput
from depalma.model.protocols.blobs import LeftBy
from depalma.model.submission.item_names import has_names, name_of
from depalma.model.task_states import CUT_SHORT_STATES

NO_FILES = "keeps no output files, has left none in a scratch directory, and has no checkpoint"
TOO_MANY = (
    f"only the files of a job with at most {MAX_FILES:,} tasks can be taken together; "
    "give each task more of the work, or divide the tasks among several jobs"
)
#: The files of up to so many tasks are listed in a frame. A host asks for a longer list, which no frame may hold.
_FEW_TASKS = 100
#: The directories that tasks have by their names, by index. The other tasks have those of their numbers.
Names = Mapping[int, str]


class StoredPart(NamedTuple):
    """Files of a task that the cluster keeps."""

    part: Part
    archive: Payload
    directory: str  #: into which the archive is unpacked


class JobFiles(Struct):
    """Where the files of a job are. Each task of an array, and each of several, has a directory of its own."""

    stored: list[StoredPart] = []  #: of each task, the oldest first
    left: dict[str, list[LeftBy]] = {}  #: by host
    hosts: set[str] = set()  #: where the tasks ran
    #: The hosts that have more than empty directories and caches. Nothing fails for the lack of what the others have.
    needed_hosts: set[str] = set()
    directories: list[str] = []  #: of all ended tasks, also of those without files

    def __bool__(self) -> bool:
        return bool(self.stored or self.needed_hosts)


def files_of(job: Job, task: int | None = None, *, everything: bool = True) -> JobFiles:
    """Returns where the files of one ended task are. For all tasks of a large or named job, use `named_files_of`.

    Without `everything`, named outputs are returned alone if there are any, without checkpoints and left files.
    """
    return at_once(_find_files(job, task, {}, everything=everything))


async def named_files_of(blobs: BlobService, job: Job, task: int | None = None, *, everything: bool = True) -> JobFiles:
    """Returns `files_of` with the directories that users see. Errors: UnknownBlob, BadBlob, OSError."""
    names = await names_of(blobs, job) if task is None else {}
    return await in_slices(_find_files(job, task, names, everything=everything))


def _find_files(job: Job, task: int | None, names: Names, *, everything: bool = True) -> Steps[JobFiles]:
    files, everything = JobFiles(), everything or not job.spec.outputs
    for index, directory in _taken_tasks(job, task, names):
        _add_task(files, job, index, directory, everything=everything)
        yield
    if not everything and (outputs := [stored for stored in files.stored if stored.part is Part.OUTPUTS]):
        # If any task has named outputs, only outputs count, for all tasks.
        return replace(files, stored=outputs, left={}, needed_hosts=set())
    return files


def _taken_tasks(job: Job, task: int | None, names: Names) -> Iterator[tuple[int, str]]:
    """Yields one task or all, each with its directory. Named ones come by name, so the order of rows plays no part."""
    if task is not None or _is_single(job):
        yield job.first if task is None else task, "."
        return
    for index in sorted(names, key=names.__getitem__) or range(job.first, job.first + job.total):
        if job.state_of(index) not in CUT_SHORT_STATES:  # Whoever reads all trials would fail on one that is half done.
            yield index, _directory_of(job, index, names)


def has_files(job: Job, task: int | None) -> Steps[bool]:
    """Returns whether a task, or any task of a job, has files."""
    for index, _ in _taken_tasks(job, task, {}):
        if files_of(job, index):
            return True
        yield
    return False


async def names_of(blobs: BlobService, job: Job, tasks: Iterable[int] | None = None) -> Names:
    """Returns the names of these tasks, or of all, if they have any. Errors: UnknownBlob, BadBlob, OSError."""
    if job.spec.arguments is None or job.removed or not has_names(job.spec):
        return {}
    names, slices = {}, Slices()
    for index in range(job.first, job.first + job.total) if tasks is None else filter(job.has, tasks):
        if job.removed or (name := await name_of_task(blobs, job, index)) is None:  # That may happen during a pause.
            return {}
        names[index] = name
        await slices.pause_if_due()
    return names


async def name_of_task(blobs: BlobService, job: Job, index: int) -> str | None:
    """Returns a task's name in a job that `has_names`; None if it has no argument. Errors: those of `names_of`."""
    payload, place = job.argument_of(index)
    if payload is None or not payload.digest:
        return None if payload is None else name_of(job.spec, items.read(payload.inline, place))
    known = _known_names(payload.digest, job.spec.by, job.spec.columns)
    if place not in known:
        known[place] = name_of(job.spec, await blobs.item(payload.digest, place))
    return known[place]


@lru_cache(maxsize=4)
def _known_names(digest: str, by: str, columns: Columns | None) -> dict[int, str]:
    """Returns the names that were read from stored arguments, which followers and repeated jobs have in common."""
    return {}


async def left_on_host(blobs: BlobService, job: Job, task: int | None, host: str) -> list[LeftBy]:
    """Returns the attempts whose files `files_of` may have named on a host, also if `keep` has stored them since.

    A host that was told to take these files has not heard of that. Errors: UnknownBlob, BadBlob, OSError.
    """
    left, slices = [], Slices()
    for index, directory in _taken_tasks(job, task, await names_of(blobs, job) if task is None else {}):
        ended = job.done.find(index, job.state_of(index)) if job.has(index) and not job.removed else None
        if ended and ended.host == host and ended.directory and ended.directory.files:
            left.append(LeftBy((job.id, index, ended.attempt), directory))
        await slices.pause_if_due()
    return left


def has_too_many_tasks(job: Job, task: int | None) -> bool:
    """Returns whether a whole job is asked for that has too many tasks for their files to be taken together."""
    return task is None and job.total > MAX_FILES


def must_have_files(source: Job, dependency: Dependency) -> bool:
    """Returns whether it is an error if the job or task that a dependency takes files from has none.

    That needs a dependency on success. Output patterns may match nothing, unless one task was chosen by its index.
    """
    is_chosen_task = dependency.task is not None and not dependency.each
    return dependency.when == "ok" and (is_chosen_task or not source.spec.outputs)


def _is_single(job: Job) -> bool:
    return job.total == 1 and not is_array(job.spec)


def _directory_of(job: Job, index: int, names: Names) -> str:
    """Returns the name of the subdirectory for a task's files."""
    tasks = range(job.first, job.first + job.total)
    return names[index] if index in names else task_directories(tasks, job.spec.indices, job.spec.tags)(index)


def _add_task(files: JobFiles, job: Job, index: int, directory: str, *, everything: bool) -> None:
    """Adds an ended task's checkpoint, outputs and left files to `files`, to be placed below `directory`."""
    outcome = job.outcome(index)
    if outcome is None:
        return
    files.hosts.add(outcome.host)
    files.directories.append(directory)
    checkpoint = _newest_checkpoint(job, index)
    archives = {Part.CHECKPOINT: checkpoint, Part.OUTPUTS: outcome.outputs}
    for part in parts_of(
        has_checkpoint=checkpoint is not None,
        has_outputs=outcome.outputs is not None,
        has_left=outcome.directory is not None and outcome.directory.files > 0,
        everything=everything,
    ):
        if archive := archives.get(part):
            files.stored.append(StoredPart(part, archive, _below(directory, place_of(part, job.spec.checkpoint))))
        else:
            files.left.setdefault(outcome.host, []).append(LeftBy((job.id, index, outcome.attempt), directory))
            # Caches count only if they are all that the task has.
            if (left := outcome.directory) and (left.names or (left.files_bytes and not any(archives.values()))):
                files.needed_hosts.add(outcome.host)


def _newest_checkpoint(job: Job, index: int) -> Payload | None:
    owner = checkpoint_owner(job, index)
    versions = job.resumption.checkpoints.get(owner) if job.resumption and not job.removed else None
    newest = versions.newest.of_rank(index - owner) if versions and versions.newest else None
    return Payload(digest=newest.digest, size_bytes=newest.size_bytes) if newest else None


def _below(directory: str, path: str) -> str:
    return posixpath.normpath(f"{directory}/{path}")


def template_outputs(jobs: Mapping[int, Job], job: Job) -> tuple[JobOutput, ...]:
    """Returns `job_outputs_for` all tasks as a template has them. They never change, so a host gets them once."""
    wanted = list(_wanted(jobs, job, None))
    if not _are_few(jobs, wanted) or any(has_names(jobs[one.job].spec) for one in wanted if one.job in jobs):
        return (JobOutput(job.id, is_asked_for=True),)
    return at_once(_outputs_for(jobs, job.spec, wanted, {}))


async def attempt_outputs(blobs: BlobService, jobs: Mapping[int, Job], job: Job, task: int) -> tuple[JobOutput, ...]:
    """Returns `job_outputs_for` one task as its assignment has them."""
    if not _are_few(jobs, _wanted(jobs, job, task)):
        return (JobOutput(job.id, is_asked_for=True),)
    return await job_outputs_for(blobs, jobs, job, task)


async def job_outputs_for(
    blobs: BlobService, jobs: Mapping[int, Job], job: Job, task: int | None = None
) -> tuple[JobOutput, ...]:
    """Returns the files of other jobs that all tasks of a job take, or with `task` those that it takes beside them.

    The latter depend on the task, or may change with a retry of their job.
    """
    wanted = await in_slices(listed(_wanted(jobs, job, task)))
    names: dict[int, Names] = {}
    tasks: dict[int, list[int]] = {}
    for one in wanted:
        if one.each and one.task is not None:
            tasks.setdefault(one.job, []).append(one.task)
    whole = {one.job for one in wanted if one.task is None}
    for source in filter(None, map(jobs.get, whole | tasks.keys())):
        try:
            is_whole = source.id in whole and not has_too_many_tasks(source, None)
            names[source.id] = await names_of(blobs, source, None if is_whole else tasks.get(source.id, ()))
        except (UnknownBlob, BadBlob, OSError) as error:
            return (JobOutput(source.id, problem=f"the arguments that name them cannot be read: {error}"),)
    # The members of a group come by name too.
    wanted.sort(key=lambda one: "" if one.task is None else names.get(one.job, {}).get(one.task, ""))
    return await in_slices(_outputs_for(jobs, job.spec, wanted, names))


def has_attempt_outputs(spec: JobSpec) -> bool:
    """Returns whether `attempt_outputs` has anything to find for the tasks of a job."""
    return any(one.takes_some_files for one in spec.after)


def _wanted(jobs: Mapping[int, Job], job: Job, task: int | None) -> Iterator[Dependency]:
    """Yields the dependencies whose files `job_outputs_for` lists, with one for each partner of the task."""
    for one in job.spec.after:
        if not one.files or one.takes_some_files != (task is not None):
            continue
        if task is None or not one.each or (source := jobs.get(one.job)) is None:
            yield one
            continue
        partners = job.partners_in(source, task)
        for partner in partners:  # A group goes without the members that were cut short, as a whole job does.
            if len(partners) == 1 or source.state_of(partner) not in CUT_SHORT_STATES:
                yield replace(one, task=partner)


def _are_few(jobs: Mapping[int, Job], wanted: Iterable[Dependency]) -> bool:
    counts = (jobs[one.job].total if one.task is None and one.job in jobs else 1 for one in wanted)
    return all(count <= _FEW_TASKS for count in accumulate(counts))


def _outputs_for(
    jobs: Mapping[int, Job], spec: JobSpec, dependencies: list[Dependency], names: Mapping[int, Names]
) -> Steps[tuple[JobOutput, ...]]:
    """Returns the files that these dependencies take, or a single entry whose `problem` says why they cannot be had."""
    outputs: list[JobOutput] = []
    for one in dependencies:
        source = jobs.get(one.job)
        if source is None:  # This happens only if a finished job is retried much later.
            return (JobOutput(one.job, problem="that job is no longer kept"),)
        if has_too_many_tasks(source, one.task):
            return (JobOutput(source.id, problem=TOO_MANY),)
        only_stored = spec.reuse or source.spec.reuse
        outputs += yield from _taken_from(source, one, names.get(source.id, {}), only_stored=only_stored)
        if source.removed:  # That may have happened during a pause.
            return (JobOutput(source.id, problem="they were removed"),)
    return tuple(outputs)


def _taken_from(source: Job, dependency: Dependency, names: Names, *, only_stored: bool) -> Steps[list[JobOutput]]:
    """Returns what an agent has to fetch for one dependency: each stored archive, and the left files of each host.

    There is only an entry with a `problem` if the source is being retried, or lacks files that it must have.
    """
    task, target = dependency.task, dependency.files
    if dependency.each and task is not None and not _is_single(source):
        target = _below(target, _directory_of(source, task, names))
    # Two steps of a project find these files at the same place in it, in whichever subdirectory each has started.
    is_one_task = task is not None or _is_single(source)
    at_top = target == "." and is_one_task and bool(source.spec.project and source.spec.project.source)
    taken = JobOutput(source.id, directory=target, at_top=at_top, task=task)

    finished_at = source.finished_at
    files = yield from _find_files(source, task, names)
    if only_stored:  # Left files cannot be compared, and a task that is reused has none.
        files = replace(files, left={}, needed_hosts=set())
    # A retry may have begun and ended during the pauses.
    is_retried = not end_of(source, task) or (task is None and source.finished_at != finished_at)
    if is_retried and dependency.when != "ok":
        return [replace(taken, problem=f"{dependency.source} is being retried; retry this job when it has ended")]
    if not files and must_have_files(source, dependency):
        lack = (
            "names no files with --output, and only such files pass to a job with --reuse" if only_stored else NO_FILES
        )
        return [replace(taken, problem=f"that {'job' if task is None else 'task'} {lack}")]
    entries = yield from listed(
        replace(taken, part=part, digest=archive.digest, directory=_below(target, directory))
        for part, archive, directory in files.stored
    )
    entries += (
        replace(
            taken,
            part=Part.LEFT,
            left_on=host,
            attempts_hash=hashlib.sha256(msgpack.encode(left)).hexdigest(),
            is_optional=host not in files.needed_hosts,
        )
        for host, left in files.left.items()
    )
    if entries and not is_one_task and target.partition("/")[0] not in (".", ".."):
        # The project may have the directories of more tasks there, from an earlier run.
        entries[0] = replace(entries[0], replaces=(".",), task_directories=(target,))
    elif entries and (paths := replaced_paths(source.spec)):
        directories = yield from listed(_below(target, directory) for directory in files.directories)
        entries[0] = replace(entries[0], replaces=paths, task_directories=tuple(directories))
    return entries
