"""Finds everything that a machine lacks for its daemons, and leaves nothing behind. Runs there; standard library only.

The question follows this program on stdin, the answer goes to stdout, both as JSON (messages.py: `Needs`, `Findings`).
"""

import errno
import fcntl
import importlib
import json
import os
import shutil
import socket
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

#: A Python that was compiled without the headers of their libraries lacks them.
MODULES = ("ssl", "sqlite3", "ctypes", "zlib", "venv")
RELEASE_BYTES = 200 * 1024**2  #: the release, and its wheels while it is installed
#: Certificates are valid from an hour before they are made.
BEHIND_S = 3600
NETWORK_FILE_SYSTEMS = (
    "nfs", "nfs4", "cifs", "smb3", "afs", "beegfs", "ceph", "gpfs", "lustre", "fuse.sshfs", "fuse.glusterfs",
)  # fmt: skip


def findings(needs: dict[str, Any]) -> dict[str, Any]:
    """Runs all checks, and returns the fields of `Findings`, given those of `Needs`."""
    state = Path.home() / ".local/state/depalma"
    missing = [*_modules(), *_kernel(), *_clock(needs["now"]), *_names(needs["masters"])]
    missing += _directory_problems(state, RELEASE_BYTES if needs["release"] else 0)
    directories = {name: Path.home() / os.path.expanduser(directory) for name, directory in needs["folders"].items()}
    for written in needs["folders"].values():
        if os.path.expanduser(written).startswith("~"):
            missing.append(f"the `dir` {written} names an account that is not here; your home directory is ~/")
    for directory in directories.values():
        missing += _directory_problems(directory, 0)
    missing += filter(None, map(default_directory_problem, needs["hosts_without_dir"]))
    own = [state / directory for directory in needs["cluster_folders"]]
    # If a master has run here, it may be using the ports itself, so they are not checked.
    if not any(any(directory.glob("master-*/process.json")) for directory in own):
        for port in needs["ports"]:
            missing += _port(*port)
    mounts = _mounts()
    return {
        "missing": list(dict.fromkeys(missing)),
        "on_servers": {
            name: place for name, directory in directories.items() if (place := on_server(directory, mounts))
        },
        "has_daemons": any(map(os.path.isdir, own)),
    }


def _modules() -> Iterator[str]:
    """Yields a problem for each needed module of the standard library that this Python lacks."""
    for name in MODULES:
        try:
            importlib.import_module(name)
        except ImportError:
            yield f"{sys.executable} has no module {name}: name a complete Python with --python"


def _kernel() -> Iterator[str]:
    """Yields a problem if this machine's Linux is older than 5.3."""
    system = os.uname()
    version = tuple(int(part) for part in system.release.replace("-", ".").split(".")[:2] if part.isdigit())
    if version < (5, 3):
        yield f"it runs Linux {system.release}: 5.3 or newer is needed"


def _clock(now: float) -> Iterator[str]:
    """Yields a problem if this machine's clock is so far behind `now` that new certificates are not yet valid."""
    if (behind_s := now - time.time()) > BEHIND_S:
        yield f"its clock is {behind_s / 3600:.1f} hours behind, so new certificates are not valid there: set it"


def _names(masters: list[str]) -> Iterator[str]:
    """Yields a problem if none of the masters' names resolves.

    One is enough, since the name of a master that is switched off may have left the name server.
    """
    for name in masters:
        try:
            socket.getaddrinfo(name, None)
        except OSError, UnicodeError:
            continue
        return
    if masters:
        yield f"it cannot look up {', '.join(masters)}: give the masters' full names or addresses as `host`"


def _directory_problems(directory: Path, needed_bytes: int) -> Iterator[str]:
    """Yields why files cannot be written or locked in a directory, or in its nearest existing parent.

    With `needed_bytes`, a release is to be installed there, so it also checks the free space and `noexec`.
    """
    nearest = next(place for place in (directory, *directory.parents) if os.path.exists(place))
    try:
        with tempfile.TemporaryFile(dir=nearest, buffering=0) as file:
            file.write(b"x")
            os.fsync(file.fileno())  # an NFS server tells of a used-up quota only now
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno == errno.ENOLCK:
            yield f"files in {nearest} cannot be locked: start the lock service of NFS (rpc.statd), or use NFS 4"
        else:
            yield f"cannot write in {nearest}: {error.strerror}"
        return
    if (free_bytes := shutil.disk_usage(nearest).free) < needed_bytes:
        yield f"{nearest} has {free_bytes >> 20} MiB free, and a release needs {needed_bytes >> 20}"
    if needed_bytes and os.statvfs(nearest).f_flag & os.ST_NOEXEC:
        yield f"{nearest} is mounted with noexec: make {directory} a link to a directory where programs may run"


def _port(host: str, port: int) -> Iterator[str]:
    """Yields a problem if a master could not listen on this port, because it is in use or privileged."""
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as error:
        if error.errno in (errno.EADDRINUSE, errno.EACCES):
            yield f"port {port}: {os.strerror(error.errno)}: choose another in the cluster file"


def default_directory_problem(host: str) -> str:
    """Returns why a host without a `dir` gets no agent here; empty if it does.

    Agents on one file server would hang with it, keep all copies of a value on it, and run no image. A directory that
    an agent has used already stays in use, since it may have the last copy of something.
    """
    directory = Path.home() / f".local/state/depalma/agent-{host}"
    if not (place := on_server(directory, _mounts())) or os.path.exists(directory / "lock"):
        return ""
    return (
        f"the agent of {host} needs a directory on a local disk, but {directory} is on a file server ({place}): "
        "name one as the host's `dir` in the cluster file, or make this path a link to one"
    )


def _mounts() -> str:
    return Path("/proc/self/mounts").read_text(errors="replace")


def on_server(directory: Path, mounts: str) -> str:
    """Returns `server:/path` for a directory on a network file system, or "". `mounts` is /proc/self/mounts."""
    directory, place, depth = Path(os.path.realpath(directory)), "", 0
    for line in mounts.splitlines():
        source, point, kind = (word.replace("\\040", " ") for word in line.split(" ")[:3])
        if directory.is_relative_to(point) and len(point) >= depth:
            depth = len(point)
            place = str(source / directory.relative_to(point)) if kind in NETWORK_FILE_SYSTEMS else ""
    return place


if __name__ == "__main__":
    sys.stdout.write(json.dumps(findings(json.load(sys.stdin.buffer))) + "\n")
