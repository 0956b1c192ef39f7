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
import re
import signal
import sys
import time
import warnings  # noqa: F401  # `os.execvpe` would import it too late.
from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple, NoReturn

from depalma.agent.images import entry_point
from depalma.agent.images.application_files import MAY_SWALLOW, ApplicationFiles, is_script_path, left_behind, listed
from depalma.agent.images.chosen_python import chosen_python_warning
from depalma.agent.images.etc_files import EtcFiles, home_of
from depalma.agent.images.rival_modules import rival_warning, search_path_of
from depalma.agent.images.shell_code import absolute_cd_targets, possible_paths, read_script
from depalma.agent.monitor import namespaces, scratch_links
from depalma.agent.monitor.image_roots import (
    ENTERED_NOTE,
    HOME_NOTE,
    KEPT_NOTE,
    LAUNCH,
    LINKED_NOTE,
    MAX_ENTRIES,
    MOUNT_POINT_TIME,
    OUTSIDE,
    OWN_DIRECTORY,
    PID_NOTE,
    PROJECT_NOTE,
    ROOT_SUFFIX,
    UPPER,
    WORKDIR_NOTE,
)
from depalma.agent.monitor.namespaces import READ, SHARED
from depalma.model.shell_variables import FEW_PROCESSES, MOST_OF_FEW, is_dropped_by_dash

#: What Depalma mounts in an image: its programs (tools.py), the host's files that these need, and the GPU driver.
TOOLS, HOST, DRIVER = f"{OWN_DIRECTORY}/tools", f"{OWN_DIRECTORY}/host", f"{OWN_DIRECTORY}/driver"
#: Where the image's working directory is, if a directory of the host covers its own path.
_UNCOVERED = f"{OWN_DIRECTORY}/application"
#: ctl/slurm/on_host/job.sh copies this file into the job's log.
_WARNINGS = f"{OWN_DIRECTORY}/warnings"
#: In the directory of the changes: the job's command, by which processes that join find its process.
_COMMAND_NOTE = "command"
#: The end of the shell line that starts a sent script. Importing `SCRIPT_START` would delay every start.
_STARTS_SCRIPT = '/.depalma/start"'
#: Every job of a Slurm script has this variable. It gets others only from ctl/slurm/prologue.py.
_SIGN_OF_SLURM = "SLURM_TASKS_PER_NODE"
_OF_SLURM_PROLOGUE = r"\b(SLURMD?_\w+|USER|LOGNAME)\b(?!=(?!=))"
#: A note is the target of a link, which some file systems limit to 1,023 bytes.
_MOST_NOTE_BYTES = 1000
#: The exit codes of `docker run`.
CANNOT_ENTER, _CANNOT_START, _NOT_FOUND = 125, 126, 127
_OF_THE_HOST = ("/dev", "/sys")
_SHARED_MEMORY = "/dev/shm"
_JOIN_WITHIN_S, _JOIN_PAUSE_S = 10.0, 0.02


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
    prefers_host_cwd: bool = False  #: even if the image has files there
    requires_host_cwd: bool = False  #: the image's does not stand in for it
    working_directory: str = "/"  #: the image's own choice, from which its relative paths start
    entry_point: Sequence[str] = ()
    has_own_entry_point: bool = False  #: the job has chosen it, so its files are the job's, if the job has them
    has_image_command: bool = False  #: the command is the image's, and not the job's
    starts_in_image: bool = False  #: without a `cwd`, it starts in the `working_directory`
    is_command: bool = False  #: it is a job's command, and no worker or helper
    has_files: bool = False  #: the job brings or keeps files in its scratch directory
    outputs: Sequence[str] = ()  #: those that the job declares
    outside_directories: Sequence[tuple[str, str]] = ()  #: paths below `OUTSIDE`, and what they show of the host
    submit_directory: str = ""  #: that of a Slurm script
    submit_directory_id: str = ""
    has_gpus: bool = False
    joins: bool = False  #: it enters the namespaces of the running task that has the same `changes`
    project_snapshot: str = ""  #: the directory with the host's copy of it
    project_directory: str = ""  #: where in the snapshot its tasks start
    chosen_python: str = ""  #: that of `--python`, if the job has chosen one
    prefers_bash: bool = False  #: the command's `bash` becomes `/bin/sh` if the image has none

    def command(self, *words: str) -> list[str]:
        """Returns the command line that runs a program inside. It needs `environment`."""
        return [sys.executable, "-I", "-S", f"{os.path.dirname(__file__)}/start_launcher.py", *words]

    def environment(self) -> dict[str, str]:
        """Returns the variable that carries this `Launch`.

        On a command line, anybody could read the image's variables.
        """
        return {LAUNCH: json.dumps(self, ensure_ascii=False)}


class _Code(NamedTuple):
    """The shell code of an entry point; empty if there is no entry point."""

    text: str  #: its words, together with the scripts that they name
    directories: list[str]  #: where those scripts lie


def _create(launch: Launch) -> None:
    """Makes the image the root of this process, in a new namespace and with a writable overlay.

    The host's devices, GPU driver and shared directories are mounted inside. They are opened before the root changes,
    since their paths are out of reach afterwards.
    """
    lent, shared = dict(launch.lent), list(launch.shared)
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
        if launch.prefers_host_cwd or not _has_entries(launch.cwd):
            shared.append(launch.cwd)
        if launch.cwd and launch.submit_directory in outside.values() and not _has_entries(launch.submit_directory):
            shared.append(launch.submit_directory)
        if launch.prefers_host_cwd and launch.cwd not in opened and os.path.isdir(launch.cwd):
            _warn(f"this host has no directory {launch.cwd}, so the task starts in the image's")
        shared = sorted(opened.keys() & shared)
        if _is_within(launch.working_directory, shared) and os.path.isdir(launch.working_directory):
            namespaces.show(os.open(launch.working_directory, os.O_PATH), _UNCOVERED, SHARED)
        etc_files.write(launch.user, driver.vendor_files() if driver else {})
        if launch.is_command or launch.cwd:
            _warn_of_covered_directories(launch, shared, start=launch.cwd or here)
        for path in opened.keys() & _OF_THE_HOST:
            namespaces.show(opened[path], os.path.realpath(path), SHARED)
        if os.path.isdir(_SHARED_MEMORY):
            namespaces.mount_memory(_SHARED_MEMORY)
        for path in shared:
            _mount(opened[path], os.path.realpath(path), SHARED)
        os.makedirs(OUTSIDE, exist_ok=True)
        for inside, path in outside.items():
            if path in opened:
                namespaces.show(opened[path], inside, SHARED)
        for inside, path in sorted(lent.items()):
            if path in opened:
                _mount(opened[path], inside, READ)
    os.makedirs("/tmp", exist_ok=True)
    if launch.starts_in_image:
        os.makedirs(launch.working_directory, exist_ok=True)
    if driver:
        namespaces.drop_root_capabilities()  # The next step runs code of the image.
        driver.link_compatibility_libraries(f"{TOOLS}/python")
        driver.link_for_loader()


def _warn_of_covered_directories(launch: Launch, shared: list[str], start: str) -> None:
    """Warns if one of the host's `shared` directories is about to hide something that the task expects of the image."""
    of_image, of_task = {"HOME": home_of(launch.user), **launch.variables}, _variables(launch)
    paths = [
        (name, path)
        for name, value in of_image.items()
        for path in set(value.split(":")).intersection(of_task[name].split(":"))
        # The host's files count even in a `HOME` that the image lacks, as Python's `.local` does.
        if _is_within(path, shared) and (name == "HOME" or os.path.isfile(path) or _has_entries(path))
    ]
    for directory in shared:
        problem = f"the host's {directory} covers the image's"
        if names := sorted({name for name, path in paths if _is_within(path, [directory])}):
            _warn(
                f"{problem}, to which its {', '.join(names)} would lead, so the task may get other programs and files"
            )
        elif directory == start != launch.working_directory and _has_entries(directory):
            _warn(f"{problem}, so the task does not find the image's files there")
        elif directory == launch.cwd and not launch.prefers_host_cwd and _is_empty(directory):
            _warn(f"the image's {directory} is empty, so the task starts in the host's")


def _warn_of_links_to_host() -> None:
    """Names the links in a working directory of the host that lead to a directory of the image, or to nothing there."""
    if _is_in_image(".") or not os.access(".", os.R_OK):
        return
    with os.scandir() as entries:
        links = sorted(entry.name for entry in islice(entries, MAX_ENTRIES) if entry.is_symlink())
    if lost := list(filter(_leads_into_image, links)):
        _warn(
            f"these links do not lead to the host's files in an image: {listed(lost)}; the task sees only its own "
            "directory, its data sets and the cluster's shared_folders"
        )


def _leads_into_image(link: str) -> bool:
    target = os.path.realpath(link)
    while not os.path.exists(target):
        target = os.path.dirname(target)
    own_devices = [os.stat(path).st_dev for path in ("/", _SHARED_MEMORY) if os.path.isdir(path)]
    return os.path.isdir(target) and os.stat(target).st_dev in own_devices


def _mount(source: int, path: str, access: str) -> None:
    """Mounts a host path where a task may write beside it.

    A new mount point gets a fixed time, so that it is not taken for a result of the task.
    """
    if os.path.isdir(source) and not os.path.exists(path):
        os.makedirs(path)
        os.utime(path, (MOUNT_POINT_TIME, MOUNT_POINT_TIME))
    namespaces.show(source, path, access)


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


def _is_empty(directory: str) -> bool:
    return os.path.isdir(directory) and not os.listdir(directory)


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


def _with_entry_point(launch: Launch, command: list[str], variables: dict[str, str]) -> list[str]:
    """Returns what `docker run` would start for a command."""
    first = list(launch.entry_point)
    if launch.has_image_command:
        return _with_application_files(launch, [*first, *command], [], variables)
    if not first:
        _warn_of_other_start(launch)
        return command
    if entry_point.ignores_arguments(first):
        problem = "the image's entry point ignores the job's command; leave the entry point out with --entrypoint ''"
        if entry_point.is_shell_line(command):
            _fail(_CANNOT_START, problem)
        _warn(problem)
    if entry_point.is_bare_interpreter(first) and entry_point.is_shell_line(command):
        _fail(
            _CANNOT_START,
            f"the entry point {first[0]} cannot start a shell line or a script that is sent with the job; leave it "
            "out with --entrypoint '' (--python chooses a script's Python), or send the script with --input and name "
            "it after --",
        )
    if launch.has_own_entry_point and os.path.exists(first[0]) and not _is_in_image(os.path.dirname(first[0]) or "."):
        _warn_of_other_start(launch)
    else:
        first = _with_application_files(launch, first, command, variables)
    arguments = entry_point.arguments_for(first, command)
    if entry_point.drops_words(first, arguments):
        _warn("the entry point's shell runs the command's first word as its text, which ignores the words after it")
    return [*first, *arguments]


def _with_application_files(
    launch: Launch, words: list[str], job_command: list[str], variables: dict[str, str]
) -> list[str]:
    """Returns the image's command words, adapted to a task that starts outside the image's working directory.

    It makes paths of programs absolute, and links the application's files here or extends PYTHONPATH.
    """
    directory = _application_directory(launch)
    here, scratch = os.getcwd(), os.path.realpath(launch.changes.removesuffix(ROOT_SUFFIX))
    if here == directory:  # crun too starts `./start.sh` by an absolute path, which the script finds in $0.
        if job_command and is_script_path(job_command[0]):
            for script in ApplicationFiles(directory, os.get_exec_path(variables), words, job_command).in_doubt:
                _warn(MAY_SWALLOW.format(script))
        return [os.path.join(here, words[0]), *words[1:]] if "/" in words[0] else words
    files = ApplicationFiles(directory, os.get_exec_path(variables), words, job_command)
    if files.may_be_written and not os.path.islink(f"{launch.changes}/{KEPT_NOTE}"):
        _note(launch, KEPT_NOTE, os.path.realpath(launch.working_directory))
    if files.named and directory != _UNCOVERED and _is_within(here, [scratch]):  # No user's directory gets links.
        _note(launch, LINKED_NOTE, os.path.relpath(here, scratch))
        files.link_here(launch.outputs)
    elif files.has_modules:
        variables["PYTHONPATH"] = f"{variables.get('PYTHONPATH', '')}:{directory}".lstrip(":")
    for warning in files.warnings([*launch.shared, here], variables):
        _warn(warning)
    return files.words


def _warn_of_other_start(launch: Launch) -> None:
    """Warns a command that starts outside the image's working directory, and names the files that are there.

    Any program may expect those files, whatever the words of its command are.
    """
    is_elsewhere = launch.is_command and not _is_in_image(".")
    if is_elsewhere and (names := left_behind(_application_directory(launch), [*launch.shared, os.getcwd()])):
        directory = launch.working_directory
        _warn(f"the task starts outside of the image's {directory}, so relative paths do not lead to its {names}")


def _warn_of_rival_modules(launch: Launch, command: list[str], variables: dict[str, str], code: _Code) -> None:
    """Warns a command if the image has modules of the same names as its project."""
    scratch = launch.changes.removesuffix(ROOT_SUFFIX)
    of_entry_point = _application_directory(launch) if launch.entry_point else ""
    # Such a script often lies in `docker/` or `bin/`.
    homes = [*code.directories, *map(os.path.dirname, code.directories)]
    for python_path in dict.fromkeys(possible_paths(code.text, "PYTHONPATH", variables, homes)):
        possible = variables | {"PYTHONPATH": python_path}
        search_path = search_path_of(command[0] if command else "", possible, of_entry_point)
        if warning := rival_warning(launch.project_snapshot, [scratch], search_path):
            _warn(warning)
            return


def _warn_of_other_python(launch: Launch, variables: dict[str, str]) -> None:
    """Warns a command that may not run the Python of `--python`."""
    if not launch.chosen_python:
        return
    paths = os.get_exec_path(launch.variables), os.get_exec_path(variables)
    if warning := chosen_python_warning(launch.chosen_python, *paths):
        _warn(warning)


def _warn_of_slurm_variables(code: str, variables: dict[str, str]) -> None:
    """Warns if the code of a Slurm job's entry point reads a variable that only the script's prologue sets."""
    if missing := sorted(set(re.findall(_OF_SLURM_PROLOGUE, code)) - variables.keys()):
        _warn(
            f"the entry point does not get {listed(missing)}, since it runs once on each host, before the job begins; "
            "read such variables in the job's script instead"
        )


def _code_of_entry_point(launch: Launch, variables: dict[str, str]) -> _Code:
    places = [_application_directory(launch), *os.get_exec_path(variables)]
    paths = dict.fromkeys(os.path.join(place, word) for word in launch.entry_point for place in places)
    scripts = {code: os.path.dirname(path) for path in paths if (code := read_script(path))}
    return _Code("\n".join([*launch.entry_point, *scripts]), list(scripts.values()))


def _warn_of_dropped_variables(command: list[str], variables: dict[str, str]) -> None:
    """Warns a command that dash or BusyBox will start, if there are variables that these may not pass on."""
    names = sorted(filter(is_dropped_by_dash, variables)) if command[:2] == ["/bin/sh", "-c"] else []
    if not names or os.path.basename(os.path.realpath("/bin/sh")) not in ("dash", "busybox"):
        return
    problem = f"may drop variables with names such as {names[0]}; to keep them,"
    if not "".join(command[2:3]).endswith(_STARTS_SCRIPT):
        remedy = "send a script for Bash or Python, or start the program without a shell"
        _warn(f"the image's /bin/sh runs this line, and {problem} {remedy}")
    elif FEW_PROCESSES in variables:
        _warn(f"the image's /bin/sh starts this script, and {problem} allow more than {MOST_OF_FEW} processes")


def _application_directory(launch: Launch) -> str:
    """Returns the path of the image's working directory, which is another one if a host directory covers it."""
    return _UNCOVERED if os.path.isdir(_UNCOVERED) else os.path.realpath(launch.working_directory)


def _is_in_image(directory: str) -> bool:
    return os.stat(directory).st_dev == os.stat("/").st_dev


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


def _warn(text: str) -> None:
    """Writes a warning to stderr, and a copy for a Slurm script, which opens its log only later.

    The image must be the root already.
    """
    line = os.fsencode(f"depalma: {text}\n")
    os.write(2, line)
    with open(_WARNINGS, "ab") as copy:
        copy.write(line)


def _fail(code: int, reason: str) -> NoReturn:
    os.write(2, os.fsencode(f"depalma: {reason}\n"))
    os._exit(code)


def main(command: list[str]) -> NoReturn:
    """Becomes the command, or exits with the reason why it cannot."""
    launch = Launch(*json.loads(os.environ.pop(LAUNCH)))
    chosen = launch.cwd or (launch.working_directory if launch.starts_in_image else "")
    cwd = chosen or os.getcwd()
    try:
        if launch.joins:
            variables = _join(launch)
            _enter_directory(cwd)
        else:
            _create(launch)
            variables = _variables(launch)
            if launch.prefers_bash and not any(os.path.isfile(f"{at}/bash") for at in os.get_exec_path(variables)):
                command[0] = "/bin/sh"
            _enter_directory(cwd)
            if chosen and _is_in_image("."):
                _note(launch, KEPT_NOTE, os.getcwd())
                if launch.has_files:
                    _warn(
                        f"the task starts in the image's {cwd}, so relative paths lead to the image's files; a job's "
                        "project and inputs are in $DEPALMA_SCRATCH, and its checkpoint is in $DEPALMA_CHECKPOINT"
                    )
            code = _code_of_entry_point(launch, variables)
            if launch.is_command and launch.project_snapshot:
                _warn_of_rival_modules(launch, command, variables, code)
            if launch.is_command:
                _warn_of_dropped_variables(command, variables)
                _warn_of_links_to_host()
                _warn_of_other_python(launch, variables)
            if launch.entry_point:
                _note_command(launch, command)
                if entered := os.fsencode(" ".join(absolute_cd_targets(code.text))):
                    _note(launch, ENTERED_NOTE, os.fsdecode(entered[:_MOST_NOTE_BYTES]))
                if _SIGN_OF_SLURM in variables:
                    _warn_of_slurm_variables(code.text, variables)
            command = _with_entry_point(launch, command, variables)
            scratch = launch.changes.removesuffix(ROOT_SUFFIX)
            if launch.project_directory and os.path.isdir(f"{scratch}/{launch.project_directory}"):
                _note(launch, PROJECT_NOTE, launch.project_directory)
            _note(launch, WORKDIR_NOTE, os.path.realpath(launch.working_directory))
            _note(launch, HOME_NOTE, os.path.realpath(variables["HOME"] or "/"))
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
