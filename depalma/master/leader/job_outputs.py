"""Finds the files of a job or a task, for another job (`--input job:42`), for a data set, or for the web UI."""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from depalma import items
from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.event_loop import Slices
from depalma.master.blobs.service import BlobService
from depalma.master.state.jobs import Job
from depalma.master.state.queue.awaited_ends import end_of
from depalma.master.state.queue.gangs import checkpoint_owner
from depalma.model import Dependency, JobSpec, Payload
from depalma.model.data.each_file import files_name
from depalma.model.data.path_claims import replaced_paths
from depalma.model.data.task_parts import Part, is_array, parts_of, place_of, task_directories
from depalma.model.protocols.agents import JobOutput
from depalma.model.protocols.blobs import LeftBy
from depalma.model.task_states import CUT_SHORT_STATES

#: The outputs of so many tasks can be listed without a pause, and fit into one frame.
MAX_SOURCE_TASKS = 10_000
NO_FILES = "keeps no output files, has left none in a scratch directory, and has no checkpoint"
#: The directories that tasks have by their arguments, by index. The other tasks have those of their numbers.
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


def files_of(job: Job, task: int | None = None, *, everything: bool = True, names: Names | None = None) -> JobFiles:
    """Returns where the files of one ended task are, or those of all tasks of a job with at most `MAX_SOURCE_TASKS`.

    Without `everything`, named outputs are returned alone if there are any, without checkpoints and left files.
    The directories of a whole job are right only with its `names`; `named_files_of` reads them.
    """
    files, everything = JobFiles(), everything or not job.spec.outputs
    if task is not None or _is_single(job):
        _add_task(files, job, job.first if task is None else task, ".", everything=everything)
    else:
        directory_of = _directories_of(job, names)
        for index in range(job.first, job.first + job.total):
            # Whoever reads all trials would fail on one that is half done.
            if job.state_of(index) not in CUT_SHORT_STATES:
                _add_task(files, job, index, directory_of(index), everything=everything)
    outputs = [stored for stored in files.stored if stored.part is Part.OUTPUTS]
    if outputs and not everything:  # If any task has named outputs, only outputs count, for all tasks.
        return replace(files, stored=outputs, left={}, needed_hosts=set())
    return files


async def named_files_of(blobs: BlobService, job: Job, task: int | None = None, *, everything: bool = True) -> JobFiles:
    """Returns `files_of` with the directories that users see. Errors: UnknownBlob, BadBlob, OSError."""
    names = await names_of(blobs, job) if task is None else None
    return files_of(job, task, everything=everything, names=names)


async def names_of(blobs: BlobService, job: Job, tasks: Iterable[int] | None = None) -> Names:
    """Returns the directories of these tasks, or of all, if the job has a task for each file.

    Errors: UnknownBlob, BadBlob, OSError.
    """
    spec, packed, names, slices = job.spec, job.spec.arguments, {}, Slices()
    if spec.each_file is None or packed is None or job.removed:
        return {}
    for index in range(job.first, job.first + job.total) if tasks is None else filter(job.has, tasks):
        position = index - job.first
        argument = await blobs.item(packed.digest, position) if packed.digest else items.read(packed.inline, position)
        names[index] = files_name(spec, argument)
        await slices.pause_if_due()
    return names


async def left_on_host(blobs: BlobService, job: Job, task: int | None, host: str) -> list[LeftBy]:
    """Returns the attempts whose files `files_of` may have named on a host, also if `keep` has stored them since.

    A host that was told to take these files has not heard of that. Errors: UnknownBlob, BadBlob, OSError.
    """
    is_alone = task is not None or _is_single(job)
    directory_of = _directories_of(job, None if is_alone else await names_of(blobs, job))
    left = []
    for index in range(job.first, job.first + job.total) if task is None else filter(job.has, [task]):
        ended = job.done.find(index, job.state_of(index))
        is_taken = ended is not None and not job.removed and (is_alone or ended.state not in CUT_SHORT_STATES)
        if is_taken and ended and ended.host == host and ended.directory and ended.directory.files:
            left.append(LeftBy((job.id, index, ended.attempt), "." if is_alone else directory_of(index)))
    return left


def has_too_many_tasks(job: Job, task: int | None) -> bool:
    """Returns whether a whole job is asked for that has too many tasks for `files_of` to list at once."""
    return task is None and job.total > MAX_SOURCE_TASKS


def must_have_files(source: Job, dependency: Dependency) -> bool:
    """Returns whether it is an error if the job or task that a dependency takes files from has none.

    That needs a dependency on success. Output patterns may match nothing, unless one task was chosen by its index.
    """
    is_chosen_task = dependency.task is not None and not dependency.each
    return dependency.when == "ok" and (is_chosen_task or not source.spec.outputs)


def _is_single(job: Job) -> bool:
    return job.total == 1 and not is_array(job.spec)


def _directories_of(job: Job, names: Names | None) -> Callable[[int], str]:
    """Returns a function that gives, for a task's index, the name of the subdirectory for that task's files."""
    if names:
        return names.__getitem__
    return task_directories(range(job.first, job.first + job.total), job.spec.indices, job.spec.tags)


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


def job_outputs_for(jobs: Mapping[int, Job], spec: JobSpec) -> tuple[JobOutput, ...]:
    """Returns the files that all tasks of a job take from jobs that have succeeded.

    These never change, so a host gets them once, with the job's template.
    """
    return _outputs_for(jobs, spec, [one for one in spec.after if one.files and not _goes_with_attempt(jobs, one)], {})


async def attempt_outputs_for(
    blobs: BlobService, jobs: Mapping[int, Job], spec: JobSpec, task: int
) -> tuple[JobOutput, ...]:
    """Returns the files of other jobs that are sent with each attempt, and not with the job's template."""
    wanted = [replace(one, task=task) if one.each else one for one in spec.after if _goes_with_attempt(jobs, one)]
    names: dict[Dependency, Names] = {}
    for one in wanted:
        if (source := jobs.get(one.job)) and not has_too_many_tasks(source, one.task):
            try:
                names[one] = await names_of(blobs, source, None if one.task is None else [one.task])
            except (UnknownBlob, BadBlob, OSError) as error:
                return (JobOutput(one.job, problem=f"the arguments that name them cannot be read: {error}"),)
    return _outputs_for(jobs, spec, wanted, names)


def has_attempt_outputs(jobs: Mapping[int, Job], spec: JobSpec) -> bool:
    """Returns whether `attempt_outputs_for` has anything to find for the tasks of a job."""
    return any(_goes_with_attempt(jobs, one) for one in spec.after)


def _goes_with_attempt(jobs: Mapping[int, Job], one: Dependency) -> bool:
    """Returns whether files depend on the task, change with a retry of their job, or need a blob for their names."""
    source = jobs.get(one.job)
    return one.takes_some_files or bool(one.files and source and source.spec.each_file)


def _outputs_for(
    jobs: Mapping[int, Job], spec: JobSpec, dependencies: list[Dependency], names: Mapping[Dependency, Names]
) -> tuple[JobOutput, ...]:
    """Returns the files that these dependencies take, or a single entry whose `problem` says why they cannot be had."""
    outputs: list[JobOutput] = []
    tasks = 0
    for dependency in dependencies:
        source = jobs.get(dependency.job)
        if source is None:  # This happens only if a finished job is retried much later.
            return (JobOutput(dependency.job, problem="that job is no longer kept"),)
        if source.removed:
            return (JobOutput(source.id, problem="they were removed"),)
        tasks += source.total if dependency.task is None else 1
        if tasks > MAX_SOURCE_TASKS:
            return (JobOutput(source.id, problem=f"a job can take the files of at most {MAX_SOURCE_TASKS:,} tasks"),)
        outputs += _taken_from(source, dependency, names.get(dependency), only_stored=spec.reuse or source.spec.reuse)
    return tuple(outputs)


def _taken_from(source: Job, dependency: Dependency, names: Names | None, *, only_stored: bool) -> Iterator[JobOutput]:
    """Yields what an agent has to fetch for one dependency: each stored archive, and the left files of each host.

    An entry with a `problem` comes first if the source is being retried, or lacks files that it must have.
    """
    task, target = dependency.task, dependency.files
    if dependency.each and task is not None and not _is_single(source):
        target = _below(target, _directories_of(source, names)(task))
    # Two steps of a project find these files at the same place in it, in whichever subdirectory each has started.
    is_one_task = task is not None or _is_single(source)
    at_top = target == "." and is_one_task and bool(source.spec.project and source.spec.project.source)
    taken = JobOutput(source.id, directory=target, at_top=at_top, task=task)

    files, end = files_of(source, task, names=names), end_of(source, task)
    if only_stored:  # Left files cannot be compared, and a task that is reused has none.
        files = replace(files, left={}, needed_hosts=set())
    if not end and dependency.when != "ok":
        yield replace(taken, problem=f"{dependency.source} is being retried; retry this job when it has ended")
    elif not files and must_have_files(source, dependency):
        lack = (
            "names no files with --output, and only such files pass to a job with --reuse" if only_stored else NO_FILES
        )
        yield replace(taken, problem=f"that {'job' if task is None else 'task'} {lack}")
    entries = [
        replace(taken, part=part, digest=archive.digest, directory=_below(target, directory))
        for part, archive, directory in files.stored
    ]
    entries += (
        replace(
            taken,
            part=Part.LEFT,
            left_on=host,
            attempts_hash=hashlib.sha256(repr(left).encode()).hexdigest(),
            is_optional=host not in files.needed_hosts,
        )
        for host, left in files.left.items()
    )
    if entries and not is_one_task and target.partition("/")[0] not in (".", ".."):
        # The project may have the directories of more tasks there, from an earlier run.
        entries[0] = replace(entries[0], replaces=(".",), task_directories=(target,))
    elif entries and (paths := replaced_paths(source.spec)):
        directories = tuple(_below(target, directory) for directory in files.directories)
        entries[0] = replace(entries[0], replaces=paths, task_directories=directories)
    yield from entries
