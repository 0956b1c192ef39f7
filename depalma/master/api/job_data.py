"""Gives submitted jobs the versions of their data sets, and checks the files that they take from other jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from depalma.common.event_loop import Slices, in_slices
from depalma.master.api.best_tasks import with_best_checked
from depalma.master.api.followers import Followers
from depalma.master.api.item_checks import check_names
from depalma.master.api.join_limits import check_growth, check_limits
from depalma.master.api.permissions import not_a_reader
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.services import RequestContext
from depalma.master.api.submission import check_spec, prepare_payload
from depalma.master.leader.job_outputs import NO_FILES, has_files, must_have_files
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AddSchedule, AddTasks, AnyLogCommand, SubmitGraph, SubmitJob
from depalma.master.state.handlers.validation import spec_problem
from depalma.master.state.queue.awaited_ends import end_of
from depalma.master.state.queue.inherited_checkpoints import NoCheckpoint, versions_for
from depalma.model.data.data_sets import DataSet, readers_of
from depalma.model.data.each_file import lacks_tasks
from depalma.model.jobs import (
    Columns,
    DataVersion,
    Dependency,
    EachFile,
    JobSpec,
    checkpoint_dependency,
    takes_job_outputs,
)
from depalma.model.submission.followers import mixed_use_problem
from depalma.model.submission.map_template import TemplateError, refuse_own_arguments
from depalma.model.submission.typed_commands import template_of


def find_data_set(state: ClusterState, name: str) -> DataSet:
    """Returns the data set with this name. Errors: Problem unknown_data."""
    data_set = state.data_sets.get(name)
    if data_set is None:
        raise Problem("unknown_data", f"there is no data set {name[:80]}; see: depalmactl data ls")
    return data_set


def check_reader(api: RequestContext, data: DataSet | DataVersion) -> None:
    """Refuses a caller who may not read a data set now. Errors: Problem not_authorised."""
    readers = readers_of(api.state.data_sets, data.name, data.user)
    if not api.caller.reads_data(data.user, readers):
        raise not_a_reader(api.caller, f"data set {data.name[:80]}", f"data set {data.name[:80]}", readers)


async def with_data_versions(api: RequestContext, command: AnyLogCommand) -> AnyLogCommand:
    """Pins the data sets of the jobs that a log command submits to their current versions, and checks their inputs.

    Errors: Problem, NoMajority.
    """
    if isinstance(command, AddTasks):
        check_growth(api, command)
    if not isinstance(command, SubmitJob | AddSchedule | SubmitGraph):
        return command
    is_graph = isinstance(command, SubmitGraph)
    given = command.specs if isinstance(command, SubmitGraph) else (command.spec,)
    if not any(map(_takes_data, given)):
        return command
    await api.services.barrier()  # a new leader may not have applied the newest version yet
    followers, specs, slices = Followers(api, given, is_graph=is_graph), [], Slices()
    marked = await followers.marked()
    for spec in marked:
        specs.append(await _with_versions(api, spec, marked if is_graph else ()))
        await slices.pause_if_due()
    await followers.check_items()
    return replace(command, specs=tuple(specs)) if is_graph else replace(command, spec=specs[0])


async def _with_versions(api: RequestContext, spec: JobSpec, graph: Sequence[JobSpec]) -> JobSpec:
    """Returns a spec with its data sets pinned to versions, after checking what it takes from other jobs.

    `graph` has all specs of the graph that the job belongs to. The negative job ids -1, -2, … refer to these.
    """
    spec = replace(spec, after=tuple([await with_best_checked(api, one, graph) for one in spec.after]))
    if spec.each_file is not None:
        spec = await _with_own_tree(api, spec, spec.each_file)
    elif spec.by:
        check_spec(spec)
    await check_names(api.services.blobs, spec)
    if problem := mixed_use_problem(spec):
        raise Problem("bad_field", problem)
    await check_limits(api, spec, graph)
    _check_checkpoint(api, spec)
    for dependency in spec.after:
        if dependency.files:
            await _check_has_files(api, dependency, graph)
    if graph:
        spec = replace(spec, after=tuple(_with_job_name(one, graph) for one in spec.after))
    return replace(spec, data=tuple([await _version_of(api, wanted) for wanted in spec.data]))


async def _with_own_tree(api: RequestContext, spec: JobSpec, own: EachFile) -> JobSpec:
    """Checks a job with a task for each file, and pins the tree of its files if that is known by now."""
    check_spec(spec)
    if own.paths and own.tree is None and spec.arguments is not None:
        raise bad_field("each_file", own.pattern, "no arguments beside it, since the files are the arguments")
    data, tree = own.data and await _version_of(api, own.data), own.tree
    if data is not None:
        tree = data.tree
    elif tree is not None:
        tree = await prepare_payload(tree, "each_file.tree", api.services.blobs)
    # Later jobs rely on `packed_from`, so only the leader sets it.
    own = replace(own, data=data, tree=tree, packed_from="")
    return await _with_checked_tasks(replace(spec, each_file=own))


def _with_job_name(one: Dependency, graph: Sequence[JobSpec]) -> Dependency:
    """Adds the source's name to a dependency that takes files or a checkpoint from another job of the same graph."""
    is_input_from_graph = (one.files or one.checkpoint) and -len(graph) <= one.job < 0
    return replace(one, job_name=graph[-1 - one.job].name) if is_input_from_graph else one


def _takes_data(spec: JobSpec) -> bool:
    """Returns whether a job reads a data set, or the files or the checkpoint of another job, or may get tasks."""
    if spec.by or spec.each_file is not None or any(one.each for one in spec.after):
        return True
    return bool(spec.data) or takes_job_outputs(spec) or checkpoint_dependency(spec) is not None


def _check_checkpoint(api: RequestContext, spec: JobSpec) -> None:
    """Refuses a job whose source has no usable checkpoint, which the state would accept and then cancel.

    An unknown source, or one that the caller may not read, passes here and is refused by later checks.
    """
    dependency = checkpoint_dependency(spec)
    source = api.state.jobs.get(dependency.job) if dependency else None
    if dependency and source and api.caller.may_read(source) and spec_problem(spec) is None:
        try:
            versions_for(spec, dependency, source)
        except NoCheckpoint as error:
            raise Problem("job_removed" if source.removed else "bad_field", f"checkpoint: {error}") from None


async def _check_has_files(api: RequestContext, dependency: Dependency, graph: Sequence[JobSpec]) -> None:
    """Refuses an input from a job or task that is already known to have no files.

    An unknown source, or one that the caller may not read, passes here and is refused by later checks.
    """
    job_id, task = dependency.job, dependency.task
    job = api.state.jobs.get(job_id)
    if job is not None and api.caller.may_read(job):
        if job.removed:
            raise Problem("job_removed", f"inputs: the files of job {job_id} were removed")
        if task is not None and not job.has(task) and not (job.open or job.awaits_tasks):
            raise Problem("unknown_task", f"inputs: {job.no_such_task(task)}")
        is_due = must_have_files(job, dependency) and end_of(job, task) == "succeeded"
        if is_due and not await in_slices(has_files(job, task)):
            raise Problem("bad_field", f"inputs: {dependency.source} {NO_FILES}")
    elif -len(graph) <= job_id < 0:
        source = graph[-1 - job_id]
        if (
            task is not None
            and not (source.open or lacks_tasks(source))
            and not 0 <= task - source.first_index < source.count
        ):
            raise Problem("unknown_task", f"inputs: job {source.name!r} of the graph has no task {task}")


async def _version_of(api: RequestContext, wanted: DataVersion) -> DataVersion:
    """Returns the version of a data set that a job will read, if the caller may read it and its blob is durable."""
    tree = wanted.tree  # is given if the spec is that of an earlier job
    if tree is None:
        newest = find_data_set(api.state, wanted.name)
        if wanted.version not in (0, newest.version):
            raise bad_field("data.version", wanted.version, f"the newest one ({newest.version}), or leave it out")
        tree = newest.tree
        wanted = replace(wanted, version=newest.version, user=newest.user, made_by=newest.made_by)
    if wanted.tree is None or wanted.hub is None:  # Files from the hub have no owner, and are checked as a blob.
        check_reader(api, wanted)
    # This also keeps the blob from being collected if the data set is removed before the job is in the log.
    return replace(wanted, tree=await prepare_payload(tree, f"data set {wanted.name}", api.services.blobs))


async def _with_checked_tasks(spec: JobSpec) -> JobSpec:
    """Returns a spec whose command has the replacement strings of a map, after checking it. Errors: Problem."""
    spec = replace(spec, columns=spec.columns or Columns())
    try:
        await asyncio.to_thread(template_of, spec)
        refuse_own_arguments(spec.line)
    except TemplateError as error:
        raise Problem("bad_field", f"{'line' if spec.line else 'argv'}: {error}") from None
    return spec
