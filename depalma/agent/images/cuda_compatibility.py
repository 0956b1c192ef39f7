"""Chooses an image's forward compatibility libraries, which let a newer CUDA run on an older driver.

They support only some cards and driver branches. On others they make CUDA fail even where the host's own library would
work, so they are tried before they are used. Standard library only.
"""

from __future__ import annotations

import contextlib
import os
import re

#: Where NVIDIA's CUDA images have the libraries, and where NGC's images have them.
_DIRECTORIES = ("/usr/local/cuda/compat", "/usr/local/cuda/compat/lib.real")
_VERSIONED_LIBRARY = re.compile(r"libcuda\.so\.([0-9]+(?:\.[0-9]+)+)")
_PROBE_S = 30
_PROBE = f"import ctypes, signal, sys; signal.alarm({_PROBE_S}); sys.exit(ctypes.CDLL(sys.argv[1]).cuInit(0) != 0)"


def compatibility_directory(host_library: str, python: str) -> str:
    """Returns the image's directory with a libcuda that is newer than the host's and works; empty if there is none.

    The image must be the root. `host_library` is a name such as `libcuda.so.550.54.15`. Errors: OSError.
    """
    for directory in _DIRECTORIES:
        names = []
        with contextlib.suppress(OSError):  # Most images have no such directory.
            names = os.listdir(directory)
        is_newer = any(_version(name) > _version(host_library) for name in names)
        if is_newer and _initializes(f"{directory}/libcuda.so.1", python):
            return directory
    return ""


def _version(name: str) -> list[int]:
    match = _VERSIONED_LIBRARY.fullmatch(name)
    return [int(number) for number in match[1].split(".")] if match else []


def _initializes(library: str, python: str) -> bool:
    """Returns whether `cuInit` succeeds with this libcuda. A child process tries it, with a time limit."""
    of_cuda = {name: value for name, value in os.environ.items() if name.startswith("CUDA_")}
    silent = [(os.POSIX_SPAWN_OPEN, descriptor, os.devnull, os.O_RDWR, 0) for descriptor in range(3)]
    pid = os.posix_spawn(python, [python, "-I", "-c", _PROBE, library], of_cuda, file_actions=silent)
    return os.waitpid(pid, 0)[1] == 0
