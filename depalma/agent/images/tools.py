"""Makes `depalmactl`, the SSH server, `srun` and uv work in any image, even in one without a shell or a C library.

The host's Python and libraries are mounted below `HOST`. The scripts that are written here start them through the
host's dynamic loader, so they need nothing of the image, but see its files as the task does. If the image has `tr`
and `env`, they use these to keep the variables that the shell drops.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
import sysconfig
from pathlib import Path

import depalma
from depalma.agent.environments.lent_packages import lent_packages, replace_link
from depalma.agent.images.launcher import HOST, TOOLS
from depalma.common.files.package_files import uv_program
from depalma.model.attempts.shell_variables import DEFINE_EXEC, EXEC

#: The agent's Python with its packages, and uv, as they are called inside.
PYTHON, UV = f"{TOOLS}/python", f"{TOOLS}/uv"
PROGRAMS = f"{TOOLS}/bin"


def write_tools(directory: Path) -> dict[str, str]:
    """Fills the directory that appears as `TOOLS`. Returns what to mount, as `Launch.lent`. Errors: OSError."""
    loader, libraries = _loader_and_libraries()
    shell, python, uv = map(os.path.realpath, ("/bin/sh", sys.executable, uv_program()))
    library_path = ":".join(HOST + each for each in libraries)
    run = shlex.join([HOST + loader, "--library-path", library_path])

    # A script needs the line `#!LOADER --library-path DIRECTORY SHELL`, but Linux allows only one argument there.
    # An interpreter may itself be a script, though, whose own path then becomes the next argument (execve(2)).
    # So that script gets a path which the loader reads as a list of directories: `TOOLS/libc` and `/loader`.
    replace_link(directory / "ld.so", HOST + loader)
    replace_link(directory / "libc", HOST + os.path.dirname(loader))
    _write(directory / "libc:" / "loader", f"#!{TOOLS}/ld.so --library-path\n")
    for name, command in {
        "python": f"{run} {TOOLS}/venv/bin/python -E",
        "uv": f"{run} {shlex.quote(HOST + uv)}",
        "bin/depalmactl": f"{PYTHON} -I -m depalma.ctl",
    }.items():
        _write(directory / name, f'#!{TOOLS}/libc:/loader {HOST}{shell}\n{DEFINE_EXEC}\n{EXEC} {command} "$@"\n')

    packages = _write_virtual_environment(directory / "venv", python)
    for name, path in lent_packages().items():
        replace_link(directory / name, HOST + os.path.realpath(path))
    needed = {shell, python, uv, *libraries, *packages}
    outermost = [path for path in needed if not any(path.startswith(f"{other}/") for other in needed)]
    return {TOOLS: str(directory)} | {HOST + path: path for path in outermost}


def _loader_and_libraries() -> tuple[str, list[str]]:
    """Returns the dynamic loader of this process, and the directories of the libraries that it has loaded."""
    mapped = re.findall(r"(?m) (/.*\.so[.0-9]*)(?: \(deleted\))?$", os.fsdecode(Path("/proc/self/maps").read_bytes()))
    loader = next((path for path in mapped if re.match(r"ld(64)?[-.]", os.path.basename(path))), None)
    if loader is None:
        raise OSError("images need an agent whose Python is linked dynamically")
    directories = {os.path.dirname(path) for path in mapped if os.path.basename(path).startswith("lib")}
    of_system = os.path.dirname(loader)  # It comes last, as conda's Python has its own copies of some libraries.
    return loader, [*sorted(directories - {of_system}), of_system]


def _write_virtual_environment(directory: Path, python: str) -> list[str]:
    """Lets the agent's Python find its modules below `HOST`. Returns their directories on the host."""
    searched = sys.path if sys.flags.safe_path else sys.path[1:]  # The first is merely where the agent was started.
    packages = [os.path.realpath(path) for path in searched if os.path.isabs(path) and os.path.exists(path)]
    own = os.path.realpath(os.path.dirname(depalma.__file__))
    site = Path(sysconfig.get_path("purelib", "venv", {"base": str(directory)}))
    replace_link(directory / "bin" / "python", HOST + python)
    _write(directory / "pyvenv.cfg", f"home = {HOST}{os.path.dirname(python)}\ninclude-system-site-packages = false\n")
    _write(site / "host.pth", "".join(f"{HOST}{path}\n" for path in (*packages, os.path.dirname(own))))
    return [own, *packages]


def _write(path: Path, text: str) -> None:
    """Atomically replaces a file by an executable one with this text."""
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_name(f"{path.name}.new")
    new.write_bytes(os.fsencode(text))
    new.chmod(0o755)
    new.rename(path)  # Commands of an earlier agent may be using the file.
