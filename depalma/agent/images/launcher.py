"""The program that enters an image and then becomes the task's program. Standard library only.

A task needs the image as its root, but agents have no root, and sandboxes disable the set-uid programs that Podman
needs. So the launcher mounts the image in a new user and mount namespace, and then executes the task's program in its
own place. No process stays between the monitor and the task, so leases, limits, signals and ports need no code for
images. Runtimes such as crun and bubblewrap were rejected because they have no wheels, and so would not reach hosts
together with Depalma (docs/adr/0057).

It is started as `start_launcher.py COMMAND...`, with a `Launch` in a variable. Nothing can be imported once the root
has changed, and each import delays every start.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import sys
import time
import warnings  # noqa: F401  # `os.execvpe` would import it too late.
from collections.abc import Sequence
from typing import NamedTuple, NoReturn

from depalma.agent.images.etc_files import EtcFiles, home_of
from depalma.agent.images.python_start import PROJECT_PATH
from depalma.agent.images.written_places import is_in_image, is_lasting_home, protect_root
from depalma.agent.monitor import namespaces, scratch_links
from depalma.agent.monitor.image_roots import (
    HINT_NOTE,
    HOME_NOTE,
    KEPT_NOTE,
    LAUNCH,
    OUTSIDE,
    OWN_DIRECTORY,
    PID_NOTE,
    PROJECT_NOTE,
    STARTED,
    STARTER,
    UNKEPT_NOTE,
    UPPER,
)
from depalma.agent.monitor.namespaces import READ, SHARED
from depalma.model.attempts.shell_variables import DEFINE_EXEC, EXEC

#: What Depalma mounts in an image: its programs (tools.py), the host's files that these need, and the GPU driver.
TOOLS, HOST, DRIVER = f"{OWN_DIRECTORY}/tools", f"{OWN_DIRECTORY}/host", f"{OWN_DIRECTORY}/driver"
#: In the directory of the changes: the job's command, by which processes that join find its process.
_COMMAND_NOTE = "command"
#: The exit codes of `docker run`.
CANNOT_ENTER, _CANNOT_START, _NOT_FOUND = 125, 126, 127
_OF_THE_HOST = ("/dev", "/sys")
_SHARED_MEMORY = "/dev/shm"
_JOIN_WITHIN_S, _JOIN_PAUSE_S = 10.0, 0.02
_PIECE_BYTES = 1 << 20


class Launch(NamedTuple):
    """How a process enters an image."""

    image: str  #: the directory with its files
    changes: str  #: the directory that takes what is written to the root
    shared: list[str]  #: directories of the host that appear under their own paths
    lent: dict[str, str]  #: read-only files and directories of the host, by their paths inside
    variables: dict[str, str]  #: those of the image
    passed_on: list[str]  #: the variables of the job; others describe the host, and are dropped
    user: str = ""  #: the image's user, whose home directory the task gets
    cwd: str = ""  #: a directory of the image, or else of the host; empty = the launcher's own
    requires_host_cwd: bool = False  #: even if the image has files there
    working_directory: str = "/"  #: the image's own choice
    entry_point: Sequence[str] = ()
    is_line: bool = False  #: the command is a shell line or a sent script, and no words for the entry point
    starts_in_image: bool = False  #: without a `cwd`, it starts in the `working_directory`
    is_command: bool = False  #: it is a job's command, and no worker or helper
    is_installer: bool = False  #: it may write anywhere
    has_files: bool = False  #: the job brings or keeps files in its scratch directory
    may_exit_to_resume: bool = False  #: an exit code other than 0 need not be a failure
    outside_directories: Sequence[tuple[str, str]] = ()  #: paths below `OUTSIDE`, and what they show of the host
    submit_directory: str = ""  #: that of a Slurm script
    submit_directory_id: str = ""
    has_gpus: bool = False
    joins: bool = False  #: it enters the namespaces of the running task that has the same `changes`
    project_directory: str = ""  #: where in the scratch directory the tasks of its project start
    prefers_bash: bool = False  #: the command's `bash` becomes `/bin/sh` if the image has none
    reads: Sequence[str] = ()  #: read-only paths of the host, which appear under their own names and their real ones
    is_sealed: bool = False  #: `cwd` is never the host's

    def command(self, *words: str) -> list[str]:
        """Returns the command line that runs a program inside. It needs `environment`."""
        return [sys.executable, "-I", "-S", f"{os.path.dirname(__file__)}/start_launcher.py", *words]

    def environment(self) -> dict[str, str]:
        """Returns the variable that carries this `Launch`.

        On a command line, anybody could read the image's variables.
        """
        return {LAUNCH: json.dumps(self, ensure_ascii=False)}


def _create(launch: Launch) -> list[str]:
    """Makes the image the root of this process, in a new namespace and with a writable overlay.

    The host's devices, GPU driver and shared directories are mounted inside. They are opened before the root changes,
    since their paths are out of reach afterwards. Returns the paths of the shared directories.
    """
    lent, shared = dict(launch.lent), list(launch.shared)
    lent |= {inside: path for path in launch.reads for inside in (path, os.path.realpath(path))}
    driver = None
    if launch.has_gpus:
        from depalma.agent.images.driver_files import HostDriver

        driver = HostDriver(DRIVER)
        lent |= driver.mounts()
    here, etc_files = os.getcwd(), EtcFiles()
    if here != "/" and not _is_within(here, shared):
        shared.append(here)  # The job runs in the directory from which it was submitted.
    if launch.requires_host_cwd and not os.path.isdir(launch.cwd):
        _fail(_CANNOT_START, f"the working directory {launch.cwd} cannot be entered: this host has no such directory")
    outside = _outside_directories(launch, shared)
    may_have_checkpoint = "DEPALMA_CHECKPOINT" in os.environ or not launch.is_command  # A worker serves many jobs.
    if scratch_links.HAS_LINKS in os.environ and may_have_checkpoint:
        lent[scratch_links.TOP] = scratch_links.TOP
        outside[scratch_links.WRITABLE_IN_IMAGE] = scratch_links.DIRECTORY
    _make_new(launch.changes)

    namespaces.unshare_mounts()
    paths = *_OF_THE_HOST, *shared, *lent.values(), *outside.values(), launch.cwd
    opened = {path: os.open(path, os.O_PATH) for path in paths if os.path.exists(path)}
    with namespaces.overlay_as_root(launch.image, launch.changes, UPPER, former_root=f"{OWN_DIRECTORY}/former"):
        # This comes first: afterwards, mount points would pass for files of the image.
        is_of_image = launch.is_sealed or launch.cwd == launch.working_directory or _has_entries(launch.cwd)
        if launch.requires_host_cwd or not is_of_image:
            shared.append(launch.cwd)
        if launch.cwd and launch.submit_directory in outside.values() and not _has_entries(launch.submit_directory):
            shared.append(launch.submit_directory)
        shared = sorted(opened.keys() & shared)
        etc_files.write(launch.user, driver.vendor_files() if driver else {})
        for path in opened.keys() & _OF_THE_HOST:
            namespaces.show(opened[path], os.path.realpath(path), SHARED)
        if os.path.isdir(_SHARED_MEMORY):
            namespaces.mount_memory(_SHARED_MEMORY)
        for path in shared:
            namespaces.show(opened[path], os.path.realpath(path), SHARED)
        os.makedirs(OUTSIDE, exist_ok=True)
        for inside, path in outside.items():
            if path in opened:
                namespaces.show(opened[path], inside, SHARED)
        for inside, path in sorted(lent.items()):
            if path in opened:
                namespaces.show(opened[path], inside, READ)
    os.makedirs("/tmp", exist_ok=True)
    if launch.starts_in_image or launch.cwd == launch.working_directory:
        os.makedirs(launch.working_directory, exist_ok=True)
    if driver:
        namespaces.drop_root_capabilities()  # The next step runs code of the image.
        driver.link_compatibility_libraries(f"{TOOLS}/python")
        driver.link_for_loader()
    return shared


def _outside_directories(launch: Launch, shared: list[str]) -> dict[str, str]:
    """Returns the host's directories to mount below `OUTSIDE`, by their paths inside the image.

    If this host does not share the submit directory, it may have an unrelated one at the same path. Directories below
    that are left out, unless the task sees them anyway.
    """
    wanted = dict(launch.outside_directories)
    if not (wanted and launch.submit_directory):
        return wanted
    from depalma.agent.monitor.same_directory import is_shared

    if is_shared(launch.submit_directory, launch.submit_directory_id.encode()):
        return wanted
    visible = [*shared, launch.cwd] if launch.cwd else shared
    return {
        inside: path
        for inside, path in wanted.items()
        if _is_within(path, visible) or not _is_within(path, [launch.submit_directory])
    }


def _has_entries(directory: str) -> bool:
    return os.path.isdir(directory) and bool(os.listdir(directory))


def _is_within(path: str, directories: list[str]) -> bool:
    return any(f"{path}/".startswith(f"{directory}/") for directory in directories)


def _note(launch: Launch, name: str, text: str) -> None:
    """Leaves a note for the monitor, or for the processes that join (image_roots.py)."""
    os.symlink(text, f"{launch.changes}/{name}")


def _make_new(changes: str) -> None:
    """Creates an empty directory for the overlay's changes.

    What an earlier process has left at that path is moved inside, to be deleted with the new changes.
    """
    new = f"{changes}.{os.urandom(8).hex()}"
    os.makedirs(new, 0o700)  # The parent of a new worker's scratch directory is not there yet.
    if os.path.lexists(changes):
        os.rename(changes, f"{new}/earlier")
    os.rename(new, changes)


def _join(launch: Launch) -> dict[str, str]:
    """Enters the root of a task, which may be just starting. Returns the variables for a process in it."""
    from depalma.agent.images.activation import activated

    link, deadline_s = f"{launch.changes}/{PID_NOTE}", time.monotonic() + _JOIN_WITHIN_S
    while not os.path.islink(link) and time.monotonic() < deadline_s:
        time.sleep(_JOIN_PAUSE_S)
    pid = int(os.readlink(link))
    namespaces.join_mounts(pid)
    if not launch.entry_point:
        return _variables(launch)
    return activated(_variables(launch), pid, f"{launch.changes}/{_COMMAND_NOTE}", deadline_s)


def _note_command(launch: Launch, command: list[str]) -> None:
    """Writes the words of the job's command as /proc has those of a process. A link could not hold them."""
    with open(f"{launch.changes}/{_COMMAND_NOTE}", "wb") as note:
        note.write(os.fsencode("".join(f"{word}\0" for word in command)))


def _protect(launch: Launch, variables: dict[str, str], shared: list[str]) -> None:
    """Makes the root read-only around the directory where the process starts, and tells the monitor what to keep."""
    here = os.getcwd()
    start = here if is_in_image(here) else ""
    unkept = protect_root(variables, start, keeps_start=launch.is_command)
    os.chdir(here)  # A new mount covers it.
    if not launch.is_command:
        return
    if (home := os.path.realpath(variables["HOME"] or "/")) == start or is_lasting_home(home, variables):
        _note(launch, HOME_NOTE, home)
    if not start:
        return
    _note(launch, KEPT_NOTE, start)
    if launch.project_directory:
        _note(launch, PROJECT_NOTE, launch.project_directory)
    below = (path for path in (*unkept, *map(os.path.realpath, shared)) if _is_within(path, [start.rstrip("/")]))
    for number, path in enumerate(below):
        _note(launch, f"{UNKEPT_NOTE}{number}", path)


def _check_start_in_image(launch: Launch, variables: dict[str, str], of_host: str) -> None:
    """Fails a command that starts away from its job's files if a relative path or an import could get an older one.

    `of_host` is where it would start without an image, which for a script may be its caller's directory.
    """
    directory, scratch = launch.working_directory, variables["DEPALMA_SCRATCH"]
    checkpoint = os.path.realpath(variables.get("DEPALMA_CHECKPOINT", os.devnull))
    remedy = "to start among them, give the whole command with --entrypoint ''"
    of_project = variables.get(PROJECT_PATH, scratch).split(":")
    for of_job in filter(os.path.isdir, dict.fromkeys((of_host, *of_project))):
        if path := _first_namesake(of_job, ".", checkpoint):
            _fail(
                _CANNOT_START,
                f"the task would start in the image's {directory}, which has another {path} than the job's files; "
                f"{remedy}, or choose the image's with --cwd {directory}",
            )
    if not launch.may_exit_to_resume:
        hint = f"the task has started in the image's {directory}, and the job's files are in $DEPALMA_SCRATCH; {remedy}"
        _note(launch, HINT_NOTE, hint)


def _with_entry_point(launch: Launch, command: list[str], variables: dict[str, str]) -> list[str]:
    """Returns what `docker run` would start for a command."""
    _note_command(launch, command)
    if launch.is_line:
        _write_starter(command, variables["DEPALMA_SCRATCH"])
    return [*launch.entry_point, *([STARTER] if launch.is_line else command)]


def _enter_directory(directory: str) -> None:
    try:
        os.chdir(directory)
    except OSError as error:
        _fail(_CANNOT_START, f"the working directory {directory} cannot be entered: {error.strerror}")


def _variables(launch: Launch) -> dict[str, str]:
    """Returns the task's variables: the image's, then the job's and Depalma's. Those of the host are dropped."""
    variables = {"HOME": home_of(launch.user), **launch.variables}
    for name, value in os.environ.items():
        if name in launch.passed_on or name.startswith("DEPALMA_"):
            variables[name] = value
    return variables


def _fail(code: int, reason: str) -> NoReturn:
    os.write(2, os.fsencode(f"depalma: {reason}\n"))
    os._exit(code)


def main(command: list[str]) -> NoReturn:
    """Becomes the command, or exits with the reason why it cannot."""
    launch = Launch(*json.loads(os.environ.pop(LAUNCH)))
    cwd = launch.cwd or (launch.working_directory if launch.starts_in_image else os.getcwd())
    try:
        if launch.joins:
            variables = _join(launch)
            _enter_directory(cwd)
        else:
            of_host = os.getcwd()
            shared = _create(launch)
            variables = _variables(launch)
            if launch.prefers_bash and not any(os.path.isfile(f"{at}/bash") for at in os.get_exec_path(variables)):
                command[0] = "/bin/sh"
            _enter_directory(cwd)
            if not launch.is_installer:
                _protect(launch, variables, shared)
            if launch.starts_in_image and launch.has_files and is_in_image("."):
                _check_start_in_image(launch, variables, of_host)
            if launch.entry_point:
                command = _with_entry_point(launch, command, variables)
            _note(launch, PID_NOTE, str(os.getpid()))
        if "PWD" not in launch.passed_on:
            variables["PWD"] = os.getcwd()
        namespaces.drop_root_capabilities()
    except OSError as error:
        _fail(CANNOT_ENTER, f"the image cannot be entered: {error.filename}: {error.strerror}")
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and the program would inherit that.
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, variables)
    except (FileNotFoundError, ValueError):
        _fail(_NOT_FOUND, f"{command[0]}: command not found in the image")
    except OSError as error:
        _fail(_CANNOT_START, f"{command[0]}: {error.strerror}")


def _first_namesake(of_job: str, of_image: str, checkpoint: str) -> str:
    """Returns a relative path under which both directories have a file, with different contents. Errors: OSError.

    It is empty if there is none. The search enters only the directories that both have, and leaves out the real path
    `checkpoint`, which the task writes.

    Labs build images from their own repositories, and go on editing. A task that starts in the image would then run the
    old `train.py`, and succeed.
    """
    paths = sorted(set(os.listdir(of_job)) - {".depalma"})
    for path in paths:  # The list grows meanwhile.
        ours, theirs = f"{of_job}/{path}", f"{of_image}/{path}"
        if os.path.isdir(theirs) and os.path.isdir(ours):
            may_loop = os.path.islink(ours) and os.path.islink(theirs)
            if not may_loop and os.path.realpath(ours) != checkpoint:
                paths += (f"{path}/{name}" for name in sorted(os.listdir(ours)))
        elif os.path.isfile(theirs) and os.path.isfile(ours) and not _are_equal(ours, theirs):
            return path
    return ""


def _are_equal(first: str, second: str) -> bool:
    """Is like `filecmp.cmp`, whose import would delay every start."""
    if os.path.getsize(first) != os.path.getsize(second):
        return False
    with open(first, "rb") as one, open(second, "rb") as other:
        return all(piece == other.read(_PIECE_BYTES) for piece in iter(lambda: one.read(_PIECE_BYTES), b""))


def _write_starter(command: list[str], scratch: str) -> None:
    """Writes the script for an image's entry point, which leaves a mark and executes a command. Errors: OSError.

    No rule can tell whether an entry point runs its arguments, so the monitor looks for the mark.

    It runs in the launcher, inside the image.

    Their words are Depalma's own, and `exec $@`, `eval "$@"` or `bash -c` would each tear them apart in another way. So
    the entry point gets one plain word: the path of a script that starts them.
    """
    lines = [
        "#!/bin/sh",
        f"echo $$ >{STARTED}",
        f"export DEPALMA_SCRATCH={shlex.quote(scratch)}",  # A sent script lies there, and `env -i` would clear it.
        DEFINE_EXEC,
        f'{EXEC} {shlex.join(command)} "$@"\n',
    ]
    with open(STARTER, "wb") as starter:
        starter.write(os.fsencode("\n".join(lines)))
    os.chmod(STARTER, 0o755)
