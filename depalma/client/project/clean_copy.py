"""Temporary copies of packages, in which their build backends run.

A backend writes beside the source, and trusts what an earlier build has left there. In a copy it finds only the files
of the snapshot. A copy has its whole path below a temporary directory, and links stand for its neighbours, so that
`../README.md` and the workspace around it are still found.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from depalma.client.project.project_snapshot import ProjectSnapshot, files_of_package, left_out_line, repository_of
from depalma.common.files.package_files import PackageProblem

#: Git and Cargo would write through links to these neighbours. `../build` is linked: bindings find their library there.
_NOT_LINKED = frozenset({".git", "target"})
#: The parts of a repository that hold its history.
_HISTORY = ("objects", "refs", "packed-refs", "reftable", "shallow")


class CleanCopy:
    """A temporary directory that stands for the root of the file system. Errors: ConfigError, OSError."""

    def __init__(self, top: Path) -> None:
        self._top = top
        self._links: list[Path] = []  #: the originals that links were made for

    def place_of(self, original: Path) -> Path:
        """Returns where an absolute path is in the copy."""
        return self._top.joinpath(original.drive.rstrip(":"), *original.parts[1:])

    def original_of(self, path: Path) -> Path:
        """Returns the user's path for a path in the copy. Other paths stay as they are."""
        if not path.is_relative_to(self._top):
            return path
        parts = path.relative_to(self._top).parts
        return Path(f"{parts[0]}:/", *parts[1:]) if path.drive else Path("/", *parts)

    def open(self, directory: Path) -> None:
        """Makes a directory and its ancestors real directories in the copy, in place of links.

        A directory that was not copied gets a link for each entry of its original.
        """
        for original in (*reversed(directory.parents), directory):
            place = self.place_of(original)
            if place.is_symlink():
                place.unlink()
            if not place.exists():
                place.mkdir(parents=True)
                with suppress(PermissionError):  # Users may often pass through /home, but not list it.
                    for name in set(os.listdir(original)) - _NOT_LINKED:
                        self._link(original / name)

    def bring(self, original: Path) -> None:
        """Links a file or directory into the copy, even if the project snapshot leaves it out."""
        if original.exists():
            self.open(original.parent)
            self._link(original)

    def _link(self, original: Path) -> None:
        """Links an original into the copy unless its place is taken, and notes the link so that Git can ignore it."""
        if not os.path.lexists(self.place_of(original)):
            _link(original, self.place_of(original))
            self._links.append(original)

    def add_package(self, directory: Path, root: str) -> None:
        """Copies those files of a package that a project snapshot would have, for its build backend to run on.

        A package that lies within another has to be added after it.
        """
        self.open(directory.parent)
        place = self.place_of(directory)
        if place.is_symlink():
            place.unlink()
        elif place.exists():
            shutil.rmtree(place)
        place.mkdir()
        for found in files_of_package(directory, root):
            if found.link:
                (place / found.name).symlink_to(found.link)
            elif found.is_directory:
                (place / found.name).mkdir()
            else:
                shutil.copy2(found.path, place / found.name)
        self.bring(directory / ".hg")

    def lead_to_copy(self, directory: Path) -> None:
        """Makes a directory that is reached through a symbolic link point to the copy of its target.

        A later `open` at or below it undoes that.
        """
        if directory != directory.resolve():
            self.open(directory)
            shutil.rmtree(self.place_of(directory))
            _link(self.place_of(directory.resolve()), self.place_of(directory), is_needed=True)

    def add_repository(self, repository: Path) -> None:
        """Lets Git describe the copy as it describes the original. Errors also: CalledProcessError.

        The copy shares the history, but has its own index, since even `git describe --dirty` writes that.
        """
        directories = _git(repository, "rev-parse", "--git-dir", "--git-common-dir").splitlines()
        own, common = (repository / os.fsdecode(line) for line in directories)
        place = self.place_of(repository)
        git = place / ".git"
        if git.exists():  # `.depalmaignore` sends it.
            return
        (git / "info").mkdir(parents=True)
        for name in _HISTORY:
            if (common / name).exists():
                _link(common / name, git / name, is_needed=True)
        for file in (common / "config", own / "HEAD", *own.glob("index"), *own.glob("sharedindex.*")):
            shutil.copyfile(file, git / file.name)
        for setting in (("core.worktree", str(place)), ("core.bare", "false"), ("core.fsmonitor", "false")):
            _git(repository, "config", "--file", str(git / "config"), *setting)

        # Neither the links nor the files that were left out may count as changes.
        links = [one for one in self._links if one.is_relative_to(repository) and self.place_of(one).is_symlink()]
        patterns = [re.sub(r"[*?[\\ ]", r"\\\g<0>", f"/{one.relative_to(repository).as_posix()}\n") for one in links]
        excluded = b"".join(file.read_bytes() for file in common.glob("info/exclude"))
        (git / "info/exclude").write_bytes(os.fsencode("".join(patterns)) + excluded)
        tracked = set(_git(repository, "ls-files", "-z").split(b"\0"))
        changed = set(_git(repository, "ls-files", "-z", "--modified").split(b"\0"))
        unchanged = b"\0".join(sorted(tracked - changed))
        _git(place, "update-index", "--assume-unchanged", "-z", "--stdin", stdin=unchanged)


@contextmanager
def clean_copy(packages: Iterable[Path], root: str) -> Iterator[CleanCopy]:
    """Yields a temporary copy of these package directories. `root` is the top of the project snapshot, if there is one.

    A PackageProblem from within gets the user's own paths, and names the files that the copy lacks.
    """
    directories = sorted(packages)
    with tempfile.TemporaryDirectory(prefix="depalma-build-") as temporary:
        top = Path(temporary).resolve() / "copy"
        copy = CleanCopy(top)
        for directory in directories:
            copy.add_package(directory, root)
        for repository in set(filter(None, map(repository_of, directories))):
            try:
                copy.add_repository(repository)
            except (FileNotFoundError, subprocess.CalledProcessError):
                # Git is missing, or refuses the repository. A backend that needs it will say so.
                shutil.rmtree(copy.place_of(repository) / ".git", ignore_errors=True)
        try:
            yield copy
        except PackageProblem as problem:
            message = str(problem).replace(str(top), "")
            tops = {Path(root) if root and one.is_relative_to(root) else one for one in directories}
            if "build" in message and (left_out := left_out_line(map(ProjectSnapshot, tops))):
                message += f"\nA build gets only the files of the snapshot, and these are {left_out}"
            raise PackageProblem(message) from None


def _link(original: Path, place: Path, *, is_needed: bool = False) -> None:
    """Makes `place` a symbolic link to `original`.

    Where Windows refuses that, only what is needed and small configuration files are copied.
    """
    try:
        place.symlink_to(original)
    except OSError:  # Windows lets few users make links.
        if os.name != "nt":
            raise
        if is_needed and original.is_dir():
            shutil.copytree(original, place)
        elif is_needed or original.suffix in (".toml", ".lock", ".md"):
            shutil.copyfile(original, place)


def _git(directory: Path, *words: str, stdin: bytes = b"") -> bytes:
    """Runs Git in a directory, and returns its output. Errors: CalledProcessError."""
    # In a hook of Git, these variables would lead from the copy to the user's own index.
    redirections = ("GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE")
    variables = {name: value for name, value in os.environ.items() if name not in redirections}
    argv = ["git", "--no-optional-locks", *words]
    return subprocess.run(argv, cwd=directory, env=variables, input=stdin, capture_output=True, check=True).stdout
