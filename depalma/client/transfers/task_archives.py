"""Sends the input files of jobs, and fetches output files and checkpoints. Large archives pass through files."""

from __future__ import annotations

import os
import shutil
import tempfile
import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import IO

from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.jobs import outdated_inputs
from depalma.client.output.progress_bar import TransferBar
from depalma.client.routes import job_reports
from depalma.client.routes import jobs as job_routes
from depalma.client.transfers import blobs, host_files
from depalma.common.files import merging, names, task_files
from depalma.errors import ArchiveError, Rejected
from depalma.model import Payload, TaskView
from depalma.model.data.checkpoints import CheckpointView, VersionView, lacking_version
from depalma.model.data.manifests import chunk_hash, is_chunked
from depalma.model.data.path_claims import inputs_problem
from depalma.model.jobs import DataVersion

_IN_MEMORY_BYTES = 16 * 1024 * 1024


class _Spool(tempfile.SpooledTemporaryFile[bytes]):
    """A temporary file that is closed when it is garbage collected, since its job may be submitted twice or never."""

    def __init__(self, entries: Sequence[str | os.PathLike[str]]) -> None:
        super().__init__(_IN_MEMORY_BYTES)
        self.paths = task_files.local_paths(entries)
        self.stamps = outdated_inputs.stamps_of(list(self.paths.values()))

    def __del__(self) -> None:
        self.close()


def pack_inputs(
    entries: Sequence[str | os.PathLike[str]], data: tuple[DataVersion, ...], progress: bool | None = None
) -> IO[bytes]:
    """Returns the archive of the input files of a job with these data sets. `progress`: see `TransferBar`.

    Errors: ArchiveError, OSError; Rejected (bad_field) if an input is in the place of a data set.
    """
    members, packed = task_files.input_members(entries), _Spool(entries)
    if data and (problem := inputs_problem(data, _taken_paths(members))):  # The API does not read the archive.
        raise Rejected(f"data.path: {problem}", code="bad_field")
    try:
        with TransferBar("packing inputs", progress) as bar:
            task_files.write_archive(members, packed, rereads_recent=True, progress=bar)
    except OSError as error:
        if error.filename:  # An input cannot be read. An error without a name comes from the temporary file.
            raise
        advice = "set TMPDIR, or use a data set"
        raise ArchiveError(f"cannot pack them in {tempfile.gettempdir()}: {error.strerror}; {advice}") from error
    return packed


def _taken_paths(members: Sequence[task_files.Member]) -> dict[str, bool]:
    """Returns the paths that inputs take in a task, second names included, and whether each is a directory."""
    taken: dict[str, bool] = {}
    aliases: dict[str, str] = {}
    for name, source in members:
        if isinstance(source, task_files.Aliased):
            aliases[name] = source.alias
            source = source.path
        taken[name] = source.is_dir() if isinstance(source, Path) else source.is_directory
    # A host leaves out a second name that another input has, or that lies in an input with a second name.
    made = {name: path for name, path in aliases.items() if path not in taken and path.split("/")[0] not in aliases}
    for name, is_directory in list(taken.items()):
        top, slash, below = name.partition("/")
        if top in made:
            taken[made[top] + slash + below] = is_directory
    return {parent: True for name in taken for parent in names.parents_of(name)} | taken


def upload_inputs(packed: IO[bytes], progress: bool | None = None) -> ApiCall[Payload]:
    """Uploads an archive that `pack_inputs` has made. Errors: Rejected."""
    with TransferBar("sending inputs", progress) as bar:
        archive = yield from blobs.upload(packed, bar)
    if isinstance(packed, _Spool):
        outdated_inputs.note_inputs(archive.digest, packed.paths, packed.stamps)
    return archive


def fetch_outputs(task: str, directory: str | os.PathLike[str] | None, *, force: bool = False) -> ApiCall[Path]:
    """Fetches the output files of a task. Errors: those of `fetch_archive`; Rejected (unknown_task, no_outputs)."""
    view = yield from _view_of(task)
    if view.outputs is None:
        yield from job_reports.check_reader(view.job)
        hint = ""
        if view.left_files:
            loss = yield from host_files.loss_of(task)
            advice = "" if loss is host_files.Loss.ALL else f"; `job.outputs(index={view.index})` fetches them"
            hint = f" in the cluster; it left files on {view.host}{loss}{advice}"
        raise Rejected(f"task {task} has no output files{hint}", code="no_outputs")
    return (yield from fetch_archive(view.outputs, directory, force=force))


def fetch_checkpoint(
    task: str, directory: str | os.PathLike[str] | None, *, force: bool = False, version: int | None = None
) -> ApiCall[Path]:
    """Fetches a task's newest checkpoint directory, or a whole version, which also has the outputs of that time.

    Errors: those of `fetch_archive`; Rejected (no_checkpoint).
    """
    view = yield from _view_of(task)
    if view.checkpoint is None:
        yield from job_reports.check_reader(view.job)
        raise Rejected(f"task {task} has no committed checkpoint", code="no_checkpoint")
    for warning in view.checkpoint.warnings:
        warnings.warn(f"task {task}: {warning}", stacklevel=2)
    chosen = view.checkpoint if version is None else version_in(view.checkpoint, version, task)
    archive = Payload(digest=chosen.digest, size_bytes=chosen.size_bytes)
    return (yield from fetch_archive(archive, directory, force=force, is_whole_version=version is not None))


def version_in(checkpoint: CheckpointView, number: int, task: str) -> VersionView:
    """Returns one of the kept versions of a task's checkpoint. Errors: Rejected (no_checkpoint)."""
    for version in checkpoint.versions:
        if version.version == number:
            return version
    raise Rejected(lacking_version(task, number, checkpoint.versions), code="no_checkpoint")


def _view_of(task: str) -> ApiCall[TaskView]:
    return decoded((yield from job_routes.task(task)), TaskView)


def fetch_archive(
    archive: Payload,
    directory: str | os.PathLike[str] | None,
    progress: bool | None = None,
    *,
    force: bool = False,
    partial: Path | None = None,
    is_whole_version: bool = False,
) -> ApiCall[Path]:
    """Unpacks a stored archive into a new or empty directory, by default a temporary one, and returns that.

    With `force`, the directory may have files, and those of the same names are replaced. `partial` is the file
    from which an interrupted download resumes; by default it is beside the directory.
    Errors: ArchiveError, FileExistsError, Rejected.
    """
    target = Path(tempfile.mkdtemp(prefix="depalma-outputs-") if directory is None else directory)
    if force and target.is_dir():
        fetched = merging.hidden_place_for(target, "fetched")
        shutil.rmtree(fetched, ignore_errors=True)  # A program that was killed may have left it.
        try:
            yield from fetch_archive(archive, fetched, progress, is_whole_version=is_whole_version)
            merging.replace_files(fetched, target.resolve())
        finally:
            shutil.rmtree(fetched, ignore_errors=True)
        return target
    if target.exists() and (not target.is_dir() or any(target.iterdir())):
        raise FileExistsError(
            f"{target}: it is there, and not empty; name a new directory, or use --force (force=True)"
        )
    if not is_chunked(archive.digest):
        data = bytearray()
        yield from blobs.download(archive, data.extend)
        task_files.unpack(bytes(data), target, is_whole_version=is_whole_version)
        return target
    target.parent.mkdir(parents=True, exist_ok=True)
    partial = partial or target.parent / f".{target.name[:60]}.partial"
    with TransferBar("fetching files", progress) as bar:
        yield from _download_rest(archive.digest, partial, bar)
    task_files.unpack(partial, target, is_whole_version=is_whole_version)
    partial.unlink()
    return target


def _download_rest(digest: str, partial: Path, progress: blobs.Progress) -> ApiCall[None]:
    """Downloads a chunked blob into `partial`. It resumes at the first chunk there whose hash does not match."""
    manifest = yield from blobs.manifest(digest)
    partial.touch(0o600)
    with partial.open("r+b") as file:
        for number, chunk in enumerate(manifest):
            if chunk_hash(file.read(chunk.size_bytes)) != chunk.hash:
                file.seek(chunk.offset)
                rest = range(number, len(manifest))
                yield from blobs.download_chunks(manifest, rest, lambda _, data: file.write(data), progress)
                break
        file.truncate()
