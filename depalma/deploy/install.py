"""Creates the virtual environment of one release on a machine. Runs there; standard library only.

A tar of wheels follows this program on stdin. Arguments: the release, and `index` (take dependencies from the machine's
package index) or `wheels` (from the tar only). The environment is used only once it has the file `complete`, so that a
broken connection leaves nothing that looks usable.
"""

import ctypes
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import venv
import zipfile
from pathlib import Path

#: What compiled dependencies rely on. It differs between machines that share a home directory, and after a system
#: upgrade.
SYSTEM = "(sys.implementation.cache_tag, platform.libc_ver())"


def main() -> int:
    """Installs the release under a lock, unless it is there already, and returns the exit code.

    After a failure, the last lines of stderr say what went wrong.
    """
    release, origin = sys.argv[1:]
    system = subprocess.check_output([sys.executable, "-I", "-c", f"import platform, sys; print({SYSTEM})"], text=True)
    kind = hashlib.sha256(f"{sys.executable} {system}".encode()).hexdigest()[:6]
    target = Path.home() / ".local/state/depalma/env" / f"{release}-{os.uname().machine}-{kind}"
    os.umask(0o077)
    target.parent.mkdir(parents=True, exist_ok=True)
    with (target.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (target / "complete").exists():  # a machine with the same home directory was quicker
            return 0
        for left in (target, *target.parent.glob(".wheels-*")):  # from an interrupted installation
            shutil.rmtree(left, ignore_errors=True)
        try:
            with tempfile.TemporaryDirectory(dir=target.parent, prefix=".wheels-") as wheels:
                unpack(Path(wheels))
                code = install(target, Path(wheels), origin)
            if code == 0:
                # The file `complete` is a program, which fails on a machine that the environment does not suit.
                (target / "almost").write_text(f"import platform, sys\nsys.exit({SYSTEM} != {system.strip()})\n")
                # Otherwise a power cut could leave `complete` beside empty files.
                ctypes.CDLL(None).syncfs(lock.fileno())
                os.rename(target / "almost", target / "complete")
            return code
        finally:
            if not (target / "complete").exists():
                shutil.rmtree(target, ignore_errors=True)


def unpack(directory: Path) -> None:
    """Unpacks the plain files of the tar on stdin. They are trusted, since the sender can run any program here."""
    with tarfile.open(fileobj=sys.stdin.buffer, mode="r|") as archive:
        for member in archive:
            source = archive.extractfile(member) if member.isfile() else None
            if source is not None:
                (directory / Path(member.name).name).write_bytes(source.read())


def install(target: Path, wheels: Path, origin: str) -> int:
    """Makes the environment with the pip that was sent, and checks that the result can be imported."""
    venv.create(target, with_pip=False, symlinks=True)  # Debian and Ubuntu have no ensurepip without python3-venv
    with zipfile.ZipFile(max(wheels.glob("pip-*.whl"))) as pip:
        pip.extractall(next(target.glob("lib/python*/site-packages")))
    (own,) = wheels.glob("depalma-*.whl")
    python = [str(target / "bin/python"), "-I"]  # what is in the user's PYTHONPATH does not count as installed
    words = [*python, "-m", "pip", "install", "--quiet", "--no-input", "--disable-pip-version-check", "--no-user"]
    words += ["--no-cache-dir", "--no-warn-script-location", "--find-links", str(wheels)]
    environment = {**os.environ, "TMPDIR": str(wheels)}
    if origin == "wheels":
        words += ["--isolated", "--no-index"]
        environment["PIP_CONFIG_FILE"] = os.devnull
    else:
        words += ["--retries", "0", "--timeout", "5"]
    code = subprocess.call([*words, str(own)], stdout=sys.stderr, env=environment)
    return code or subprocess.call([*python, "-c", "import depalma.master.daemon, depalma.remote"], stdout=sys.stderr)


if __name__ == "__main__":
    sys.exit(main())
