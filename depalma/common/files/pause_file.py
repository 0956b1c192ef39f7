"""The pause file, by which the owner of a machine keeps tasks away: it is in the agent's directory, and the agent
watches it.

It needs no master, outlasts restarts of the agent and of the machine, and also holds for an agent that is started
later. A file that cannot be read means a pause: the owner comes first.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

import msgspec

from depalma.common.files.durable import replace_file
from depalma.model.machines.owner_policy import HostPause

FILE = "pause"
_NAME_FILE = "host"
_MAX_BYTES = 10_000


def begin(directory: Path, pause: HostPause) -> None:
    """Pauses the host of the agent that has this directory, by writing the pause file atomically. Errors: OSError."""
    replace_file(directory / FILE, msgspec.json.encode(pause))


def end(directory: Path) -> bool:
    """Removes the pause file. Returns whether there was one. Errors: OSError."""
    try:
        os.unlink(directory / FILE)
    except FileNotFoundError:
        return False
    return True


class LocalAgent(NamedTuple):
    """An agent on this machine."""

    host: str
    directory: Path
    runs: bool


def name_directory(directory: Path, host: str) -> None:
    """Writes the host's name into its agent's directory, where `local_agents` finds it. Errors: OSError."""
    (directory / _NAME_FILE).write_text(host)


def local_agents() -> list[LocalAgent]:
    """Returns the agents of this machine: all that run, and those of this user that do not."""
    running = {directory for directory in map(_directory_of, Path("/proc").glob("[0-9]*")) if directory is not None}
    usual = set(Path("~/.local/state/depalma").expanduser().glob("agent-*"))
    return sorted(
        LocalAgent(_host_of(directory), directory, directory in running)
        for directory in running | usual
        if os.path.isdir(directory)
    )


def agent_of(directory: Path) -> LocalAgent:
    """Returns the host name of the agent that has this directory, and whether that agent runs."""
    return LocalAgent(
        _host_of(directory),
        directory,
        any(_directory_of(process) == directory for process in Path("/proc").glob("[0-9]*")),
    )


def _directory_of(process: Path) -> Path | None:
    """Returns the agent's directory if the process at `/proc/PID` is an agent's monitor; otherwise None."""
    try:
        words = (process / "cmdline").read_bytes().split(b"\0")
    except OSError:
        return None
    if len(words) < 8 or not words[3].endswith(b"depalma/monitor.py"):
        return None
    return Path(os.fsdecode(words[6]))


def _host_of(directory: Path) -> str:
    """Returns the host name that an agent has written into its directory, or else the one in the directory's name."""
    try:
        return (directory / _NAME_FILE).read_text().strip()
    except OSError:
        return directory.name.removeprefix("agent-")


class PauseFile:
    """Reads the pause file, and only if it has changed."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE
        self._known: tuple[int, int, int] | None = None  #: inode, time and size of the file when it was parsed
        self._pause: HostPause | None = None

    def read(self) -> HostPause | None:
        """Returns the pause in the file, even an expired one; None if there is no file.

        The file is parsed again only if its inode, time or size has changed. An unreadable file counts as a pause.
        """
        try:
            found = os.stat(self._path)
        except FileNotFoundError:
            self._known = self._pause = None
            return None
        except OSError as error:
            return HostPause(0.0, None, f"a file that cannot be read ({error.strerror})")
        known = found.st_ino, found.st_mtime_ns, found.st_size
        if known != self._known:
            self._pause = self._decode(found.st_mtime)
            self._known = known
        return self._pause

    def _decode(self, at: float) -> HostPause:
        """Parses the pause file, which was modified at `at`. A damaged file is a pause without an end."""
        try:
            with open(self._path, "rb") as file:
                return msgspec.json.decode(file.read(_MAX_BYTES), type=HostPause)
        except FileNotFoundError:
            return HostPause(at)  # just removed: the next call will see that
        except (OSError, msgspec.MsgspecError, UnicodeDecodeError) as error:
            return HostPause(at, None, f"a file that is none ({error})")
