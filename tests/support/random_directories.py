"""Makes directories with every kind of file that Linux allows, and describes them without the help of Depalma.

Tasks run the text of this file as a program: `DIRECTORY` prints a description, and `DIRECTORY SEED` makes it first.
"""

from __future__ import annotations

import hashlib
import json
import os
import random
import stat
import sys

MIB = 2**20
PORTABLE_NAMES = ["a", "a.b", "é b", "-rf", "x" * 200, "100%", "*", "<b>"]
ODD_NAMES = ["A", "e\u0301 b", "new\nline", "back\\slash", "\\x41", "latin\udce9", "\x1b[31m", "c:", " ", "y" * 255]
_KINDS = ["directory", "small", "small", "large", "sparse", "hard link", "link", "dangling", "pipe", "socket"]
_TIMES_NS = [0, -1_500_000_001, 1_700_000_000 * 10**9, 4_000_000_000 * 10**9 + 1]


def make(root: str, seed: int, names: list[str] = PORTABLE_NAMES + ODD_NAMES) -> None:
    """Makes a new directory that has each kind of entry three times."""
    rng = random.Random(seed)
    os.mkdir(root)
    with open(f"{root}/weights", "wb") as file:
        file.write(rng.randbytes(MIB + 1))
    os.link(f"{root}/weights", f"{root}/best")
    directories, files, everything = [root], [f"{root}/weights"], [root, f"{root}/weights"]
    for kind in _KINDS * 3:
        free = [f"{directory}/{name}" for directory in directories for name in names]
        path = rng.choice([path for path in free if not os.path.lexists(path)])
        if kind == "directory":
            os.mkdir(path)
            os.chmod(path, rng.choice([0o700, 0o750, 0o775]))
            directories.append(path)
        elif kind == "hard link":
            os.link(rng.choice(files), path)
        elif kind == "link":
            os.symlink(rng.choice(["", "./"]) + os.path.relpath(rng.choice(everything), os.path.dirname(path)), path)
        elif kind == "dangling":
            os.symlink(f"missing/{rng.choice(names)}/", path)
        elif kind in ("pipe", "socket"):
            os.mknod(path, 0o600 | (stat.S_IFIFO if kind == "pipe" else stat.S_IFSOCK))
        else:
            _write(path, kind, rng)
            files.append(path)
        everything.append(path)
    for path in everything:
        time_ns = rng.choice(_TIMES_NS) if rng.random() < 0.3 else rng.randrange(10**18, 2 * 10**18)
        os.utime(path, ns=(time_ns, time_ns), follow_symlinks=False)


def _write(path: str, kind: str, rng: random.Random) -> None:
    with open(path, "wb") as file:
        if kind == "sparse":
            file.truncate(3 * MIB + rng.choice([0, 77]))
            for offset in rng.sample([0, 5000, MIB + 1, 2 * MIB, 3 * MIB], rng.randrange(4)):
                file.seek(offset)
                file.write(rng.randbytes(rng.choice([1, 9000, 300_000])))
        else:
            file.write(rng.randbytes(rng.choice([0, 1, 512, 4095] if kind == "small" else [4096, 300_000])))
    os.chmod(path, rng.choice([0o400, 0o600, 0o640, 0o666, 0o755, 0o654]))


def describe(root: str) -> dict[str, dict[str, object]]:
    """Returns what `rsync -aHS` would preserve of each entry, by name. Pipes and sockets are left out."""
    found: dict[str, dict[str, object]] = {}
    first_names: dict[int, str] = {}
    paths = sorted(f"{top}/{name}" for top, directories, files in os.walk(root) for name in directories + files)
    for path in paths:
        name, status = path[len(root) + 1 :], os.lstat(path)
        facts = {"mode": stat.filemode(status.st_mode), "time": status.st_mtime_ns}
        if stat.S_ISLNK(status.st_mode):
            facts["link"] = os.readlink(path)
        elif stat.S_ISREG(status.st_mode):
            with open(path, "rb") as file:
                facts["contents"] = hashlib.sha256(file.read()).hexdigest()
            facts["first name"] = first_names.setdefault(status.st_ino, name)
            facts["has holes"] = status.st_size - status.st_blocks * 512 > 2 * MIB
        elif not stat.S_ISDIR(status.st_mode):
            continue
        found[name] = facts
    return found


if __name__ == "__main__":
    if sys.argv[2:]:
        make(sys.argv[1], int(sys.argv[2]))
    sys.stdout.write(json.dumps(describe(sys.argv[1])) + "\n")
