"""Puts together the files that an attempt starts with.

The project is the base, except for the contents of directories that are outputs, and two other different files of one
name fail the task. All of this blocks, and is to be called in a thread.
"""

from __future__ import annotations

import os
import posixpath
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct

from depalma.agent.directory.agent_directory import remove_recursively
from depalma.agent.hub import cache as hub_cache
from depalma.agent.scripts.start import ScriptFiles
from depalma.common.files import links, merging, names, task_files, walker
from depalma.common.files.writer import copy_project
from depalma.errors import ArchiveError
from depalma.model import JobSpec
from depalma.model.data.path_claims import OWN_DIRECTORY, below, paths_down_to, replaced_paths, start_of
from depalma.model.data.task_parts import Part
from depalma.model.protocols.agents import JobOutput
from depalma.model.text.names import normalised


class _Source(NamedTuple):
    """Where some files come from."""

    label: str  #: how messages name it
    renamed: str = ""  #: the option that gives its files another place
    of_job: JobOutput | None = None


_PROJECT = _Source("the project")


class InputFiles(Struct, kw_only=True):
    """What a scratch directory is made of."""

    source: Path | None = None  #: a project's snapshot, which is copied
    start_in: str = "."  #: the directory of the snapshot in which the task starts
    replaced: set[str] = set()  #: directories of the snapshot that are copied without their contents
    inputs: Path | None = None  #: an archive
    script: ScriptFiles | None = None
    own: Path | None = None  #: a directory with the files that the task's argument names, which is moved
    job_outputs: list[tuple[JobOutput, Path]] = []  #: each with its archive
    data_sets: dict[str, tuple[str, Path]] = {}  #: the name and the directory, by path
    from_hub: list[hub_cache.HubFiles] = []
    checkpoint: str = ""  #: the job's checkpoint directory
    seeding_jobs: frozenset[int] = frozenset()  #: those whose files the user has asked for in that directory


class ScratchLayout:
    """Builds the new directory `top`, by way of the unused path `spare`.

    The files of each source are unpacked by themselves and then merged, so that none is written through another's link.
    """

    def __init__(self, files: InputFiles, top: Path, spare: Path) -> None:
        self._files = files
        self._top = top
        self._spare = spare
        self._owners: dict[str, _Source] = {}  #: by name, for all entries but those of the project

    def build(self) -> None:
        """Errors: ArchiveError, OSError."""
        files = self._files
        if files.source is not None:
            self._add_project(str(files.source))
        if files.inputs is not None or files.start_in != ".":
            self._add_inputs()
        elif files.own is None:
            self._top.mkdir(exist_ok=True)
        if files.own is not None:
            if files.start_in != ".":
                (self._spare / files.start_in).parent.mkdir(parents=True, exist_ok=True)
            files.own.rename(self._spare / files.start_in)
            self._merge(_Source("the task's own input", "--input PATH=NAME"))
        for output, archive in files.job_outputs:
            self._add_job_output(output, archive)
        if files.from_hub:
            hub_cache.write_cache(files.from_hub, self._spare)
            self._merge(_Source("the cache of the hub"))
        for path, (name, tree) in files.data_sets.items():
            (self._spare / path).parent.mkdir(parents=True)
            (self._spare / path).symlink_to(tree)
            self._merge(_Source(f"data set {name}", f"--data {name}=NAME"))
        if files.script is not None:
            self._add_script(files.script)
        if files.checkpoint:
            self._add_checkpoint_directory()

    def _add_project(self, snapshot: str) -> None:
        """Copies the snapshot without the results of earlier runs, which would mix with the new ones."""
        entries = walker.walk(snapshot)
        if replaced := set(map(normalised, self._files.replaced)):
            entries = (found for found in entries if replaced.isdisjoint(names.parents_of(normalised(found.name))))
        copy_project(snapshot, entries, str(self._top))

    def _add_script(self, script: ScriptFiles) -> None:
        """Adds the job's script. It wins over the project's file, which may be older or saved on Windows."""
        script.write(self._spare)
        for name in script.files:
            self._owners.pop(name, None)
        self._merge(_Source("the script"))

    def _add_inputs(self) -> None:
        """Unpacks the job's input files where the task starts. Depalma's own directory among them moves to the top."""
        start = self._spare / self._files.start_in
        if self._files.inputs is None:
            start.mkdir(parents=True)
        else:
            task_files.unpack(self._files.inputs, start)
            if start != self._spare and os.path.lexists(start / OWN_DIRECTORY):
                (start / OWN_DIRECTORY).rename(self._spare / OWN_DIRECTORY)
        self._merge(_Source("an input", "--input PATH=NAME"))

    def _add_job_output(self, output: JobOutput, archive: Path) -> None:
        """Unpacks files of another job. In a new directory, as most of a large join are, they need no merging."""
        source = _Source(f"job {output.source}", f"--input job:{output.source}=NAME", output)
        directory = below("." if output.at_top else self._files.start_in, output.directory)
        target = self._top / directory
        if os.path.lexists(target) or _first_non_directory(self._top, directory):
            task_files.unpack(archive, self._spare / directory)
            self._remove_outdated(output)
            self._merge(source)
            return
        task_files.unpack(archive, target)
        for name in (
            *paths_down_to(directory),
            *(one.name for one in walker.walk(str(target), prefix=f"{directory}/")),
        ):
            self._owners.setdefault(name, source)

    def _remove_outdated(self, output: JobOutput) -> None:
        """Where two parts of another job's task have the same path, keeps the newer. That is no clash."""
        for path in list(merging.overlaps(self._spare, self._top)):
            name = str(path.relative_to(self._top))
            other = self._owners.get(name, _PROJECT).of_job
            if other is None or other.source != output.source or other.part == output.part:
                continue
            if (other.part or 0) < (output.part or 0):
                remove_entry(path)
                del self._owners[name]
            else:
                remove_entry(self._spare / name)

    def _merge(self, source: _Source) -> None:
        """Moves the files of a source from the spare to the scratch directory. Errors: ArchiveError for a clash."""
        if not os.path.lexists(self._top):
            self._owners = dict.fromkeys((found.name for found in walker.walk(str(self._spare))), source)
            os.rename(self._spare, self._top)
            return
        for path in list(merging.conflicts(self._spare, self._top)):
            name = str(path.relative_to(self._top))
            owner = self._owners.get(name, _PROJECT)
            if _is_litter(source, self._spare, name):
                remove_entry(self._spare / name)
            elif owner is _PROJECT or _is_litter(owner, self._top, name):
                self._owners.pop(name, None)
            else:
                raise ArchiveError(
                    f"{source.label} and {owner.label} both have {self._shown(name)!r}; "
                    f"keep them apart with {source.renamed or owner.renamed}"
                )
        for found in list(walker.walk(str(self._spare))):
            if found.name in self._owners and not found.is_directory:
                os.unlink(found.path)  # Of equal inputs the first one stays, with its mode and time.
            self._owners.setdefault(found.name, source)
        merging.add_newer(self._spare, self._top)

    def _add_checkpoint_directory(self) -> None:
        """Creates the job's checkpoint directory. Errors: ArchiveError if something is in its way.

        That includes the files of another job: a step of a pipeline would resume from the step before it.
        """
        directory = self._files.checkpoint
        if obstacle := _first_non_directory(self._top, directory):
            raise ArchiveError(
                f"the checkpoint directory {self._shown(directory)!r} cannot be made: "
                f"{self._owners.get(obstacle, _PROJECT).label} is in its way, with the file or link "
                f"{self._shown(obstacle)!r}"
            )
        (self._top / directory).mkdir(parents=True, exist_ok=True)
        for found in walker.walk(str(self._top / directory), prefix=f"{directory}/"):
            owner = self._owners.get(found.name, _PROJECT)
            if owner.of_job and owner.of_job.job not in self._files.seeding_jobs and not found.is_directory:
                go_on = shlex.quote(f"{self._shown(directory)}=job:{owner.of_job.source}")
                raise ArchiveError(
                    f"{owner.label} has {self._shown(found.name)!r}, which is in this job's checkpoint directory; "
                    f"keep them apart with {owner.renamed}, or go on from that job with --checkpoint {go_on}"
                )

    def _shown(self, name: str) -> str:
        """Returns a path as the user writes it, from the directory in which the task starts."""
        return posixpath.relpath(f"/{name}", f"/{self._files.start_in}")


def replaced_directories(spec: JobSpec, job_outputs: Iterable[JobOutput]) -> set[str]:
    """Returns the paths at which a task's own outputs, or those of other jobs, replace directories of the project."""
    paths = set(replaced_paths(spec))
    for output in job_outputs:
        start = "." if output.at_top else start_of(spec)
        paths.update(below(start, f"{top}/{path}") for top in output.task_directories for path in output.replaces)
    return paths


def restore_links(former: Path, restored: Path, *, is_own: bool) -> None:
    """Moves the links that lead out of a checkpoint directory into the version that replaces it.

    No version holds such links, which are data sets, second names of large inputs, and links of the snapshot. If a
    version that `is_own` has files in the place of one, the task itself has replaced it. Errors: ArchiveError, OSError.
    """
    for link in list(filter(leads_out, walker.walk(str(former)))):
        target = restored / link.name
        if not (_first_non_directory(restored, link.name) or target.exists()):
            target.parent.mkdir(parents=True, exist_ok=True)
            os.rename(link.path, target)
        elif not is_own:
            raise ArchiveError(f"it has files at {link.name!r}, and so has a data set or link; move that with =NAME")


def remove_entry(path: Path) -> None:
    """Removes a directory, a file or a link, as far as that is possible."""
    try:
        os.unlink(path)
    except FileNotFoundError:
        pass
    except OSError:
        remove_recursively(path)


def leads_out(found: walker.Found) -> bool:
    """Returns whether an entry is a symbolic link whose target is outside the walked directory."""
    return bool(found.link) and links.target_of(found.name, found.link) is None


def _is_litter(source: _Source, top: Path, name: str) -> bool:
    """Returns whether another job has left an entry that holds nothing, and so gives way to any other.

    Programs make directories such as `data` just in case, and Python compiles its modules anew.
    """
    path = top / name
    if source.of_job is None or source.of_job.part is not Part.LEFT:
        return False
    if path.is_dir() and not path.is_symlink():
        return all(found.is_directory for found in walker.walk(str(path)))
    return path.parent.name == "__pycache__"


def _first_non_directory(top: Path, path: str) -> str:
    """Returns the first file or link on the way from `top` to a path; empty if there is none."""
    return next((step for step in paths_down_to(path) if (top / step).is_symlink() or (top / step).is_file()), "")
