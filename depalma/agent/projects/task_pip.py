"""What tasks get for `pip` and `python -m pip`: the real pip, but in a virtual environment of their attempt.

That environment sees the packages of the job's Python. So pip installs only what is missing, and it never removes
anything outside of the environment that it runs in. agent/monitor/attempt_packages.py sets the variables.

Any Python of a host may find this file as the module `pip`. It therefore imports nothing of Depalma, and has to work
with Python 3.6.
"""

import fcntl
import importlib.machinery
import importlib.util
import os
import shutil
import site
import subprocess
import sys
import sysconfig

_HERE = os.path.dirname(os.path.abspath(__file__))
#: Holds the agent's pip, for a Python that has none.
_LENT = os.path.join(os.path.dirname(_HERE), "lent")
#: With these, the user says where the packages go.
_PLACE_OPTIONS = ("--user", "--target", "-t", "--prefix", "--root", "--python")
_PLACE_VARIABLES = ("PIP_USER", "PIP_TARGET", "PIP_PREFIX", "PIP_ROOT", "PIP_PYTHON")
_HOW_TO_KEEP = "add it to the project's dependencies, or give the job --with PACKAGE"


def _find_pip(directories: "list[str]") -> "importlib.machinery.ModuleSpec | None":
    return importlib.machinery.PathFinder.find_spec("pip", [entry for entry in directories if entry != _HERE])


def _is_shared_python() -> bool:
    """Returns whether the job was started with this Python, rather than having made or activated it by itself."""
    shared = os.environ.get("DEPALMA_PIP_SHARED", "").split(":")
    shared += [os.path.dirname(os.environ.get(name, "")) for name in ("DEPALMA_PYTHON", "DEPALMA_PIP_PYTHON")]
    if os.path.realpath(os.path.dirname(sys.executable)) in map(os.path.realpath, filter(None, shared)):
        return True
    # The job's path may have only a link or a script that leads to the interpreter, as with pyenv.
    return sys.prefix == sys.base_prefix and not os.path.isdir(f"{sys.prefix}/conda-meta")


def _make_environment(target: str) -> None:
    """Makes the attempt's environment, unless it is there. Errors: OSError."""
    import venv

    packages = sysconfig.get_path("purelib", "posix_prefix", {"base": target})
    os.makedirs(target, exist_ok=True)
    with open(f"{target}/lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # All ranks of a training may run pip at once.
        if os.path.islink(f"{target}/site"):
            if not os.path.isdir(packages):
                raise OSError("this attempt has already installed packages for another version of Python")
            return
        venv.create(target, symlinks=True)
        inherited = [entry for entry in sys.path if entry in (*site.getsitepackages(), site.getusersitepackages())]
        with open(f"{packages}/zz_job.pth", "w") as file:
            file.writelines(f"import site; site.addsitedir({entry!a})\n" for entry in inherited)
        shutil.rmtree(f"{target}/site", ignore_errors=True)
        os.symlink(packages, f"{target}/site")


def main(arguments: "list[str]") -> int:
    """Runs the real pip. Returns its exit code."""
    python, target = sys.executable, os.environ.get("DEPALMA_PIP_TARGET", "")
    options = {word.partition("=")[0] for word in arguments}
    names_place = options.intersection(_PLACE_OPTIONS) or any(map(os.environ.get, _PLACE_VARIABLES))
    is_for_attempt = target and not names_place and (sys.prefix == target or _is_shared_python())
    if is_for_attempt:
        try:
            _make_environment(target)
        except OSError as error:
            sys.exit(f"depalma: pip cannot install here: {error}. To get a package, {_HOW_TO_KEEP}.")
        python = f"{target}/bin/python"
    elif sys.prefix == target:  # pip refuses `--user` in a virtual environment.
        python = shutil.which("python3", path=os.environ.get("DEPALMA_PIP_SHARED")) or python
    # Through the link `site`, pip would not find the scripts of a package that it removes.
    path = [each for each in os.environ.get("PYTHONPATH", "").split(":") if each not in ("", _HERE, f"{target}/site")]
    if _find_pip(sys.path) is None:
        if _find_pip([_LENT]) is None:
            sys.exit(f"depalma: neither this Python nor the host's agent has pip. To get a package, {_HOW_TO_KEEP}.")
        path.append(_LENT)
    variables = {"PIP_DISABLE_PIP_VERSION_CHECK": "1", **os.environ, "PYTHONPATH": ":".join(path)}
    # Descriptors stay open for `pip install -r <(...)`.
    code = subprocess.call([python, "-m", "pip", *arguments], env=variables, close_fds=False)
    if code == 0 and is_for_attempt and "install" in options and options.isdisjoint(("--dry-run", "--help", "-h")):
        sys.stderr.write(f"depalma: pip installs for this attempt only. To keep a package, {_HOW_TO_KEEP}.\n")
    return code


def _import_real_pip() -> None:
    """Lets `import pip` give what it would without this file, as the `pip` program of any environment expects."""
    spec = _find_pip([*sys.path, _LENT])
    if spec is None or spec.loader is None:
        raise ModuleNotFoundError("No module named 'pip'", name="pip")
    sys.modules["pip"] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules["pip"])


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:  # pip has got the signal too, and says so.
        sys.exit(1)
elif __name__ == "pip":
    _import_real_pip()
