"""Records its own process and then becomes the daemon: `launch.py RECORD FINGERPRINT ARGV…`. Standard library only.

Pid and start time stay the same in exec. So no daemon ever runs without a record, even if the process that starts it is
killed at any moment.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import resource
import sys


def boot_id() -> str:
    """Returns an id for this boot of this machine: machines may share a directory, and it survives a reboot."""
    with open("/proc/sys/kernel/random/boot_id") as file:
        return file.read().strip()


def started(pid: int) -> int:
    """Returns the start time of a process in kernel ticks."""
    return int(_stat(pid)[19])


def runs(pid: int, start: int) -> bool:
    """Returns whether a process lives and is no zombie. Its start time tells it from a later one with the same pid."""
    try:
        fields = _stat(pid)
    except OSError:
        return False
    return int(fields[19]) == start and fields[0] not in b"ZX"


def _stat(pid: int) -> list[bytes]:
    """Returns the fields of `/proc/PID/stat` from the state on. The name before them may have blanks and brackets."""
    with open(f"/proc/{pid}/stat", "rb") as file:
        return file.read().rpartition(b")")[2].split()


def brand(directory: str) -> int:
    """Returns the value of RLIMIT_RSS that marks the daemon of a directory, and all processes that it starts.

    Linux ignores this limit, and children inherit it. Unlike a variable, it stays with a process that has dropped its
    environment, or has written its title over it.
    """
    return 1 << 62 | int.from_bytes(hashlib.sha256(os.fsencode(directory)).digest()[:7])


def _store(record: str, text: str) -> None:
    """Writes the record of the daemon's process: atomically if possible, and otherwise in place."""
    temporary = f"{record}.new"
    try:
        with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, record)
    except OSError:
        # A full home directory must not keep the daemon from starting. Overwriting the last record needs no new space.
        with open(record, "r+") as file:
            file.write(text)
            file.truncate()


def main() -> None:
    """Records this process's pid, start time and boot, marks it with `brand`, and replaces it by the daemon."""
    record, fingerprint, *argv = sys.argv[1:]
    own = os.getpid()
    text = json.dumps(
        {"pid": own, "started": started(own), "boot": boot_id(), "fingerprint": fingerprint, "argv": argv}
    )
    _store(record, text)
    with contextlib.suppress(ValueError, OverflowError):  # Under a hard limit, only the environment marks the daemon.
        resource.setrlimit(resource.RLIMIT_RSS, (brand(os.path.dirname(record)), resource.RLIM_INFINITY))
    os.execv(argv[0], argv)


if __name__ == "__main__":
    main()
