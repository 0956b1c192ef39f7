"""Puts together the files that an attempt starts with, by the rules of model/path_claims.py.

All of this blocks, and is to be called in a thread.
"""

from __future__ import annotations

import contextlib
import os
import posixpath
import shlex
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct

from depalma.agent.directory.agent_directory import remove_recursively
from depalma.agent.hub import cache as hub_cache
from depalma.errors import ArchiveError
from depalma.files import links, merging, task_files, walker
from depalma.files.names import left_out_text
from depalma.files.writer import copy_project
from depalma.model import path_claims
from depalma.model.path_claims import OWN_DIRECTORY, PROJECT_CLAIM, Claim, Kind, Meaning, meaning_of
from depalma.model.protocol import JobOutput
from depalma.model.task_parts import Part

#: These files only make Git keep an empty directory, so no program resumes from them.
_PLACEHOLDERS = (".gitkeep", ".gitignore", ".keep")
#: So much of a name leaves room for `.job-N.TASK` within the 255 bytes that Linux allows.
_STEM_BYTES = 210


class OutputsOfJob(NamedTuple):
    """An archive with files of another job."""

    archive: Path
    claim: Claim


class InputFiles(Struct, kw_only=True):
    """What a scratch directory is made of."""

    source: Path | None = None  #: a project's snapshot, which is copied
    start_in: str = "."  #: the directory of the snapshot in which the task starts
    inputs: Path | None = None  #: an archive
    job_outputs: list[OutputsOfJob] = []
    data_sets: dict[Claim, Path] = {}
    from_hub: list[hub_cache.HubFiles] = []
    checkpoint: str = ""  #: the job's checkpoint directory
    inherits_checkpoint: bool = False  #: even the first attempt gets a version, which is that of another job

    def add_job_output(self, output: JobOutput, archive: Path) -> None:
        """Adds an archive with files of another job."""
        assert output.part is not None
        if output.is_optional:
            kind = Kind.STRAY_FILES
        else:
            kind = Kind.JOB_CHECKPOINT if output.part is Part.CHECKPOINT else Kind.JOB_FILES
        path = path_claims.below("." if output.at_top else self.start_in, output.directory)
        claim = Claim(kind, path, f"job {output.source}", output.source, output.part)
        self.job_outputs.append(OutputsOfJob(archive, claim))


class ScratchLayout:
    """Builds the new directory `top`, by way of the unused path `spare`.

    The files of each claim are unpacked by themselves and then merged, so that none is written through another's link.
    """

    def __init__(self, files: InputFiles, top: Path, spare: Path) -> None:
        self._files = files
        self._top = top
        self._spare = spare
        self._checkpoint = path_claims.checkpoint_claim(files.checkpoint)
        self._owners: dict[str, Claim] = {}  #: by name, for all entries but those of the snapshot
        self._left_out: dict[str, str] = {}  #: the reasons, by name
        self._warnings: dict[str, str] = {}
        self._jobs_set_aside = {
            output.claim.job
            for output in files.job_outputs
            if output.claim.part is Part.CHECKPOINT
            and meaning_of(output.claim._replace(kind=Kind.JOB_CHECKPOINT), self._checkpoint) is Meaning.SET_ASIDE
        }

    def build(self) -> dict[str, str]:
        """Returns the warnings for the user, by topic. Errors: ArchiveError, OSError."""
        files = self._files
        if files.source is not None:
            copy_project(str(files.source), walker.walk(str(files.source)), str(self._top))
        # A claim that replaces another one, or yields to it, has to be added after it.
        self._add_inputs()
        for output in files.job_outputs:
            if output.claim.kind is not Kind.STRAY_FILES:
                self._add_job_output(output)
        if files.from_hub:
            hub_cache.write_cache(files.from_hub, self._spare)
            self._merge(path_claims.HUB_CACHE_CLAIM)
        for claim, tree in files.data_sets.items():
            (self._spare / claim.path).parent.mkdir(parents=True)
            (self._spare / claim.path).symlink_to(tree)
            self._merge(claim)
        if files.checkpoint:
            self._add_checkpoint_directory()
        for output in files.job_outputs:
            if output.claim.kind is Kind.STRAY_FILES:
                self._add_job_output(output)
        if files.checkpoint:
            self._warn_of_seeds()
        if self._left_out:
            self._warnings["input files"] = left_out_text("the inputs", self._left_out)
        return self._warnings

    def _add_inputs(self) -> None:
        """Unpacks the job's input files into the directory in which the task starts.

        Depalma's own directory among them moves to the top of the scratch directory.
        """
        start = self._spare / self._files.start_in
        if self._files.inputs is None:
            start.mkdir(parents=True)
        else:
            task_files.unpack(self._files.inputs, start)
            if start != self._spare and os.path.lexists(start / OWN_DIRECTORY):
                (start / OWN_DIRECTORY).rename(self._spare / OWN_DIRECTORY)
        self._merge(path_claims.input_claim("."))  # With a script, the inputs reach beyond the start directory.

    def _add_job_output(self, output: OutputsOfJob) -> None:
        """Unpacks another job's files into the scratch directory, and sets its checkpoint aside on a clash."""
        task_files.unpack(output.archive, self._spare / output.claim.path)
        claim = output.claim
        # The left files of such a job move too: they hold what it wrote after its last commit.
        moves = claim.job in self._jobs_set_aside and claim.part is not Part.OUTPUTS
        if moves and _is_real_directory(self._spare, self._checkpoint.path):
            aside = self._set_aside(claim.job)
            if claim.part is Part.CHECKPOINT:
                claim = claim._replace(path=aside)
        self._remove_outdated(claim)
        self._merge(claim)

    def _remove_outdated(self, claim: Claim) -> None:
        """Where two parts of another job's task have the same path, keeps the newer and reports no clash."""
        for path in list(merging.overlaps(self._spare, self._top)):
            name = str(path.relative_to(self._top))
            owner = self._owners.get(name, PROJECT_CLAIM)
            if owner.job != claim.job:
                continue
            if owner.part < claim.part:
                remove_entry(path)
                del self._owners[name]
            elif owner.part > claim.part:
                remove_entry(self._spare / name)

    def _set_aside(self, job: str) -> str:
        """Renames the checkpoint directory among the files of another job. Returns its new path."""
        directory = self._checkpoint.path
        aside = f"{directory.encode()[:_STEM_BYTES].decode(errors='ignore')}.job-{job}"
        merging.merge(self._spare / directory, self._spare / aside)
        if not self._files.inherits_checkpoint:
            others = ", and those of the other jobs are beside it" if len(self._jobs_set_aside) > 1 else ""
            self._warnings["checkpoint set aside"] = (
                f"the checkpoint of job {job} is in {self._shown(aside)!r}{others}, because "
                f"{self._shown(directory)!r} is this job's own checkpoint directory. {self._how_to_go_on(job)}"
            )
        return aside

    def _how_to_go_on(self, job: str) -> str:
        option = shlex.quote(f"{self._shown(self._checkpoint.path)}=job:{job}")
        return f"To go on from job {job}, submit with --checkpoint {option}"

    def _merge(self, claim: Claim) -> None:
        """Moves the files of one claim (a source of files, such as an input) into the scratch directory.

        They have been unpacked into the spare directory. Where an earlier claim has the same path, model/path_claims.py
        says which one wins. Errors: ArchiveError if neither does.
        """
        for path in list(merging.conflicts(self._spare, self._top)):
            name = str(path.relative_to(self._top))
            owner = self._owners.get(name, PROJECT_CLAIM)
            meaning = meaning_of(claim, owner)
            if _is_left_without_files(claim, self._spare / name):
                remove_entry(self._spare / name)
            elif meaning is Meaning.REPLACES or _is_left_without_files(owner, path):
                self._owners.pop(name, None)
            elif meaning is Meaning.YIELDS:
                self._left_out[name] = f"an unnamed file of {claim.label} that the project or an input has too"
                remove_entry(self._spare / name)
            else:
                raise ArchiveError(_clash_text(claim, owner, self._shown(name)))
        for found in list(walker.walk(str(self._spare))):
            if found.name in self._owners and not found.is_directory:
                os.unlink(found.path)  # Of equal inputs the first one stays, with its mode and time.
            self._owners.setdefault(found.name, claim)
        merging.merge(self._spare, self._top, replaces_equal=meaning_of(claim, PROJECT_CLAIM) is Meaning.REPLACES)

    def _add_checkpoint_directory(self) -> None:
        """Creates the job's checkpoint directory. Errors: ArchiveError if a file or link of an input is in the way."""
        directory = self._checkpoint.path
        if obstacle := _first_non_directory(self._top, directory):
            owner = self._owners.get(obstacle, PROJECT_CLAIM)
            raise ArchiveError(
                f"the checkpoint directory {self._shown(directory)!r} cannot be made: {owner.label} is in its way, "
                f"with the file or link {self._shown(obstacle)!r}"
            )
        (self._top / directory).mkdir(parents=True, exist_ok=True)

    def _warn_of_seeds(self) -> None:
        """Names files that the task may mistake for its own state, or that an inherited checkpoint replaces."""
        directory = self._checkpoint.path
        for found in walker.walk(str(self._top / directory)):
            if found.is_directory or posixpath.basename(found.name) in _PLACEHOLDERS:
                continue
            name = f"{directory}/{found.name}"
            owner = self._owners.get(name, PROJECT_CLAIM)
            topic = f"checkpoint and {owner.kind.value}"
            if topic in self._warnings:
                continue
            if self._files.inherits_checkpoint:
                if not _leads_out(found):
                    self._warnings[topic] = (
                        f"the checkpoint that this job goes on from replaces the files of {owner.label} in its "
                        f"directory, such as {self._shown(name)!r}. To have both, name another checkpoint directory"
                    )
            elif owner.part is Part.CHECKPOINT and owner.path.startswith(f"{directory}/"):
                self._warnings[topic] = (
                    f"the checkpoint of job {owner.job} is in {self._shown(owner.path)!r}, and is committed as part of "
                    f"this job's own. {self._how_to_go_on(owner.job)} in place of --input. To keep the two apart, name "
                    "another checkpoint directory"
                )
            elif meaning_of(owner, self._checkpoint) is Meaning.SEEDS_WITH_WARNING:
                remedy = "list them in .depalmaignore" if owner is PROJECT_CLAIM else f"use --input {_renamed(owner)}"
                self._warnings[topic] = (
                    f"the checkpoint directory began with files of {owner.label}, such as {self._shown(name)!r}, and "
                    f"the program may resume from them. To start afresh, {remedy}, or name another checkpoint directory"
                )

    def _shown(self, name: str) -> str:
        """Returns a path as the user writes it, from the directory in which the task starts."""
        return posixpath.relpath(f"/{name}", f"/{self._files.start_in}")


def restore_links(former: Path, restored: Path) -> dict[str, str]:
    """Moves the links that lead out of a checkpoint directory into the version that replaces it. Errors: OSError.

    No version holds such links, which are data sets, second names of large inputs, and links of the snapshot.
    Returns those whose paths the version has taken, with the reasons.
    """
    left_out = {}
    for link in list(filter(_leads_out, walker.walk(str(former)))):
        target = restored / link.name
        if _first_non_directory(restored, link.name) or target.exists():
            left_out[link.name] = "a data set or link where the checkpoint has files of its own"
        else:
            target.parent.mkdir(parents=True, exist_ok=True)
            os.rename(link.path, target)
    return left_out


def remove_entry(path: Path) -> None:
    """Removes a directory, a file or a link, as far as that is possible."""
    remove_recursively(path)
    with contextlib.suppress(OSError):
        path.unlink()


def _is_left_without_files(claim: Claim, path: Path) -> bool:
    """Returns whether `path` is a directory without files among another job's leftover files.

    Programs make directories such as `data` just in case, so such a directory must not clash with other inputs.
    """
    is_left_directory = claim.part is Part.LEFT and path.is_dir() and not path.is_symlink()
    return is_left_directory and all(found.is_directory for found in walker.walk(str(path)))


def _leads_out(found: walker.Found) -> bool:
    """Returns whether an entry is a symbolic link whose target is outside the walked directory."""
    return bool(found.link) and links.target_of(found.name, found.link) is None


def _first_non_directory(top: Path, path: str) -> str:
    """Returns the first file or link on the way from `top` to a path; empty if there is none."""
    steps = path_claims.paths_down_to(path)
    return next((step for step in steps if (top / step).is_symlink() or (top / step).is_file()), "")


def _is_real_directory(top: Path, path: str) -> bool:
    return not _first_non_directory(top, path) and (top / path).is_dir()


def _clash_text(claim: Claim, owner: Claim, name: str) -> str:
    if claim.kind is not Kind.DATA_SET:
        return f"{claim.label} and {owner.label} both have {name!r}; keep them apart with {_renamed(claim)}"
    return f"{name!r} is both an input and a data set: {owner.label} and {claim.label} need different paths"


def _renamed(claim: Claim) -> str:
    """Returns the value of `--input` that gives the files of another job a directory of their own."""
    return f"job:{claim.job}=NAME"
