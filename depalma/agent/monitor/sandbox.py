"""The process that makes a user's sandbox, starts her monitor in it, and stays outside to end it.

Started by file name as `sandbox.py REQUEST`, with the lifeline as standard input (`lifeline.py`) and the socket to the
agent as standard output. Paths are looked at here and not in the agent, because that may hang. Standard library only.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import sys
from collections.abc import Callable
from typing import NamedTuple

if __name__ == "__main__":  # started isolated (-I -S): the package is found above this file
    sys.path.insert(0, os.path.abspath(f"{__file__}/../../../.."))

from depalma.agent.monitor import landlock, lifeline, mounts, namespaces, process_tree, run_as, scratch_links
from depalma.agent.monitor.cgroups import GROUPS
from depalma.agent.monitor.namespaces import FRESH, FRESH_DIRECTORY, HIDDEN, READ, SHARED
from depalma.agent.monitor.short_paths import LONGEST_TMPDIR, short_tmpdir

#: How sandboxes are made. The monitor finds that out once: a later failure is an error, and never a weaker sandbox.
NAMESPACES, LANDLOCK, NONE, ACCOUNTS = "namespaces", "landlock", "none", "accounts"
METHOD = "DEPALMA_SANDBOX"
#: In the environment of a user's monitor: her directory.
DIRECTORY = "DEPALMA_SANDBOX_DIR"
_MEMORY = "/dev/shm"
#: Where every account may write. Tasks of one account could read each other's files there, whatever their modes.
OPEN_TO_ALL = ("/tmp", "/var/tmp", "/var/crash", "/run/lock", _MEMORY, "/dev/mqueue")
#: In requests: hidden, and perhaps on a file server that does not answer.
HIDDEN_AFAR = "hidden afar"
_ANSWER_S = 3.0


class SandboxRequest(NamedTuple):
    """What an agent asks for."""

    user: str
    own_account: bool
    paths: list[tuple[str, str]]  #: each with what it is in the view; of equal ones the last counts
    argv: list[str]
    environment: dict[str, str]


def best_method() -> str:
    """Returns the best way to make a sandbox that works here. The calling process must have only one thread."""

    def with_namespaces() -> None:
        _unshare()
        if not _succeeds(lambda: namespaces.enter_view({})):
            raise PermissionError

    if _succeeds(with_namespaces):
        return NAMESPACES
    return LANDLOCK if landlock.version() >= landlock.USABLE else NONE


def _succeeds(work: Callable[[], None]) -> bool:
    """Runs `work` in a forked child, so that it cannot change this process. Returns whether it raised nothing."""
    child = os.fork()
    if child == 0:
        try:
            work()
            os._exit(0)
        finally:
            os._exit(1)
    return os.waitpid(child, 0)[1] == 0


def _answering(path: str) -> str:
    """Returns the path to hide: `path` if it answers in time, else the nearest local directory above it.

    Mounting over a path on a dead file server would hang too. A forked child does the probe.
    """
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        os.dup2(writing, 0)
        os.closerange(1, os.sysconf("SC_OPEN_MAX"))  # it may hang for longer than the sandbox lives
        os.path.exists(f"{path}/.")  # the dot wakes an automounter
        os._exit(0)
    os.close(writing)
    answers = select.select([reading], [], [], _ANSWER_S)[0]
    os.close(reading)
    if answers:
        os.waitpid(child, 0)
        return path
    os.kill(child, signal.SIGKILL)
    table = mounts.Mounts()
    for directory in (path, *reversed(_above(path))):
        with contextlib.suppress(mounts.MayHang):
            table.check(directory)
            return directory
    sys.exit(f"{path} hangs, and so cannot be hidden from tasks")


def _unshare() -> None:
    """Enters a new user namespace with the same ids, and has the next child begin a new process namespace."""
    uid, gid = os.getuid(), os.getgid()
    namespaces.call("unshare", namespaces.NEW_USERS | namespaces.NEW_PROCESSES)
    namespaces.map_ids("self", (uid, uid), (gid, gid))


def view_of(paths: list[tuple[str, str]], method: str) -> dict[str, str]:
    """Returns the view for the paths of a request, as far as they exist and make a difference."""
    paths = [(path, access) for path, access in paths if os.path.exists(path)]
    view = {real: access for path, access in paths if (real := os.path.realpath(path)) != "/"}
    if method == LANDLOCK:  # It can only take a directory away, and no pool of processes works without /dev/shm.
        view = {path: access for path, access in view.items() if access != FRESH or not path.startswith("/dev/")}
    for path in sorted(view):
        is_safe = not _is_ours(path) and not os.access(path, os.W_OK)
        if view[path] == READ and (_around(path, view) == READ or (_around(path, view) == SHARED and is_safe)):
            del view[path]
    if method == LANDLOCK:
        return view
    for path, access in sorted(view.items()):
        for directory in _above(path):
            if directory in view or _around(directory, view) != SHARED:
                continue
            if method == ACCOUNTS and access != HIDDEN and not os.stat(directory).st_mode & 0o001:
                view[directory] = HIDDEN  # the user could not pass through it
            elif method == NAMESPACES and directory != "/dev" and _can_rename(directory):
                view[directory] = SHARED  # a mount point cannot be renamed, which would hide it from the next sandbox
    return {**_behind_hidden_links(paths, view), **view}


def _behind_hidden_links(paths: list[tuple[str, str]], view: dict[str, str]) -> dict[str, str]:
    """Returns the visible paths that lead through a link in a covered directory. Each needs a mount of its own."""
    found = {}
    for path, access in paths:
        real = os.path.realpath(path)
        if view.get(real, access) == HIDDEN or any(real in _above(other) for other in view if view[other] == HIDDEN):
            continue
        for link in filter(os.path.islink, (*_above(path), path)):
            place = os.path.join(os.path.realpath(os.path.dirname(link)), os.path.basename(link))
            if _around(place, view) in (HIDDEN, FRESH):
                found[place + path[len(link) :]] = access
                break
    return found


def _above(path: str) -> list[str]:
    """Returns the directories above a path, the highest first, without the root."""
    return [path[:end] for end in range(1, len(path)) if path[end] == "/"]


def _around(path: str, view: dict[str, str]) -> str:
    """Returns the access that a path inherits from the nearest directory above it in a view."""
    return next((view[directory] for directory in reversed(_above(path)) if directory in view), SHARED)


def _is_ours(path: str) -> bool:
    with contextlib.suppress(OSError):
        return os.lstat(path).st_uid == os.getuid() and not os.path.islink(path)
    return False


def _can_rename(path: str) -> bool:
    directory = os.path.dirname(path)
    return _is_ours(directory) or os.access(directory, os.W_OK)


def _has_scratch_links(method: str, view: dict[str, str]) -> bool:
    """Returns whether the sandbox has a /dev/shm of its own, for the links that give checkpoints a stable path."""
    return method == NAMESPACES and view.get(_MEMORY) == FRESH and scratch_links.TOP not in view


def _confine(method: str, view: dict[str, str], fresh: str) -> None:
    """Restricts the calling process to the sandbox's `view` of the file system, by namespaces or by Landlock."""
    if method == NAMESPACES:
        namespaces.enter_view(view, fresh=fresh)
        namespaces.let_root_nest_namespaces()  # A task enters its image that way.
        if _has_scratch_links(method, view):
            os.makedirs(scratch_links.DIRECTORY)
    elif method == LANDLOCK:
        landlock.restrict(view)
    if method != NONE:
        namespaces.drop_root_capabilities()


def _run(request: SandboxRequest) -> int:
    """Builds the sandbox's view, and runs the user's monitor in it until the lifeline ends. Returns the exit code."""
    method = ACCOUNTS if request.own_account else os.environ[METHOD]
    paths = [(_answering(path), HIDDEN) if access == HIDDEN_AFAR else (path, access) for path, access in request.paths]
    view, environment = view_of(paths, method), request.environment
    if method == ACCOUNTS:
        del environment["TMPDIR"]  # her /tmp is her own
        words = ["sudo", "-n", run_as.PROGRAM, request.user, json.dumps([view, request.argv, environment])]
        try:
            os.execvp(words[0], words)
        except FileNotFoundError:
            sys.exit("sudo is not installed")
    environment[GROUPS] = os.environ[GROUPS]
    if _has_scratch_links(method, view):
        environment[scratch_links.HAS_LINKS] = "1"
    if len(environment["TMPDIR"]) > LONGEST_TMPDIR and view.get("/tmp") == FRESH and method != NONE:
        environment["TMPDIR"] = "/tmp" if method == NAMESPACES else short_tmpdir(environment["TMPDIR"])
    fresh = environment.pop(FRESH_DIRECTORY)
    if method == NAMESPACES:
        _unshare()
    process_tree.become_subreaper()
    code = lifeline.run(lambda: _confine(method, view, fresh), request.argv, environment)
    process_tree.kill_descendants()
    return code


if __name__ == "__main__":
    sys.exit(_run(SandboxRequest(*json.loads(sys.argv[1]))))
