"""A package whose own build backend has the habits of setuptools and setuptools-scm, but needs no index."""

from __future__ import annotations

_BACKEND = """
import os, pathlib, shutil, subprocess, tarfile, zipfile

def prepare():
    version = subprocess.run(["git", "describe", "--tags", "--dirty=+dirty"], capture_output=True, text=True).stdout
    version = version.strip() or "0"
    pathlib.Path(NAME, "version.py").write_text(f"VERSION = {version!r}")
    os.makedirs(f"{NAME}.egg-info", exist_ok=True)
    if HEADER:
        shutil.copy(HEADER, f"{NAME}/fast.so")
    shutil.copytree(NAME, f"build/{NAME}", dirs_exist_ok=True)
    return version

def build_wheel(target, *_, editable=False):
    version, tag = prepare(), "py3-none-" + (f"linux_{os.uname().machine}" if HEADER else "any")
    name, info = f"{NAME}-{version}-{tag}.whl", f"{NAME}-{version}.dist-info"
    with zipfile.ZipFile(f"{target}/{name}", "w") as wheel:
        if editable:
            wheel.writestr(f"{NAME}.pth", os.getcwd())
        else:
            for file in os.listdir(f"build/{NAME}"):
                wheel.write(f"build/{NAME}/{file}", f"{NAME}/{file}")
        metadata = f"Metadata-Version: 2.1\\nName: {NAME}\\nVersion: {version}\\nRequires-Dist: apple\\n"
        wheel.writestr(f"{info}/METADATA", metadata)
        wheel.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: {tag}\\n")
        wheel.writestr(f"{info}/RECORD", "")
    return name

def build_editable(target, *_):
    return build_wheel(target, editable=True)

def build_sdist(target, *_):
    name = f"{NAME}-{prepare()}"
    with tarfile.open(f"{target}/{name}.tar.gz", "w:gz", dereference=True) as archive:
        archive.add(NAME, f"{name}/{NAME}")
    return f"{name}.tar.gz"
"""


def built_package(name: str, header: str = "") -> dict[str, str]:
    """Returns its files. A build writes `version.py` from Git, reuses `build`, and turns `header` into `fast.so`."""
    build_system = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n"
    return {
        "pyproject.toml": f"[project]\nname = '{name}'\ndynamic = ['version', 'dependencies']\n{build_system}",
        "backend.py": f"NAME, HEADER = {name!r}, {header!r}\n{_BACKEND}",
        ".gitignore": "build/\n*.so\n*.egg-info/\nversion.py\n__pycache__/\n",
        f"{name}/__init__.py": "",
    }
