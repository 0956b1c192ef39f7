"""The directories in which tasks work: the agent's own for jobs of the shared token, and one for each user.

```
people/NAME/work/     like the agent's directory: spool/ scratch/ trash/ output/ staged/ blobs/; and tmp/
people/NAME/given/    read-only for the user: blobs/ (hard links of those of their jobs), large arguments
people/NAME/jobs/     hidden from the user: an empty file for each of their jobs here (`keep_left_output`)
people/NAME/fresh/    what their sandbox shows as /tmp, /var/tmp and the like
people/NAME/home/     HOME of their tasks; it stays
```

Their tasks may put a link anywhere in `work/`, to make the agent read or remove what they cannot. So the agent reaches
its directories by descriptors from before the first task, follows no link in them, and moves out what it wants to read.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import re
import stat
from collections.abc import Callable, Container, Iterable
from pathlib import Path

from depalma.agent.core.events import LocalAttempt
from depalma.agent.directory.agent_directory import move, opened_directory, read_slice, remove_recursively
from depalma.agent.monitor.spool_labels import LABEL_BYTES, LABEL_ENDING
from depalma.agent.monitor.stray_files import scratch_in
from depalma.agent.scratch.staging import name_of
from depalma.model import AttemptRef
from depalma.model.jobs import has_staged_files

log = logging.getLogger(__name__)

_NAME = re.compile(r"\w[\w.-]*", re.ASCII)
_PARTS = ("spool", "scratch", "trash", "output", "staged", "tmp", "blobs", "blobs/out")
_numbers = itertools.count()
_FILE = re.compile(r"[0-9]+\.[0-9]+\.(out|err|order)")
#: A task can make a file of any length that has only zeros, so no more than this is searched for their beginning.
_MOST_ZEROS = 4 * 1024 * 1024


class TaskDirectory:
    """The agent's own directory: nothing has to be moved in or out."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.path = str(root)  #: as tasks see it
        self.spool = root / "spool"  #: as the agent reaches it
        self.scratch = f"{root}/scratch"  #: likewise
        self.given = root / "blobs" / "out"  #: for files that the agent writes and tasks read

    def blob(self, digest: str) -> str:
        """Returns where tasks read a fetched blob. Errors: OSError."""
        return f"{self.path}/blobs/cache/{digest}"

    def hand_over(self, attempt: LocalAttempt) -> None:
        """Makes the input files, code and data of an attempt available to its tasks. Errors: OSError.

        This does nothing here, since tasks outside of sandboxes read the agent's own files. `UserDirectory` overrides
        it.
        """

    def collect(self, ref: AttemptRef, result_digest: str, *, wrote: bool, left_files: bool = False) -> None:
        """Moves the result, output and output files of an ended attempt to their places in the agent's directory.

        This does nothing here, since tasks outside of sandboxes write there directly. `UserDirectory` overrides it.
        """

    def keep_scratch(self, slot: str, ref: AttemptRef) -> None:
        """Moves the scratch directory of a dead worker to where that of an ended attempt belongs."""
        with contextlib.suppress(OSError), opened_directory(f"{self.scratch}/{slot}") as parent:
            self._keep_directory(scratch_in(parent), f"{self._root}/staged/{name_of(ref)}.done")

    def _keep_directory(self, source: str, target: str) -> None:
        move(source, target)

    def collect_slot(self, slot: str) -> None:
        """Moves the spools and the scratch directory of a dead worker to their places in the agent's directory.

        This does nothing here, since workers outside of sandboxes write there directly. `UserDirectory` overrides it.
        """


class UserDirectory(TaskDirectory):
    """The directory of one user. Errors: OSError."""

    def __init__(self, root: Path, user: str) -> None:
        super().__init__(root)
        self._own = root / "people" / user
        self.path, self.given = f"{self._own}/work", self._own / "given"
        for name in ("", "home", "jobs", "given", "given/blobs", "work"):
            (self._own / name).mkdir(mode=0o700, parents=True, exist_ok=True)
        self._blobs = set(os.listdir(self.given / "blobs"))
        self._jobs = set(map(int, os.listdir(self._own / "jobs")))
        with contextlib.ExitStack() as opened:
            # Name by name: commands that were taken over from another agent may have put links there.
            self._parts = {"": self.path}
            for part in _PARTS:
                above, _, name = part.rpartition("/")
                with contextlib.suppress(FileExistsError):
                    os.mkdir(f"{self._parts[above]}/{name}", 0o700)
                self._parts[part] = opened.enter_context(opened_directory(f"{self._parts[above]}/{name}"))
            with contextlib.suppress(FileExistsError):
                os.symlink(self.given / "blobs", f"{self._parts['blobs']}/cache")
            self._opened = opened.pop_all()
        self.spool, self.scratch = Path(self._parts["spool"]), self._parts["scratch"]

    def blob(self, digest: str) -> str:
        """Hard-links a cached blob into the user's directory, since her sandbox hides the cache. Returns its path."""
        if digest not in self._blobs:
            with contextlib.suppress(FileExistsError):
                os.link(f"{self._root}/blobs/cache/{digest}", f"{self.given}/blobs/{digest}")
            self._blobs.add(digest)
        return super().blob(digest)

    def hand_over(self, attempt: LocalAttempt) -> None:
        """Moves or links an attempt's inputs, code and data into the user's directory. Errors: OSError.

        The job is also noted in `jobs/`, so that its output can be saved if the sandbox is killed.
        """
        if attempt.job.id not in self._jobs:
            os.close(os.open(f"{self._own}/jobs/{attempt.job.id}", os.O_CREAT, 0o600))
            self._jobs.add(attempt.job.id)
        for digest in (*attempt.argument.user_code, *attempt.argument.attached):
            self.blob(digest)
        if has_staged_files(attempt.job.spec):
            name = name_of(attempt.ref)
            with contextlib.suppress(FileNotFoundError):  # it was handed over before, and taken back from its slot
                os.rename(f"{self._root}/staged/{name}", f"{self._parts['staged']}/{name}")

    def collect(self, ref: AttemptRef, result_digest: str, *, wrote: bool, left_files: bool = False) -> None:
        """Moves an ended attempt's result, scratch files and output from the user's directory to the agent's."""
        if result_digest:
            self._take("blobs/out", result_digest, stat.S_ISREG)
        if left_files:
            self._take("staged", f"{name_of(ref)}.done", stat.S_ISDIR)
        if wrote:
            job, task, attempt = ref
            with contextlib.suppress(OSError), opened_directory(f"{self._parts['output']}/{job}") as directory:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(f"{self._root}/output/{job}", 0o700)
                for name in (f"{task}.{attempt}.out", f"{task}.{attempt}.err", f"{task}.{attempt}.order"):
                    self._move_out(f"{directory}/{name}", f"{self._root}/output/{job}/{name}", stat.S_ISREG)

    def collect_slot(self, slot: str) -> None:
        """Moves a dead worker's spool files and scratch directory from the user's directory to the agent's."""
        self._take("spool", f"{slot}.out", stat.S_ISREG)
        self._take("spool", f"{slot}.err", stat.S_ISREG)
        self._take("spool", f"{slot}.order", stat.S_ISREG)
        self._take("scratch", slot, stat.S_ISDIR)

    def _keep_directory(self, source: str, target: str) -> None:
        self._move_out(source, target, stat.S_ISDIR)

    def _take(self, part: str, name: str, is_wanted: Callable[[int], bool]) -> None:
        self._move_out(f"{self._parts[part]}/{name}", f"{self._root}/{part}/{name}", is_wanted)

    def _move_out(self, source: str, target: str, is_wanted: Callable[[int], bool]) -> None:
        """Moves a file or directory out of the tasks' reach to `target`, or to the trash if it has the wrong type.

        The type is checked at an intermediate path, where no task can swap the file for a link after the check.
        """
        between = f"{self._own}/taken"
        try:
            move(source, between)
            if is_wanted(os.lstat(between).st_mode):
                os.rename(between, target)
                return
        except FileNotFoundError:
            return
        except OSError as error:
            log.warning("%s cannot be kept: %s", target, error.strerror)
        self._discard(between)

    def _discard(self, path: str) -> None:
        with contextlib.suppress(OSError):
            move(path, f"{self._root}/trash/user.{next(_numbers)}")

    def sweep(self, live: set[AttemptRef]) -> None:
        """Moves to the agent's trash the files that no `live` attempt needs, and the links to evicted blobs."""
        for ended in self._jobs - {job for job, _, _ in live}:
            self._jobs.remove(ended)
            with contextlib.suppress(OSError):
                os.unlink(f"{self._own}/jobs/{ended}")
        jobs, names = {str(job) for job, _, _ in live}, set(map(name_of, live))
        for part, needed in (("trash", set()), ("output", jobs), ("staged", names)):
            with contextlib.suppress(OSError):
                for name in os.listdir(self._parts[part]):
                    if name.removesuffix(".done") not in needed:
                        self._discard(f"{self._parts[part]}/{name}")
        if self._blobs:
            with contextlib.suppress(OSError):
                for digest in self._blobs - set(os.listdir(self._root / "blobs" / "cache")):
                    self._blobs.remove(digest)
                    self._discard(f"{self.given}/blobs/{digest}")

    def remove(self) -> bool:
        """Moves the user's directories to the trash, except the home. Returns whether that worked."""
        self._discard(self.path)
        if os.path.lexists(self.path):
            return False
        self._discard(str(self.given))
        self._discard(f"{self._own}/jobs")
        self._discard(f"{self._own}/fresh")
        self._opened.close()
        return True


class TaskDirectories:
    """The directories of all users who have tasks here. `users_only`: nothing may run under the agent's account."""

    def __init__(self, root: Path, *, users_only: bool = False, at_work: Container[str] = ()) -> None:
        self._users_only = users_only
        self._root = root
        self._shared = TaskDirectory(root)
        self._of_users: dict[str, UserDirectory] = {}
        for own in root.glob("people/*"):
            if own.name in at_work:  # commands of an earlier agent still run there
                try:
                    self.prepare(own.name)
                except OSError as error:
                    log.warning("the output of the running tasks of %s cannot be reached: %s", own.name, error)
                continue
            keep_left_output(own, root / "output")
            for part in ("work", "given", "jobs", "fresh"):
                remove_recursively(own / part)

    def keep_left_output(self) -> None:
        """Keeps what has been printed in the sandboxes, all of which are dead or about to be."""
        for user in self._of_users:
            keep_left_output(self._root / "people" / user, self._root / "output")

    def of(self, user: str) -> TaskDirectory:
        """Returns the directory that a user has; without one, that of the agent."""
        return self._of_users.get(user, self._shared)

    def prepare(self, user: str) -> TaskDirectory:
        """Returns the directory for a new process of a user, made if need be. Errors: OSError, if none may start."""
        if not user:
            if self._users_only:
                raise PermissionError("this host runs tasks under their owners' accounts: submit with a personal token")
            return self._shared
        if user not in self._of_users:
            if not _NAME.fullmatch(user):
                raise OSError(f"{user!r} is not the name of a user")
            self._of_users[user] = UserDirectory(self._root, user)
        return self._of_users[user]

    def sweep(self, attempts: Iterable[LocalAttempt], has_sandbox: Callable[[str], bool]) -> None:
        """Clears away what these attempts do not need, and the directories of users who have nothing here any more."""
        if not self._of_users:
            return
        live: dict[str, set[AttemptRef]] = {}
        for attempt in attempts:
            live.setdefault(attempt.job.template.proven_user, set()).add(attempt.ref)
        for user, directory in list(self._of_users.items()):
            if user in live or has_sandbox(user):
                directory.sweep(live.get(user, set()))
            elif directory.remove():
                del self._of_users[user]


def keep_left_output(own: Path, output: Path) -> None:
    """Moves output from the directory of a user to the agent's directory `output`, as far as it can.

    It is what tasks had printed when their sandbox was killed, with the monitor that would have put it in its place.
    Tasks can forge every name in `work/`. So a file is taken only for a job that the agent has noted in `jobs/`.
    """
    try:
        jobs = set(os.listdir(own / "jobs"))
    except OSError:
        return
    # Spools first: a monitor that still lives moves files from there to output/.
    with contextlib.suppress(OSError), opened_directory(f"{own}/work/spool") as spool:
        for label in Path(spool).glob(f"*{LABEL_ENDING}"):
            job, _, attempt = _text_of(label).partition("/")
            for ending in (".out", ".err", ".order") if job in jobs else ():
                _keep(label.with_suffix(ending), own / "taken", output / job, attempt + ending, was_running=True)
    with contextlib.suppress(OSError), opened_directory(f"{own}/work/output") as ended:
        for job in jobs:
            with contextlib.suppress(OSError), opened_directory(f"{ended}/{job}") as directory:
                for name in os.listdir(directory):
                    _keep(Path(directory, name), own / "taken", output / job, name)


def _text_of(label: Path) -> str:
    try:
        return read_slice(label, 0, LABEL_BYTES)[0].decode(errors="replace").strip()
    except OSError:
        return ""


def _keep(source: Path, between: Path, directory: Path, name: str, *, was_running: bool = False) -> None:
    """Moves one output file out of a task's reach into `directory`, if it is a regular file with a valid name.

    It is checked at the path `between`, where no task can swap it for a link after the check.
    """
    with contextlib.suppress(OSError):
        move(str(source), str(between))
        found = between.lstat()
        if stat.S_ISDIR(found.st_mode):
            remove_recursively(between)
        elif stat.S_ISREG(found.st_mode) and found.st_size and _FILE.fullmatch(name):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            between.rename(directory / name)
            if was_running and not name.endswith(".order"):
                _trim_zeros(directory / name)
    with contextlib.suppress(OSError):
        between.unlink()


def _trim_zeros(path: Path) -> None:
    """Removes the zeros that stand for bytes which had not reached the disk when the power failed. Errors: OSError."""
    end, size_bytes = read_slice(path, -_MOST_ZEROS, _MOST_ZEROS)
    zeros = len(end) - len(end.rstrip(b"\0"))
    if zeros:
        os.truncate(path, size_bytes - zeros)
