"""Fetches the files that an attempt starts with: source, data sets, inputs, outputs of other jobs, its checkpoint."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import posixpath
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Generic, TypeVar

import msgspec

from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.blobs.trees import FETCH_FOR_S, HostTrees
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.needs import Need
from depalma.agent.host.host_facts import printable
from depalma.agent.hub.cache import HubVerifier, confusion_problem
from depalma.agent.projects.needs import ProjectSnapshotNeed
from depalma.agent.scratch.feature import read_argument
from depalma.agent.scratch.fetch_faults import fault_of
from depalma.agent.scratch.left_file_fetcher import LeftFileFetcher
from depalma.agent.scratch.needs import StagedFilesNeed
from depalma.agent.scratch.scratch_layout import InputFiles, remove_entry, replaced_directories
from depalma.agent.scratch.staging import StagingDirectory
from depalma.agent.scripts.start import ScriptFiles
from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.blob_files.pulling import Holder
from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.common.blob_files.tree_reading import TreeIndex, chunks_of, read_index
from depalma.common.files.tree_unpacking import packed_file
from depalma.common.files.trees import Kind, Member
from depalma.common.files.writer import BadEntry, DirectoryWriter
from depalma.errors import ArchiveError, DepalmaError
from depalma.model import AttemptRef
from depalma.model.data.checkpoints import INHERITED, RankFiles
from depalma.model.data.each_file import own_paths
from depalma.model.data.manifests import Manifest
from depalma.model.data.path_claims import below, data_paths, is_within, start_of
from depalma.model.jobs import JobSpec, Script, checkpoint_dependency, script_of, trees_of
from depalma.model.protocols.agents import JobOutput
from depalma.model.protocols.blobs import JobOutputsWanted
from depalma.model.text.saved_text import BadText

log = logging.getLogger(__name__)

_T = TypeVar("_T")
#: What stays in memory for the next tasks. A pack has the small files of about a hundred neighbours.
_KEPT_INDEXES, _KEPT_PACKS, _KEPT_LISTS = 8, 16, 4
_PAUSE_S = 0.25
#: One after the other, the small archives of a join would each cost a round trip.
_ARCHIVES_AT_ONCE = 8
#: So much is read from one holder before the leader is asked again, and at most so much is read twice after a failure.
_LEG_BYTES = 32 * 1024 * 1024


class _Unavailable(DepalmaError):
    """This host cannot get some files now, but another host or a later attempt might."""

    def __init__(self, message: str, digest: str = "") -> None:
        super().__init__(message)
        self.digest = digest


class AttemptInputs:
    """Prepares staged files and snapshots, and answers with Prepared or Unprepared."""

    def __init__(
        self,
        root: Path,
        core: AgentCore,
        blobs: BlobTransfer,
        staging: StagingDirectory,
        deliver: Callable[[ev.AnyEvent], None],
    ) -> None:
        self._core = core
        self._blobs = blobs
        self._staging = staging
        self._deliver = deliver
        self._left_files = LeftFileFetcher(blobs)
        self._own_files = _OwnFiles(blobs)
        self._lists = _Recent[tuple[JobOutput, ...]](_KEPT_LISTS)
        self._hub_verifier = HubVerifier()
        self.trees = HostTrees(root, blobs, self._attempts_with_tree, self._on_tree_removed)

    async def stage_files(self, need: StagedFilesNeed) -> None:
        """Fills the directory that becomes an attempt's scratch directory."""
        assert need.attempt is not None
        await self._prepare(need, self._core.attempts.get(need.attempt), self._stage)

    async def unpack_project(self, need: ProjectSnapshotNeed) -> None:
        """Brings the files of a project to this host."""
        attempt = next((each for each in self._core.attempts.values() if need in each.job.needs), None)
        await self._prepare(need, attempt, self._snapshot_of)

    async def _prepare(
        self, need: Need, attempt: ev.LocalAttempt | None, fetch: Callable[[ev.LocalAttempt], Awaitable[object]]
    ) -> None:
        """Runs `fetch` for an attempt, and tells the core the outcome. Unusable files fail the need for good."""
        try:
            if attempt is None:
                raise _Unavailable("the attempt has ended")
            await fetch(attempt)
        except ArchiveError as error:
            self._deliver(ev.Unprepared(need, printable(str(error)), for_good=True))
        except _Unavailable as error:
            log.warning("%s: %s", need, error)
            self._deliver(ev.Unprepared(need, printable(str(error)), fault=fault_of(error, error.digest)))
        else:
            self._deliver(ev.Prepared(need))
        self._blobs.cache.evict()

    async def _snapshot_of(self, attempt: ev.LocalAttempt) -> Path | None:
        """Returns the unpacked project snapshot of an attempt's job, fetched if necessary; None if it has none."""
        project = attempt.job.spec.project
        if project is None or project.source is None:
            return None
        with _errors_about("the project's files", project.source.digest):
            return await self.trees.have(
                project.source.digest, attempt.job.template.proven_user, f"project {project.name}"
            )

    async def _stage(self, attempt: ev.LocalAttempt) -> None:
        """Fetches all files that an attempt starts with, and lays out its scratch directory."""
        spec, job_outputs = attempt.job.spec, await self._job_outputs(attempt)
        files = InputFiles(
            source=await self._snapshot_of(attempt),
            start_in=start_of(spec),
            replaced=replaced_directories(spec, job_outputs) if spec.project else set(),
            checkpoint=spec.checkpoint,
            seeding_jobs=_seeding_jobs(spec),
        )
        await self._add_data(files, attempt)
        async with contextlib.AsyncExitStack() as stack:
            pins = stack.enter_context(contextlib.ExitStack())

            async def fetched(digest: str) -> Path:
                pins.enter_context(self._blobs.cache.pinned(digest))
                return await self._blobs.have(digest, FETCH_FOR_S)

            async def with_archive(output: JobOutput) -> list[tuple[JobOutput, Path]]:
                excused = contextlib.suppress(DepalmaError) if output.is_optional else contextlib.nullcontext()
                with _errors_about(f"the output files of job {output.source}", output.digest), excused:
                    packed = await self._left_files.fetch(output, pins) if output.left_on else output
                    return [(output, await fetched(packed.digest))]
                return []

            for first in range(0, len(job_outputs), _ARCHIVES_AT_ONCE):
                fetches = map(with_archive, job_outputs[first : first + _ARCHIVES_AT_ONCE])
                for found in await asyncio.gather(*fetches, return_exceptions=True):
                    if isinstance(found, BaseException):
                        raise found
                    files.job_outputs += found
            if spec.each_file is not None and (tree := spec.each_file.tree) is not None:
                with _errors_about("the task's own files", tree.digest):
                    if attempt.argument.argument_blob:
                        await fetched(attempt.argument.argument_blob)
                    paths = own_paths(spec, read_argument(attempt.argument, self._blobs.cache.directory) or b"")
                    files.own = self._staging.unused_path()
                    stack.push_async_exit(partial(_remove_after_error, files.own))
                    await self._own_files.fetch(tree.digest, paths, files.own)
            if script := script_of(spec):
                with _errors_about("the script", script.text.digest):
                    stored = await fetched(script.text.digest) if script.text.digest else None
                    files.script = await asyncio.to_thread(_script_files, attempt, script, stored)
            with _errors_about("the input files", spec.inputs.digest if spec.inputs else ""):
                files.inputs = await fetched(spec.inputs.digest) if spec.inputs else None
                await asyncio.to_thread(self._staging.place_files, files, attempt.ref)
            if spec.checkpoint and attempt.argument.checkpoint:
                await self._place_version(attempt, fetched)

    async def _job_outputs(self, attempt: ev.LocalAttempt) -> tuple[JobOutput, ...]:
        """Returns the files that an attempt takes from other jobs. Long lists are not in frames, but are asked for."""
        template, (job, task, _) = attempt.job.template, attempt.ref
        shared, own = template.job_outputs, attempt.argument.job_outputs
        if shared and shared[0].is_asked_for:
            shared = await self._lists.get(attempt.job, partial(self._ask_for_list, JobOutputsWanted(job)))
        if own and own[0].is_asked_for:
            own = await self._ask_for_list(JobOutputsWanted(job, task))
        return _checked((*shared, *own))

    async def _ask_for_list(self, wanted: JobOutputsWanted) -> tuple[JobOutput, ...]:
        """Asks the leader, for as long as an election may take. Errors: ArchiveError, _Unavailable."""
        deadline_s = time.monotonic() + FETCH_FOR_S
        while True:
            try:
                answer = await self._blobs.ask_leader("job-outputs", msgspec.to_builtins(wanted))
                return _checked(msgspec.msgpack.decode(answer, type=tuple[JobOutput, ...]))
            except (BadBlob, UnknownBlob) as error:
                if time.monotonic() > deadline_s:
                    raise _Unavailable(f"the list of the files of other jobs: {error}") from error
            await asyncio.sleep(_PAUSE_S)

    async def _place_version(self, attempt: ev.LocalAttempt, fetched: Callable[[str], Awaitable[Path]]) -> None:
        """Gives an attempt the version that it resumes from.

        Each rank of a job over several hosts gets the files of all, as on a shared file system, and its own come last.
        """
        spec, given = attempt.job.spec, attempt.argument
        own: list[Path] = []
        foreign: list[Path] = []
        for files in reversed((RankFiles(0, given.checkpoint), *given.checkpoint_ranks)):
            # Rank 0 takes over the files of the ranks that an heir with fewer hosts lacks.
            heir = files.rank if files.rank < spec.hosts else 0
            is_own = heir == (attempt.rank if spec.hosts else 0)
            with _errors_about("the checkpoint", files.digest):
                (own if is_own else foreign).append(await fetched(files.digest))
        with_outputs = given.checkpoint_origin != INHERITED
        with _errors_about("the checkpoint", given.checkpoint):
            await asyncio.to_thread(
                self._staging.place_version, own, foreign, attempt.ref, spec.checkpoint, with_outputs=with_outputs
            )

    async def _add_data(self, files: InputFiles, attempt: ev.LocalAttempt) -> None:
        """Unpacks the job's data sets, verifies those from the hub, and adds their directories to `files`."""
        paths, user = data_paths(attempt.job.spec), attempt.job.template.proven_user
        if problem := confusion_problem(attempt.job.spec.data, paths):
            raise ArchiveError(problem)
        for data in attempt.job.spec.data:
            digest = data.tree.digest if data.tree else ""
            with _errors_about(f"data set {data.name}", digest):
                directory = await self.trees.have(digest, user, f"data {data.name}", attempt.ref)
                if data.hub is not None:
                    verified = await self._hub_verifier.files_in(directory, data.repository, data.hub)
                    files.from_hub.append(verified)
                    directory = verified.directory
                    if data in paths and data.pattern and not data.path:  # `ORG/NAME` has all parts of the commit.
                        directory = Path(posixpath.relpath(f"/{verified.snapshot}", f"/{paths[data]}/.."))
            if data in paths:
                files.data_sets[paths[data]] = data.name, directory

    def _attempts_with_tree(self, digest: str, user: str) -> set[AttemptRef]:
        """Returns a user's attempts on this host whose jobs use the data set or project snapshot with this digest."""
        jobs = {attempt.job for attempt in self._core.attempts.values() if attempt.job.template.proven_user == user}
        with_tree = {job for job in jobs if any(tree.digest == digest for tree in trees_of(job.spec))}
        return {ref for ref, attempt in self._core.attempts.items() if attempt.job in with_tree}

    def _on_tree_removed(self, digest: str, user: str) -> None:
        """Tells the core that an unpacked directory was evicted, so that a project snapshot is unpacked again."""
        self._deliver(ev.Evicted(ProjectSnapshotNeed(user, digest)))


async def _remove_after_error(path: Path, error_type: object, *_: object) -> None:
    if error_type is not None:
        await asyncio.to_thread(remove_entry, path)


def _checked(outputs: tuple[JobOutput, ...]) -> tuple[JobOutput, ...]:
    """Returns a list of the files of other jobs. Errors: ArchiveError if it says that some cannot be had."""
    for output in outputs:
        if output.problem:
            raise ArchiveError(f"the output files of job {output.source} cannot be used: {output.problem}")
    return outputs


def _script_files(attempt: ev.LocalAttempt, script: Script, stored: Path | None) -> ScriptFiles:
    """Returns the files for an attempt's script, whose text is `stored` unless it is empty. Errors: ArchiveError."""
    saved, (job, task, _) = stored.read_bytes() if stored else b"", attempt.ref
    try:
        return ScriptFiles(attempt.job.spec, script, saved, job, task)
    except (ValueError, BadText) as error:
        raise ArchiveError(str(error)) from error


def _seeding_jobs(spec: JobSpec) -> frozenset[int]:
    """Returns the jobs whose files may be in a job's checkpoint directory: by `job:N=DIR`, or by `DIR=job:N`."""
    inherited = checkpoint_dependency(spec)
    directed = (one for one in spec.after if one.files and is_within(below(start_of(spec), one.files), spec.checkpoint))
    return frozenset(one.job for one in (inherited, *directed) if one is not None)


@contextlib.contextmanager
def _errors_about(what: str, digest: str) -> Iterator[None]:
    """Prefixes the block's errors with `what`, and sorts them into permanent and temporary ones.

    Errors: ArchiveError if no host could use the files; otherwise _Unavailable.
    """
    try:
        yield
    except ArchiveError as error:
        raise ArchiveError(f"{what} cannot be used: {error}") from error
    except (DepalmaError, OSError, ValueError) as error:
        raise _Unavailable(f"{what}: {str(error) or type(error).__name__}", digest) from error


class _Recent(Generic[_T]):
    """The last values that were fetched. Callers that miss the same one share its transfer."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._values: OrderedDict[Hashable, _T] = OrderedDict()
        self._tasks = SharedTasks()

    async def get(self, key: Hashable, fetch: Callable[[], Coroutine[Any, Any, _T]]) -> _T:
        value = self._values[key] if key in self._values else await self._tasks.run(key, fetch)
        self._values[key] = value
        self._values.move_to_end(key)
        if len(self._values) > self._most:
            self._values.popitem(last=False)
        return value


class _OwnFiles:
    """Fetches the files that a task's argument names out of its job's tree, and leaves the rest where it is.

    It reads the index of a tree once, and for each task only the chunks of its files.
    """

    def __init__(self, blobs: BlobTransfer) -> None:
        self._blobs = blobs
        self._indexes = _Recent[TreeIndex](_KEPT_INDEXES)
        self._packs = _Recent[bytes](_KEPT_PACKS)

    async def fetch(self, digest: str, paths: list[str], directory: Path) -> None:
        """Writes these paths of a tree into a new directory. Errors: ArchiveError, BlobUnavailable, OSError."""
        index = await self._indexes.get(
            digest, partial(self._blobs.read_part, digest, partial(read_index, digest=digest))
        )
        writer = DirectoryWriter(directory)
        try:
            members = index.members_at(paths)
        except KeyError as error:
            raise ArchiveError(f"{error} is not among the files that the job was submitted with") from None
        # A change of threads costs more than a small file, so the steps that need the same pack are taken together.
        steps: list[Callable[[], object]] = [directory.mkdir]
        last_pack = b""
        try:
            for path, member in sorted(members.items()):
                entry = member.entry
                if entry.kind == Kind.DIRECTORY:
                    steps.append(partial(writer.add_directory, path, entry.attributes))
                elif entry.kind == Kind.LINK:
                    steps.append(partial(writer.add_link, path, entry.link_text, entry.modified_ns))
                elif entry.is_large:
                    steps.append(partial(writer.begin_file, path, entry.attributes, entry.extents))
                    await _take(steps)
                    await self._fill(writer, path, member, index.manifest)
                else:
                    pack = await self._pack(index.manifest, member.chunks.start)
                    if last_pack and pack is not last_pack:
                        await _take(steps)
                    last_pack, data = pack, packed_file(member, pack)
                    steps.append(partial(writer.add_file, path, entry.attributes, entry.extents, [data]))
            await _take([*steps, writer.finish])
        except BadEntry as error:
            raise ArchiveError(str(error)) from error

    async def _fill(self, writer: DirectoryWriter, path: str, member: Member, manifest: Manifest) -> None:
        """Writes the chunks of a large file."""
        start = manifest[member.chunks.start].offset

        async def copy(numbers: list[int], holder: Holder) -> None:
            async for chunk, data in chunks_of(holder, manifest, numbers):
                await asyncio.to_thread(writer.write_part, path, member.entry.extents, chunk.offset - start, data)

        for numbers in manifest.batches(member.chunks, _LEG_BYTES):
            await self._blobs.read_part(manifest.digest, partial(copy, numbers), manifest.size_of(numbers))

    async def _pack(self, manifest: Manifest, number: int) -> bytes:
        async def read(holder: Holder) -> bytes:
            return b"".join([data async for _, data in chunks_of(holder, manifest, [number])])

        return await self._packs.get((manifest.digest, number), partial(self._blobs.read_part, manifest.digest, read))


async def _take(steps: list[Callable[[], object]]) -> None:
    """Runs blocking steps in order in a thread, and empties the list."""
    await asyncio.to_thread(lambda: [step() for step in steps])
    steps.clear()
