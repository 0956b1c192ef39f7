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
from collections.abc import Container, Mapping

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
#: Where NVIDIA's CUDA images have the libraries, and where NGC's images have them.
_DIRECTORIES = ("/usr/local/cuda/compat", "/usr/local/cuda/compat/lib.real")
_VERSIONED_LIBRARY = re.compile(r"libcuda\.so\.([0-9]+(?:\.[0-9]+)+)")
_PROBE_S = 30
_PROBE = f"import ctypes, signal, sys; signal.alarm({_PROBE_S}); sys.exit(ctypes.CDLL(sys.argv[1]).cuInit(0) != 0)"
#: The directories of vendor files, each with the places where its loader looks. A new file goes to the first place.
_PLACES = {
    "glvnd/egl_vendor.d": ("/usr/share", "/etc"),
    "egl/egl_external_platform.d": ("/usr/share", "/etc"),
    "vulkan/icd.d": ("/etc", "/usr/local/share", "/usr/share"),
    "vulkan/implicit_layer.d": ("/etc", "/usr/local/share", "/usr/share"),
    "OpenCL/vendors": ("/etc",),
}
_OPTIX = "nvidia/nvoptix.bin"
_FILE_NAME = re.compile(r"[\w-]*nvidia[\w-]*\.(json|icd)")
_LIBRARY_PATH = re.compile(rb'(?:[^"\s]*/)?(lib[\w-]+\.so[.0-9]*)')


class HostDriver:
    """The NVIDIA driver of the host, to appear in the image's directory `inside`.

    It has to be created before the root changes, since it reads the host's files.
    """

    def __init__(self, inside: str) -> None:
        self._inside = inside
        self._files = _driver_files()
        self._vendor_files = _read_vendor_files(self._files)
        cuda = self._files.get("lib/libcuda.so.1")
        self._cuda_name = os.path.basename(os.path.realpath(cuda)) if cuda else ""

    def mounts(self) -> dict[str, str]:
        """Returns paths on the host by their paths in the image. The root must still be the host's."""
        return {f"{self._inside}/{name}": path for name, path in self._files.items()} | _optix_files()

    def vendor_files(self) -> dict[str, bytes]:
        """Returns the files to write, by their paths. The image must be the root."""
        return _paths_in_image(self._vendor_files)

    def link_compatibility_libraries(self, python: str) -> None:
        """Makes `compat` a link to the image's own libcuda, if that is newer and works. Errors: OSError."""
        if self._cuda_name and (directory := _compatibility_directory(self._cuda_name, python)):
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


def _compatibility_directory(host_library: str, python: str) -> str:
    """Returns the image's directory with a libcuda that is newer than the host's and works; empty if there is none.

    The image must be the root. `host_library` is a name such as `libcuda.so.550.54.15`. Errors: OSError.

    Such forward compatibility libraries let a newer CUDA run on an older driver, but only with some cards and driver
    branches. On others they make CUDA fail even where the host's own library would work, so they are tried first.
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


# ------------------------------------------------------------
# Gives an image the vendor files through which the loaders of EGL, Vulkan and OpenCL discover NVIDIA's libraries.
#
# The selection is that of NVIDIA's container toolkit.


def _data_directories() -> list[str]:
    """Returns where the host's driver may have installed its data files."""
    configured = filter(os.path.isabs, os.environ.get("XDG_DATA_DIRS", "").split(":"))
    return ["/etc", *configured, "/usr/local/share", "/usr/share"]


def _optix_files() -> dict[str, str]:
    """Returns the host's file that OptiX's denoiser reads, by its path in an image. It is too large to be copied."""
    paths = filter(os.path.isfile, (f"{top}/{_OPTIX}" for top in _data_directories()))
    return next(({f"/usr/share/{_OPTIX}": path} for path in paths), {})


def _read_vendor_files(driver_files: Container[str]) -> dict[str, bytes]:
    """Returns the host's vendor files whose libraries the image gets, by names such as `OpenCL/vendors/nvidia.icd`."""
    found: dict[str, bytes] = {}
    for top in _data_directories():
        for directory in _PLACES:
            for path, name in _nvidia_files(f"{top}/{directory}").items():
                # The host's own loader would skip an unreadable file too.
                with contextlib.suppress(OSError), open(path, "rb") as file:
                    contents = file.read()
                    if any(f"lib/{os.fsdecode(each)}" in driver_files for each in _LIBRARY_PATH.findall(contents)):
                        # Fedora names libraries by absolute paths, which the image does not have.
                        found.setdefault(f"{directory}/{name}", _LIBRARY_PATH.sub(rb"\1", contents))
    return found


def _paths_in_image(vendor_files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Returns where to write the files, once the image is the root.

    A file takes the place of the image's own copy, because a loader that finds both lists each card twice.
    """
    placed = {}
    for relative_path, contents in vendor_files.items():
        directory, name = os.path.split(relative_path)
        places = [os.path.realpath(f"{top}/{directory}") for top in _PLACES[directory]]
        copies = (path for place in places for path, found in _nvidia_files(place).items() if found == name)
        placed[next(copies, f"{places[0]}/{name}")] = contents
    return placed


def _nvidia_files(directory: str) -> dict[str, str]:
    """Returns the usual name of each file by its path. Of `nvidia_icd.MACHINE.json`, only this machine's counts."""
    try:
        names = sorted(os.listdir(directory))
    except OSError:
        return {}
    usual = {f"{directory}/{name}": name.replace(f".{os.uname().machine}.", ".") for name in names}
    return {path: name for path, name in usual.items() if _FILE_NAME.fullmatch(name)}
