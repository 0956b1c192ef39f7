"""Finds the files of NVIDIA's driver. They must match the host's kernel module, so no image can bring them.

Generic libraries such as libGL are left out, since the host's may not work with the image's C library. ROCm needs
nothing from the host but its devices. Standard library only.
"""

from __future__ import annotations

import contextlib
import glob
import os
import re
import shutil
import subprocess

from depalma.agent.images.cuda_compatibility import compatibility_directory
from depalma.agent.images.vendor_files import optix_files, paths_in_image, read_vendor_files

_LIBRARY = re.compile(
    r"lib(cuda|cudadebugger|nvcuvid|nvoptix|dxcore|nvidia-(?!container|gtk)[\w-]+|\w+_nvidia)\.so[.0-9]*"
)
_PROGRAMS = ("nvidia-smi", "nvidia-debugdump", "nvidia-cuda-mps-control", "nvidia-cuda-mps-server")
#: The variable PATH is already that of the image.
_HOST_PATH = "/usr/bin:/usr/local/bin:/usr/sbin:/sbin:/usr/lib/wsl/lib"
#: Where glibc looks without a cache: on Debian and Ubuntu, and on Red Hat and SUSE.
_LOADER_DIRECTORIES = ("/usr/lib", "/usr/lib64")
#: So many bytes of an ELF file say whether it is for 32 or 64 bits.
_ELF_CLASS_BYTES = 5


class HostDriver:
    """The NVIDIA driver of the host, to appear in the image's directory `inside`.

    It has to be created before the root changes, since it reads the host's files.
    """

    def __init__(self, inside: str) -> None:
        self._inside = inside
        self._files = _driver_files()
        self._vendor_files = read_vendor_files(self._files)
        cuda = self._files.get("lib/libcuda.so.1")
        self._cuda_name = os.path.basename(os.path.realpath(cuda)) if cuda else ""

    def mounts(self) -> dict[str, str]:
        """Returns paths on the host by their paths in the image. The root must still be the host's."""
        return {f"{self._inside}/{name}": path for name, path in self._files.items()} | optix_files()

    def vendor_files(self) -> dict[str, bytes]:
        """Returns the files to write, by their paths. The image must be the root."""
        return paths_in_image(self._vendor_files)

    def link_compatibility_libraries(self, python: str) -> None:
        """Makes `compat` a link to the image's own libcuda, if that is newer and works. Errors: OSError."""
        if self._cuda_name and (directory := compatibility_directory(self._cuda_name, python)):
            os.symlink(directory, f"{self._inside}/compat")

    def link_for_loader(self) -> None:
        """Links the libraries into the loader's own directories, for scripts that overwrite LD_LIBRARY_PATH.

        The image must be the root. Its own libraries of the same names stay.
        """
        directories = f"{self._inside}/compat", f"{self._inside}/lib"
        libraries = [path for each in directories for path in glob.glob(f"{each}/*.so*")]
        for directory in _LOADER_DIRECTORIES:
            with contextlib.suppress(OSError):  # The image lacks it, or it is read-only.
                if os.stat(directory).st_dev == os.stat("/").st_dev:  # A shared folder must not get them.
                    for library in libraries:
                        with contextlib.suppress(FileExistsError):
                            os.symlink(library, os.path.join(directory, os.path.basename(library)))


def _driver_files() -> dict[str, str]:
    """Returns the paths on the host, by names such as `lib/libcuda.so.1` and `bin/nvidia-smi`."""
    found = {f"bin/{name}": path for name in _PROGRAMS if (path := shutil.which(name, path=_HOST_PATH))}
    own_class = _elf_class("/proc/self/exe")
    for path in _libraries():
        name = os.path.basename(path)
        if _LIBRARY.fullmatch(name) and "/stubs/" not in path and _elf_class(path) == own_class:
            found.setdefault(f"lib/{name}", path)
    if "lib/libcuda.so.1" in found:  # Triton links with -lcuda.
        found.setdefault("lib/libcuda.so", found["lib/libcuda.so.1"])
    return found


def _libraries() -> list[str]:
    """Returns the host's libraries in the order in which its loader looks for them."""
    paths = []
    for directory in filter(os.path.isabs, os.environ.get("LD_LIBRARY_PATH", "").split(":")):
        with contextlib.suppress(OSError):
            paths += [os.path.join(directory, name) for name in os.listdir(directory)]
    if ldconfig := shutil.which("ldconfig", path=_HOST_PATH):
        listing = subprocess.run([ldconfig, "-p"], stdin=subprocess.DEVNULL, capture_output=True, check=False).stdout
        paths += re.findall(r" => (.+)", os.fsdecode(listing))
    return paths


def _elf_class(path: str) -> bytes:
    """Returns the first bytes of an ELF file, which tell 32 from 64 bits; empty if the file cannot be read."""
    try:
        with open(path, "rb") as file:
            return file.read(_ELF_CLASS_BYTES)
    except OSError:
        return b""
