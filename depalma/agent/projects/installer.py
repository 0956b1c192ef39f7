"""The program that installs an environment. It runs in the user's sandbox, since building a package runs its code.

The code log's environments are made by it too, outside of any sandbox, since only administrators choose their packages.

```
installer.py install DIGEST GIVEN RUNTIME    GIVEN has its inputs, and RUNTIME the links to Depalma
installer.py prune DIGEST...                 removes what none of these environments needs
```

The working directory is the user's `own/` (directory.py). Only the reason of a failure is printed, and the exit code
says of which kind it is.
"""

from __future__ import annotations

import errno
import hashlib
import os
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import contextmanager
from pathlib import Path

if __name__ == "__main__":  # Started by file name: the package is found above this file.
    sys.path[0] = os.path.abspath(f"{__file__}/../../../..")

import msgspec

from depalma.agent.directory.agent_directory import remove_recursively
from depalma.agent.environments.directory import (
    ACTIVATION,
    BROUGHT,
    DESCRIPTION,
    EXIT_CODES,
    FILE_LIST,
    FROM_OTHER_HOST,
    UNLOCKED,
)
from depalma.agent.environments.pythons import directories_with
from depalma.agent.launch.variables import Variables
from depalma.agent.projects import activation
from depalma.common.files import package_downloads, package_files
from depalma.common.files.package_builds import build_wheel, locked_requirements
from depalma.common.files.package_files import PackageFile, PackageProblem, Target, Unreachable, run_tool, uv_program
from depalma.model.software.environments import FailureKind
from depalma.model.software.projects import BuildSettings, Environment

_DISK_ERRORS = [os.strerror(number) for number in (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO)]
_PRINT_VERSION = "import sys; print('%d.%d.%d' % sys.version_info[:3] + 't' * ('t' in sys.abiflags))"


class GivenFiles:
    """The package files that need no download: those that the client has brought, and those of another host."""

    def __init__(self, brought: Path, archive: Path) -> None:
        self._brought = {path.name: path for path in brought.iterdir()}
        self._archive = archive
        self._members: dict[str, tarfile.TarInfo] = {}
        if archive.exists():
            with tarfile.open(archive, "r:") as opened:
                self._members = {member.name: member for member in opened if member.isfile()}
        self.names = set(filter(package_files.is_file_name, [*self._brought, *self._members]))

    def copy(self, file: PackageFile, directory: Path) -> bool:
        """Copies a file into a directory. Returns False if there is none of its name and hash."""
        if file.name not in self.names:
            return False
        with tempfile.TemporaryDirectory() as temporary:
            copied = Path(temporary, file.name)
            if file.name in self._brought:
                shutil.copyfile(self._brought[file.name], copied)
            else:
                with tarfile.open(self._archive, "r:") as archive, copied.open("wb") as target:
                    source = archive.extractfile(self._members[file.name])
                    assert source is not None
                    shutil.copyfileobj(source, target)
            if not package_downloads.has_right_hash(file, copied):
                return False
            copied.rename(directory / file.name)
        return True


class Installation:
    """Makes one environment, at its final path, because environments cannot be moved."""

    def __init__(self, own: Path, digest: str, given: Path) -> None:
        self._own = own
        self._path = own / digest
        self._python = self._path / "bin" / "python"
        self._wanted = msgspec.json.decode((given / DESCRIPTION).read_bytes(), type=Environment)
        self._given = GivenFiles(given / BROUGHT, given / FROM_OTHER_HOST)
        self._unlocked = sorted(given.glob(f"{UNLOCKED}/*"))
        self._platform = package_files.this_platform()
        self._used: list[Path] = []  #: what another host needs to make the same environment

    def run(self, runtime: Path) -> None:
        """Creates the environment, installs its packages, and lets it import Depalma from `runtime`.

        Errors: PackageProblem, OSError.
        """
        remove_recursively(self._path)
        if self._wanted.conda:
            self._create_with_micromamba()
            activated = activation.activate(self._path) | self._wanted.variables
            (self._path / ACTIVATION).write_bytes(activation.encode(activated))
            variables = Variables(os.environ)
            activation.apply(activated, variables)
            os.environ.update(variables.resolve())  # Builds use conda's compilers.
        else:
            self._create_with_uv()
        if self._wanted.pylock:
            self._install_packages()
        if self._unlocked:
            self._install_unlocked()
        for site in {path.resolve() for path in self._path.glob("lib/python*/site-packages")}:
            lent = [runtime / "site-packages", runtime / site.parent.name / "site-packages"]
            (site / "zz_depalma.pth").write_text("".join(f"{directory}\n" for directory in lent))
        (self._path / FILE_LIST).write_text("".join(f"{path.parent.name}/{path.name}\n" for path in self._used))

    # ------------------------------------------------------------ the interpreter

    def _create_with_uv(self) -> None:
        """Creates an empty virtual environment, after getting the wanted version of Python if this host lacks it."""
        version = self._wanted.python
        Target(version, self._platform)  # This raises an error for an invalid version.
        archives = self._directory_for(f"python {version}")
        try:
            python = self._find_python()
        except PackageProblem:
            self._get_python(archives)
            python = self._find_python()
        self._used += archives.glob("*cpython-*.tar.*")
        run_tool(uv_program(), "venv", "--no-project", "--python", python, self._path)

    def _find_python(self) -> str:
        unpacked = map(str, self._own.glob("pythons/given-*/bin"))
        # uv starts each Python until one fits. The agent's comes first, so tasks are as fast as without a project.
        likely = directories_with(self._wanted.python, f"{sys.base_prefix}/bin:{os.environ['PATH']}")
        variables = {"PATH": os.pathsep.join([*unpacked, *likely, os.environ["PATH"]])}
        words = ["python", "find", "--system", "--no-project", "--", self._wanted.python]
        return run_tool(uv_program(), *words, variables=variables)

    def _get_python(self, archives: Path) -> None:
        """Unpacks the archive that uv has downloaded on another machine, or else has uv download one."""
        version, (machine, libc) = self._wanted.python, self._platform
        system = f"-{machine}-unknown-linux-{'musl' if libc == 'musl' else 'gnu'}"
        name = next((name for name in self._given.names if "cpython-" in name and system in name), None)
        if name is None:
            try:
                variables = {"UV_PYTHON_CACHE_DIR": str(archives)}
                run_tool(uv_program(), "python", "install", "--no-bin", "--", version, variables=variables)
            except PackageProblem as error:
                raise Unreachable(f"this host has no Python {version}, and uv cannot get it\n{error}") from None
            return
        self._given.copy(PackageFile(name, "", ""), archives)
        unpacked = Path(tempfile.mkdtemp(prefix="given-"))
        run_tool("tar", "-xf", archives / name, "-C", unpacked, "--strip-components=1", "--no-same-owner")
        unpacked.rename(self._own / "pythons" / unpacked.name)

    def _create_with_micromamba(self) -> None:
        """Gets the conda packages that were solved for this platform, and installs exactly those, offline."""
        name = self._platform.conda_name
        if name not in self._wanted.conda:
            raise PackageProblem(f"the conda environment was solved for {', '.join(self._wanted.conda)}, not {name}")
        micromamba = self._micromamba()
        files = [package_files.package_file(package.url, package.sha256) for package in self._wanted.conda[name]]
        with _download_threads() as threads:
            paths = list(threads.map(self._have_checked, files))
        self._used += paths
        with _text_file(["@EXPLICIT", *(f"file://{path}" for path in paths)]) as explicit:
            options = ["--yes", "--quiet", "--offline", "--no-rc", "--root-prefix", str(self._own / "mamba")]
            variables = {"HOME": str(self._own / "mamba")}  # micromamba registers environments in HOME.
            run_tool(micromamba, "create", *options, "-p", self._path, "-f", explicit, variables=variables)

    def _micromamba(self) -> Path:
        """Returns the host's micromamba, or else installs the copy that came with the environment's package files."""
        installed = shutil.which("micromamba")
        if installed is not None:
            return Path(installed)
        file = PackageFile(f"micromamba-{self._platform.conda_name}", "", "")
        if not self._given.copy(file, self._own / "mamba"):
            raise FileNotFoundError("this host has no micromamba on the agent's PATH")
        program = self._own / "mamba" / file.name
        program.chmod(0o700)
        return program

    # ------------------------------------------------------------ the packages

    def _install_packages(self) -> None:
        """Installs the lock's wheels as they are downloaded, and then builds and installs its source packages."""
        version = run_tool(self._python, "-I", "-S", "-c", _PRINT_VERSION)
        files = package_files.files_of(self._wanted.pylock, version, self._platform)
        with _download_threads() as threads:
            pending = {threads.submit(self._have, file): file for file in files if file.is_wheel}
            while pending:  # What has arrived is unpacked while the rest is downloaded.
                arrived = wait(pending, return_when=FIRST_COMPLETED).done
                self._install_wheels({each.result(): pending.pop(each) for each in arrived})
        sources = [file for file in files if not file.is_wheel]
        for source in sorted(sources, key=lambda file: self._settings_of(file).needs_environment):
            wheel = self._wheel_of(source, Target(version, self._platform))
            self._run_uv_install([wheel.as_uri()])
            self._used.append(wheel)

    def _install_unlocked(self) -> None:
        """Has uv resolve and install requirements files, with this host's own indexes and logins."""
        files = [f"--requirements={path}" for path in self._unlocked]
        try:
            run_tool(uv_program(), "pip", "install", "--quiet", "--python", self._python, *files)
        except PackageProblem as error:
            details, _, cause = str(error).rpartition("\n")  # uv ends with the cause, which is our headline.
            raise PackageProblem(f"{cause}\n{details}") from None

    def _install_wheels(self, wheels: dict[Path, PackageFile]) -> None:
        """Installs wheels with uv. After a failure it verifies the files, replaces damaged ones, and retries once."""
        requirements = [
            f"{path.as_uri()} --hash=sha256:{file.sha256}" if file.sha256 else path.as_uri()
            for path, file in wheels.items()
        ]
        try:
            self._run_uv_install(requirements)
        except PackageProblem as error:
            if _disk_error(error):
                raise
            for file in wheels.values():  # A wheel from an earlier installation may have been damaged.
                self._have_checked(file)
            self._run_uv_install(requirements)
        self._used += wheels

    def _run_uv_install(self, requirements: list[str]) -> None:
        options = ["--quiet", "--no-config", "--no-index", "--no-deps", "--link-mode=hardlink"]
        with _text_file(requirements) as path:
            run_tool(uv_program(), "pip", "install", *options, "--python", self._python, "-r", path)

    def _have(self, file: PackageFile) -> Path:
        """Returns the path of a package file, after copying or downloading it if it is missing.

        The path is always the same, so uv unpacks the file only once for all environments.
        """
        path = self._directory_of(file) / file.name
        if not path.exists() and not self._given.copy(file, path.parent):
            package_downloads.download_file(file, path)
        return path

    def _have_checked(self, file: PackageFile) -> Path:
        """Returns where a file is, after verifying an existing copy and replacing a damaged one."""
        path = self._directory_of(file) / file.name
        if path.exists() and not package_downloads.has_right_hash(file, path):
            path.unlink()
        return self._have(file)

    def _wheel_of(self, source: PackageFile, target: Target) -> Path:
        """Returns a wheel for a source distribution, which is built only if no machine has done that yet."""
        settings = self._settings_of(source)
        installed = [path for path in self._used if path.suffix == ".whl"]
        directory = self._directory_of(source)
        if settings != BuildSettings():  # A wheel that was built against one torch must not be used with another.
            against = [path.parent.name for path in locked_requirements(settings, installed)]
            identity = directory.name, settings, against, self._wanted.conda
            directory = self._directory_for(msgspec.json.encode(identity).decode())
        built_here = target.wheel_for(source, os.listdir(directory))
        if built_here is not None:
            return directory / built_here
        built_elsewhere = target.wheel_for(source, self._given.names)
        if built_elsewhere is not None:
            self._given.copy(PackageFile(built_elsewhere, "", ""), directory)
            return directory / built_elsewhere
        archive = self._have_checked(source)
        try:
            return build_wheel(archive, str(self._python), directory, settings, installed)
        except PackageProblem as error:
            # Another host may reach the index that has the requirements of the build.
            problem = Unreachable if "Failed to fetch" in str(error) else PackageProblem
            raise problem(f"{source.package} {source.version} has no wheel, and cannot be built\n{error}") from None

    def _settings_of(self, source: PackageFile) -> BuildSettings:
        return self._wanted.builds.get(source.package, BuildSettings())

    def _directory_of(self, file: PackageFile) -> Path:
        """Returns the directory for a package file. Environments share it if the file has a hash or a URL."""
        return self._directory_for(file.sha256 or file.url or f"{self._path.name} {file.name}")

    def _directory_for(self, identity: str) -> Path:
        """Returns the directory in the user's package store that is named by the hash of `identity`, and makes it."""
        directory = self._own / "files" / hashlib.sha256(identity.encode()).hexdigest()[:32]
        directory.mkdir(exist_ok=True)
        return directory


@contextmanager
def _download_threads() -> Iterator[ThreadPoolExecutor]:
    threads = ThreadPoolExecutor(package_downloads.PARALLEL_DOWNLOADS)
    try:
        yield threads
    finally:
        threads.shutdown(wait=False, cancel_futures=True)  # A failure does not wait for other downloads.


@contextmanager
def _text_file(lines: list[str]) -> Iterator[str]:
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
        file.write("\n".join(lines))
        file.flush()
        yield file.name


def prune(own: Path, remaining: list[str]) -> None:
    """Removes the files that no remaining environment was made of, and what installations have left behind."""
    lists = [own / digest / FILE_LIST for digest in remaining]
    needed = {line.partition("/")[0] for path in lists if path.exists() for line in path.read_text().split()}
    unneeded = [directory for directory in (own / "files").iterdir() if directory.name not in needed]
    names = [path.name for directory in unneeded for path in directory.iterdir()]
    packages = {name.partition("-")[0] for name in names if name.endswith(".whl")}
    if packages:
        run_tool(uv_program(), "cache", "clean", "--", *packages)
    run_tool(uv_program(), "cache", "prune")
    for name in names:
        if name.endswith((".conda", ".tar.bz2")):
            (own / "mamba" / "pkgs" / name).unlink(missing_ok=True)
            remove_recursively(own / "mamba" / "pkgs" / name.removesuffix(".conda").removesuffix(".tar.bz2"))
    incomplete = [path for path in own.glob("?" * 64) if path.name not in remaining]
    for directory in (*unneeded, *incomplete, *own.glob("files/*/.*"), own / "tmp"):
        remove_recursively(directory)


def _disk_error(error: Exception) -> str:
    """Returns the words of a full or failing disk that occur in an error's text; empty if there are none."""
    return next((words for words in _DISK_ERRORS if words in str(error)), "")


def kind_of(error: Exception) -> FailureKind:
    """Classifies an installation's failure as the fault of this host, the network or the lock."""
    if isinstance(error, OSError) or _disk_error(error):
        return "host"
    return "network" if isinstance(error, Unreachable) else "lock"


def main(command: str, *arguments: str) -> int:
    """Installs an environment or prunes the user's files, prints any failure, and returns the exit code."""
    own = Path(os.environ["PWD"])  # Unlike `getcwd`, this is the path that tasks use, with its links.
    os.environ.update(UV_CACHE_DIR=f"{own}/cache", UV_PYTHON_INSTALL_DIR=f"{own}/pythons", TMPDIR=f"{own}/tmp")
    tempfile.tempdir = f"{own}/tmp"  # Files are renamed from there, so no other directory would do.
    for name in ("PYTHONPATH", "PYTHONHOME", "VIRTUAL_ENV", "CONDA_PREFIX"):  # They describe the agent's Python.
        os.environ.pop(name, None)
    try:
        for name in ("files", "mamba", "pythons", "tmp"):
            (own / name).mkdir(exist_ok=True)
        if command == "prune":
            prune(own, list(arguments))
        else:
            digest, given, runtime = arguments
            Installation(own, digest, Path(given)).run(Path(runtime))
    except (PackageProblem, OSError, ValueError, msgspec.MsgspecError) as error:
        # The agent reads only the end of a long output, so the headline comes last.
        headline, _, details = str(error).partition("\n")
        if _disk_error(error):
            headline, details = f"the disk cannot take it: {_disk_error(error)}", str(error)
        sys.stderr.write(f"{details}\n{headline}\n")
        return EXIT_CODES[kind_of(error)]
    return 0


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))  # `sys.exit` would wait for the threads that still download.
