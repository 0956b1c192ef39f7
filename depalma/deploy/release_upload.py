"""Installs this release on a machine over ssh: sends wheels, which install.py unpacks there."""

from __future__ import annotations

import sys
import tarfile
import tempfile
import threading
from collections.abc import Iterable
from pathlib import Path

import msgspec

from depalma import __version__
from depalma.deploy import dependencies, wheels
from depalma.deploy.dependencies import RemotePython as RemotePython
from depalma.deploy.messages import Findings, Needs, encode
from depalma.deploy.ssh import HostFailed, Ssh, SshResult
from depalma.errors import ConfigError

INSTALL_S = 600.0
NOT_INSTALLED, NO_PYTHON, ORPHANED, NO_NAMED_PYTHON = 90, 91, 92, 93
#: Where a minor version of Python is looked for beside PATH, which lacks ~/.local/bin outside a login shell.
_PLACES = (
    '"$HOME"/.local/bin/python3.{0} "$HOME"/.pyenv/versions/3.{0}*/bin/python '
    '"$HOME"/.local/share/uv/python/cpython-3.{0}*/bin/python3 '
    '"$HOME"/*conda*/bin/python3.{0} "$HOME"/miniforge3/bin/python3.{0} /opt/*conda*/bin/python3.{0}'
)
#: One like ours comes first, wherever it is: functions run only on hosts with the minor version of their client.
_PYTHONS = (
    f"python3.{sys.version_info.minor} {_PLACES.format(sys.version_info.minor)} "
    f"python3 python3.15 python3.14 {_PLACES.format('1[4-9]')}"
)
_IS_NEW_ENOUGH = "assert sys.version_info >= (3,14)"
#: Shell script that runs machine.py, or reports the machine's Python if the release is not installed there. `$1`: the
#: release; `$2`: if not empty, the interpreter that it must have; `$3`: if not empty, any installed release is
#: accepted. Of several environments, the one that was installed or chosen last counts.
KEEPER = (
    'S=$HOME/.local/state/depalma; D=$S/env; run() { if [ -f "$1/complete" ] && '
    '"$1/bin/python" -I -S "$1/complete" </dev/null 2>/dev/null; then '
    'M=machine; [ -s "$1/complete" ] || M=keeper; '  # release 0.1 has only the remote helper
    'exec "$1/bin/python" -I -m depalma.deploy.$M; fi; }; '
    f'offer() {{ F=$("$1" -I -c "import os,platform,sys,sysconfig; {_IS_NEW_ENOUGH}; '
    "print(sys.implementation.cache_tag + sys.abiflags, sysconfig.get_platform(), os.path.realpath(sys.executable)); "
    'print(*platform.libc_ver())" 2>/dev/null </dev/null) '
    f'&& {{ echo "{dependencies.PYTHON_MARK}$F"; exit {NOT_INSTALLED}; }}; }}; '
    'N=$2; case $N in "~/"*) N=$HOME/${N#"~/"};; esac; '
    f'if [ "$N" ]; then N=$("$N" -I -c "import os,sys; {_IS_NEW_ENOUGH}; '
    f'print(os.path.realpath(sys._base_executable))" 2>/dev/null </dev/null) || exit {NO_NAMED_PYTHON}; fi; '
    'A=$(uname -m); L=$(ls -t "$D" 2>/dev/null); for E in $L; do case $E in "$1-$A"-*) '
    'if [ -z "$N" ] || [ "$D/$E/bin/python" -ef "$N" ]; then run "$D/$E"; fi;; esac; done; '
    'if [ "$3" ]; then for E in $L; do case $E in *-"$A"*) run "$D/$E";; esac; done; '
    f'if ls "$S"/clusters/*/*/process.json >/dev/null 2>&1; then exit {ORPHANED}; fi; fi; '
    'if [ "$N" ]; then offer "$N"; else for E in $L; do offer "$D/$E/bin/python"; done; '
    f'for P in {_PYTHONS}; do offer "$P"; done; fi; python3 -V; exit {NO_PYTHON}'
)
#: Shell script that runs the program which comes first on stdin, after its length. `$1`: the interpreter; the rest are
#: the program's arguments.
_INSTALL = (
    'P=$1; shift; exec "$P" -I -c "import sys; n=int(sys.stdin.buffer.readline()); exec(sys.stdin.buffer.read(n))" "$@"'
)


def bare_python(done: SshResult) -> RemotePython | None:
    """Returns the machine's Python if the shell script KEEPER has found no release installed there; otherwise None.

    Errors: HostFailed if the machine has no suitable Python, or has daemons whose release is gone.
    """
    if done.code == NO_PYTHON:
        found = done.output.decode("utf-8", "replace").strip()
        raise HostFailed(
            f"found no Python 3.14 or newer{f', only {found}' if found else ''}: install one (without root: "
            "`uv python install 3.14`, pyenv or conda), or name it with --python"
        )
    if done.code == NO_NAMED_PYTHON:
        raise HostFailed("what --python names is missing there, or is no Python 3.14 or newer")
    if done.code == ORPHANED:
        raise HostFailed("daemons were started, but the installed release is gone; `cluster up` installs it again")
    return RemotePython.read(done.output) if done.code == NOT_INSTALLED else None


def release() -> str:
    """Returns the name of this release for its environments, which changes with every file of the package."""
    return f"{__version__}-{wheels.own_digest()}"


class Uploads:
    """Packs the files to send; each bundle is made once, when the first machine needs it. Use it as a context."""

    def __init__(self, wheelhouse: Path | None, *, offline: bool = False) -> None:
        self._wheelhouse = wheelhouse
        self.offline = offline or wheelhouse is not None  #: do not use the machines' package indexes
        self._made: dict[object, Path] = {}
        self._gathered: dict[
            object, list[Path] | str
        ] = {}  #: for each kind of Python the wheels, or why there are none
        self._lock = threading.Lock()
        if wheelhouse is not None and not any(wheelhouse.glob("*.whl")):
            raise ConfigError(f"--wheelhouse: {wheelhouse} holds no wheel")

    def __enter__(self) -> Uploads:
        self._temporary = tempfile.TemporaryDirectory(prefix="depalma-wheels-")
        self._directory = Path(self._temporary.name)
        return self

    def __exit__(self, *_: object) -> None:
        self._temporary.cleanup()

    def without_dependencies(self) -> Path:
        """Returns the bundle for a machine that can use a package index."""
        with self._lock:
            return self._bundle("index", [])

    def lacking(self, remote: RemotePython) -> list[str]:
        """Gathers the wheels of the dependencies for a machine's Python, once for each kind of Python.

        Returns a list with the reason if that has failed and the machine may not fall back on its own package index;
        otherwise an empty list.
        """
        with self._lock:
            if remote.kind not in self._gathered:
                try:
                    directory = Path(tempfile.mkdtemp(dir=self._directory))
                    self._gathered[remote.kind] = dependencies.gather(remote, directory, self._wheelhouse)
                except wheels.CannotPack as error:
                    self._gathered[remote.kind] = str(error)
        gathered = self._gathered[remote.kind]
        return [gathered] if isinstance(gathered, str) and self.offline else []

    def with_dependencies(self, remote: RemotePython) -> Path:
        """Returns the bundle with the wheels that `lacking` has gathered, or else with the whole wheelhouse.

        Errors: HostFailed.
        """
        gathered = self._gathered.get(remote.kind, list(self._wheelhouse.glob("*.whl")) if self._wheelhouse else [])
        if isinstance(gathered, str):
            raise HostFailed(gathered)
        with self._lock:
            return self._bundle(remote.kind, [path for path in gathered if not path.name.startswith("depalma-")])

    def _bundle(self, kind: object, others: list[Path]) -> Path:
        """Returns the cached bundle for `kind`, with Depalma, pip and the `others`. The caller holds the lock."""
        if kind not in self._made:
            directory = Path(tempfile.mkdtemp(dir=self._directory))
            contents = [wheels.pack_own(directory), *others]
            if not any(path.name.startswith("pip-") for path in contents):
                contents.append(wheels.pack_pip(directory))
            self._made[kind] = _pack(directory / "bundle", contents)
        return self._made[kind]


def _program(path: str) -> bytes:
    """Returns a file of the package, preceded by its length, as the script _INSTALL reads it from stdin."""
    text = (Path(__file__).parents[1] / path).read_bytes()
    return f"{len(text)}\n".encode() + text


def _pack(file: Path, contents: Iterable[Path]) -> Path:
    """Writes a bundle to `file`: the program install.py, followed by a tar of the wheels."""
    with file.open("wb") as stream:
        stream.write(_program("deploy/install.py"))
        with tarfile.open(fileobj=stream, mode="w|", dereference=True) as archive:
            for path in contents:
                archive.add(path, arcname=path.name)
    return file


def preflight(ssh: Ssh, python: str, needs: Needs) -> Findings:
    """Runs preflight.py on a machine, and returns what that machine lacks. Errors: HostFailed."""
    done = ssh.run(_INSTALL, python, stdin=_program("common/preflight.py") + encode(needs))
    try:
        return msgspec.json.decode(done.output.partition(b"\n")[0], type=Findings)
    except msgspec.DecodeError:
        why = done.last_error() if done.code else "a login script reads standard input"
        raise HostFailed(f"cannot be checked with {python}: {why}") from None


def install(ssh: Ssh, remote: RemotePython, name: str, uploads: Uploads) -> None:
    """Installs this release on a machine from the wheels that are sent, or else with the machine's package index.

    Errors: HostFailed.
    """

    def send(file: Path, origin: str) -> None:
        """Runs install.py on the machine with a bundle. `origin` says where dependencies come from."""
        with file.open("rb") as bundle:
            done = ssh.run(_INSTALL, remote.python, name, origin, stdin=bundle, timeout_s=INSTALL_S)
        if done.code:
            raise HostFailed(f"cannot install: {done.last_error()}")

    try:
        send(uploads.with_dependencies(remote), "wheels")
    except HostFailed as first:
        if uploads.offline:
            raise
        try:
            send(uploads.without_dependencies(), "index")
        except HostFailed as second:
            raise HostFailed(f"{first}; with its own package index: {second}") from None
