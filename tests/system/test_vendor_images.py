"""An image like NVIDIA's on hosts with different drivers. The loaders are real; the driver is a stand-in."""

from __future__ import annotations

import ctypes.util
import io
import json
import os
import re
import signal
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from depalma import JobHandle, LocalCluster
from depalma.model.images import IMAGE_COMMAND
from tests.support.gpus import Device, Nvml
from tests.support.images import Layout, Member, member, missing_programs, run, symlink, tar_of
from tests.support.vendor_wheels import wheel
from tests.system.calm import CALM, START_S

MISSING = missing_programs() + [name for name in ("EGL", "vulkan", "OpenCL") if not ctypes.util.find_library(name)]
pytestmark = [pytest.mark.skipif(bool(MISSING), reason=f"not installed: {MISSING}"), pytest.mark.timeout(300)]

DRIVERS = {"h1": ("550.54.15", 12040), "h2": ("580.65.06", 13000)}
VENDOR_LIBRARIES = ("libEGL_nvidia.so.0", "libGLX_nvidia.so.0", "libnvidia-opencl.so.1")
#: A library that says when it is loaded. 804 is the error of compatibility libraries on an unsupported card.
LIBRARY = """
#include <stdio.h>
#include <stdlib.h>
__attribute__((constructor)) static void announce(void) { puts(NAME); }
int cuInit(int flags) { return getenv("CUDA_UNSUPPORTED_CARD") ? 804 : 0; }
"""
ASK_LOADERS = """
from ctypes import CDLL, byref, c_uint
CDLL("libEGL.so.1").eglGetDisplay(None)
CDLL("libvulkan.so.1").vkEnumerateInstanceExtensionProperties(None, byref(c_uint()), None)
CDLL("libOpenCL.so.1").clGetPlatformIDs(0, None, byref(c_uint()))
"""
LOAD_CUDA = ["python3", "-c", "import ctypes; ctypes.CDLL('libcuda.so.1')"]


def compile_library(path: Path) -> bytes:
    run("gcc", "-shared", "-fPIC", f'-DNAME="{path.name}"', "-x", "c", "-o", path, "-", stdin=LIBRARY)
    return path.read_bytes()


def manifest(library: object) -> str:
    return json.dumps({"file_format_version": "1.0.0", "ICD": {"library_path": str(library), "api_version": "1.3.277"}})


def install_driver(directory: Path, version: str, cuda: int) -> None:
    Nvml(directory, Device(f"GPU-{cuda}", "RTX 4090", 24)).set_driver(version, cuda)
    for name in (*VENDOR_LIBRARIES, f"libcuda.so.{version}"):
        compile_library(directory / name)
    (directory / "libcuda.so.1").symlink_to(f"libcuda.so.{version}")
    for path, text in {
        "glvnd/egl_vendor.d/10_nvidia.json": manifest("libEGL_nvidia.so.0"),
        f"vulkan/icd.d/nvidia_icd.{os.uname().machine}.json": manifest(directory / "libGLX_nvidia.so.0"),
        "vulkan/icd.d/nvidia_icd.i686.json": manifest("/usr/lib/libGLX_nvidia.so.0"),
        "OpenCL/vendors/nvidia.icd": "libnvidia-opencl.so.1\n",
        "nvidia/nvoptix.bin": "weights",
    }.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_text(text)


def python_and_loaders() -> list[Member]:
    """Copies them from this machine, which is much faster than building a distribution."""
    standard = Path(run("/usr/bin/python3", "-c", "import os; print(os.__file__)").strip()).parent
    loaders = re.findall(r"lib(?:EGL|vulkan|OpenCL)\.so\.1 .* => (.+)", run("/sbin/ldconfig", "-p"))
    binaries = ["/usr/bin/python3", "/bin/sh", *loaders, *standard.glob("lib-dynload/_ctypes.*")]
    libraries = re.findall(r"(/\S+) \(0x", run("ldd", *binaries))
    modules = [path for path in standard.rglob("*.py") if "test" not in path.parts]
    paths = sorted(set(map(Path, (*binaries, *libraries, *modules))))
    return [member(str(path)[1:], path.read_bytes(), mode=0o755) for path in paths]


@pytest.fixture(scope="module")
def image(tmp_path_factory) -> str:
    top = tmp_path_factory.mktemp("image")
    torch = zipfile.ZipFile(io.BytesIO(wheel("torch", "2.6.0a0+nv25")))
    plain = zipfile.ZipFile(io.BytesIO(wheel("plain", "1", module="dropped")))
    of_pip = run("/usr/bin/python3", "-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip("/\n")
    layer = tar_of(
        *(member(f"{of_pip}/{name}", plain.read(name)) for name in plain.namelist()),
        member("wheels/plain-2-py3-none-any.whl", wheel("plain", "2")),
        *python_and_loaders(),
        *(member(f"usr/lib/python3/dist-packages/{name}", torch.read(name)) for name in torch.namelist()),
        member("etc/uv/uv.toml", b'offline = true\nno-index = true\nfind-links = ["/wheels"]'),
        member("wheels/torch-2.7-py3-none-any.whl", wheel("torch", "2.7")),
        member("wheels/trainer-1-py3-none-any.whl", wheel("trainer", "1", "torch>=2.6")),
        member("usr/share/vulkan/icd.d/nvidia_icd.json", manifest("/gone/libGLX_nvidia.so.0").encode()),
        member("usr/local/cuda/compat/libcuda.so.580.65.5", compile_library(top / "of-the-image")),
        symlink("usr/local/cuda/compat/libcuda.so.1", "libcuda.so.580.65.5"),
    )
    Layout(top / "layout").add("vendor", layer, config=("env=NVIDIA_REQUIRE_CUDA=cuda>=13.0 brand=tesla,driver>=550",))
    return str(top / "layout")


@pytest.fixture(scope="module")
def cluster(start_cluster, tmp_path_factory) -> Iterator[LocalCluster]:
    top = tmp_path_factory.mktemp("vendor")
    made = start_cluster(masters=1, agents=2, slots=2, directory=top / "cluster", settings=CALM, start_s=START_S)
    made._fork_server = None  # A fork would ignore the program that sets the variables.
    try:
        for entry in [each for each in made.processes if each.id in DRIVERS]:
            driver = top / entry.id
            install_driver(driver, *DRIVERS[entry.id])
            made.kill(entry.id, signal.SIGTERM)
            entry.argv = ["/usr/bin/env", f"LD_LIBRARY_PATH={driver}", f"XDG_DATA_DIRS={driver}", *entry.argv]
            made.restart(entry.id, wait_s=START_S)
        yield made
    finally:
        assert made.stop() == []


def output_of(job: JobHandle) -> str:
    assert job.wait(100).state == "succeeded", (job.tasks()[0].error, job.logs(stream="stderr"))
    return job.logs().strip()


def test_a_job_waits_for_a_new_driver_and_why_says_so(client, ctl, image, wait_until):
    waiting = client.command(LOAD_CUDA, image=image, gpus=1, on_host="h1")
    job = client.command(LOAD_CUDA, image=image, gpus=1)
    assert (output_of(job), job.tasks()[0].host, job.view().warnings) == ("libcuda.so.580.65.06", "h2", ())
    wait_until(
        lambda: " ".join(ctl("why", str(waiting.id)).stdout.split()),
        lambda text: "driver 550.54.15 (CUDA 12.4)" in text and "image does not accept" in text,
    )
    waiting.cancel()


@pytest.mark.parametrize(
    ("card", "loaded"), [({}, "of-the-image"), ({"CUDA_UNSUPPORTED_CARD": "1"}, "libcuda.so.550.54.15")]
)
def test_compatibility_libraries_are_used_only_if_they_work(client, image, card, loaded):
    job = client.command(
        LOAD_CUDA, image=image, gpus=1, env={"NVIDIA_REQUIRE_CUDA": "brand=geforce,arch=8.6,driver<551"} | card
    )
    assert output_of(job) == loaded
    assert "is older than the image's CUDA" in job.view().warnings[0]


def test_the_loaders_of_egl_vulkan_and_opencl_find_the_driver(client, image):
    loaded = output_of(client.command(["python3", "-c", ASK_LOADERS], image=image, gpus=1))
    assert set(loaded.split()) == set(VENDOR_LIBRARIES)
    look = "test ! -e /etc/vulkan && test -s /usr/share/nvidia/nvoptix.bin && cd /usr/share/vulkan/icd.d && echo *"
    assert output_of(client.command(["sh", "-c", look], image=image, gpus=1)) == "nvidia_icd.json"


def test_the_next_call_gets_a_rebuilt_image(cluster, tmp_path):
    layout = Layout(tmp_path / "layout")
    compiled = Path("/usr/lib").glob("python3*/lib-dynload/*.so")  # Workers need some of these.
    layers = tar_of(*python_and_loaders()), tar_of(*(member(str(path)[1:], path.read_bytes()) for path in compiled))
    layout.add("app", *layers, config=("env=BUILD=old",))
    with cluster.client(image=layout.path) as client:
        assert client.submit("os:getenv", "BUILD").result(100) == "old"
        run("umoci", "config", "--image", f"{layout.path}:app", "--config.env=BUILD=new")
        assert client.submit("os:getenv", "BUILD").result(100) == "new"


def test_packages_for_a_python_below_tmp_are_refused(client, tmp_path):
    environment = symlink("tmp/env/bin/python3", "/usr/bin/python3"), member("tmp/env/pyvenv.cfg", b"home = /usr/bin")
    layout = Layout(tmp_path / "layout")
    layout.add("temporary", tar_of(*python_and_loaders(), *environment))
    job = client.command(["true"], image=layout.path, python="/tmp/env/bin/python3", packages=["plain"])
    assert job.wait(100).state == "failed"
    assert "packages cannot be added to /tmp/env" in job.tasks()[0].error


def test_a_dependency_does_not_replace_the_vendors_torch(client, image):
    job = client.command(["python3", "-V"], image=image, packages=["trainer"])
    assert job.wait(100).state == "failed"
    assert "The image keeps torch==2.6.0a0+nv25" in job.tasks()[0].error


def test_every_job_says_what_was_replaced(client, image, wait_until):
    command = ["python3", "-c", "import torch; print(torch.VERSION)"]
    options = {"image": image, "packages": ["trainer", "torch==2.7"]}
    warning = "among the added packages, torch 2.7 replaces the image's 2.6.0a0+nv25"
    for host in DRIVERS:
        job = client.command(command, on_host=host, **options)
        assert (output_of(job), job.view().warnings) == ("2.7", (warning,))
    running = client.command(["python3", "-c", "import signal; signal.pause()"], **options)
    wait_until(lambda: running.logs(stream="stderr"), lambda text: warning in text)
    running.cancel()


def test_a_job_says_which_other_python_of_its_image_lacks_the_added_packages(client, tmp_path):
    files = [member("plain-2-py3-none-any.whl", wheel("plain", "2")), *python_and_loaders()]
    for prefix in ("opt/conda/envs/lab", "opt/pipx/venvs/black"):
        files += [symlink(f"{prefix}/bin/python3", "/usr/bin/python3"), member(f"{prefix}/lib/python3/site-packages/")]
    layout = Layout(tmp_path / "layout")
    layout.add("two", tar_of(member("etc/uv/uv.toml", b'no-index = true\nfind-links = ["/"]'), *files))
    options = {"image": layout.path, "packages": ["plain"]}
    (warning,) = client.command(["python3", "-V"], **options).wait(100).view().warnings
    assert "all go to /usr/bin/python3, and none to /opt/conda/envs/lab/bin/python3 (" in warning
    chosen = client.command(["python3", "-c", "import plain"], python="/usr/bin/python3", **options)
    assert (output_of(chosen), chosen.view().warnings) == ("", ())


def test_a_command_says_that_the_python_on_its_path_is_not_the_chosen_one(ctl, tmp_path):
    files = [
        *python_and_loaders(),
        symlink("opt/env/bin/python3", "/usr/bin/python3"),
        symlink("opt/env/bin/python3.11", "/usr/bin/python3"),
        symlink("usr/bin/python3.11", "python3"),
        member("opt/env/bin/python", b"a copy, as of `venv --copies`", mode=0o755),
        member("opt/env/pyvenv.cfg", b"home = /usr/bin"),
        member("opt/start", b'#!/bin/sh\nexec "$@"', mode=0o755),
        member("opt/plain-2-py3-none-any.whl", wheel("plain", "2")),
        member("etc/uv/uv.toml", b'no-index = true\nfind-links = ["/opt"]'),
    ]
    layout = Layout(tmp_path / "layout")
    layout.add("two", tar_of(*files))
    (tmp_path / "fit.py").write_text("")

    def said(python, *words):
        return ctl("run", "-q", "--image", str(layout.path), "--python", python, *words).stderr

    chosen = "/opt/env/bin/python3"
    for words in (
        ["python3 -V"],
        [f"{chosen} -V; python3 -V"],
        [str(tmp_path / "fit.py")],
        ["--entrypoint", "/opt/start", "--with", "plain", "--", "python3", "-V"],
    ):
        assert f"`python3` on the task's PATH is /usr/bin/python3, not the {chosen}" in said(chosen, *words)
    hidden = said("python3.11", "--env", "PATH=/opt/env/bin:/usr/bin", "python3 -V")
    assert "is /opt/env/bin/python, not the /usr/bin/python3.11 of --python" in hidden
    assert "does not find the python3.1 of --python" in said("3.1", "--", "python3", "-V")
    assert said("/usr/bin/python3", "--", "python3", "-V") == ""
    assert said(chosen, "--env", "PATH=/opt/env/bin", "python3 -V") == ""
    assert said("env/bin/python3", "--cwd", "/opt", "--env", "PATH=/opt/env/bin", "python3 -V") == ""


@pytest.mark.parametrize(
    ("first_line", "is_missing"), [("/usr/bin/python2", True), ("/usr/bin/python3", False), ("/bin/env python", True)]
)
def test_a_script_runs_with_the_images_python_if_its_own_is_missing(ctl, image, tmp_path, first_line, is_missing):
    (tmp_path / "fit.py").write_text(f"#!{first_line}\nimport sys; print(sys.executable)\n")
    done = ctl("run", "--image", image, "fit.py")
    assert done.stdout.endswith("/python3\n") if is_missing else done.stdout == f"{first_line}\n"
    assert "warning" not in done.stderr


def test_a_package_that_pip_has_installed_in_the_image_is_replaced_whole(client, image):
    program = "import importlib.util, plain; print(plain.VERSION, importlib.util.find_spec('dropped'))"
    for host in DRIVERS:
        job = client.command(["python3", "-c", program], image=image, packages=["plain==2"], on_host=host)
        assert output_of(job) == "2 None"
        assert job.view().warnings == ("among the added packages, plain 2 replaces the image's 1",)


@pytest.mark.parametrize(("package", "module"), [("plain==2", "plain"), ("trainer", "trainer")])
def test_a_job_says_that_its_entry_point_may_hide_the_added_packages(client, tmp_path, package, module):
    of_image = zipfile.ZipFile(io.BytesIO(wheel("plain", "1")))
    layer = tar_of(
        *python_and_loaders(),
        *(member(f"usr/lib/python3/dist-packages/{name}", of_image.read(name)) for name in of_image.namelist()),
        *(member(f"{name}-2-py3-none-any.whl", wheel(name, "2")) for name in ("plain", "trainer")),
        member("etc/uv/uv.toml", b'no-index = true\nfind-links = ["/"]'),
        member("opt/ros/setup", b'#!/bin/sh\nexport PYTHONPATH=/opt/ros; exec "$@"', mode=0o755),
        member(f"opt/ros/{module}.py", b"VERSION = 'ros'"),
    )
    layout = Layout(tmp_path / "layout")
    layout.add("ros", layer, config=("entrypoint=/opt/ros/setup",))
    command = ["python3", "-c", f"import {module}; print({module}.VERSION)"]

    hidden = client.command(command, image=layout.path, packages=[package])
    assert output_of(hidden) == "ros"
    (warning,) = hidden.view().warnings
    assert "if the entry point changes PYTHONPATH or activates another Python" in warning
    assert ("plain 2 replaces the image's 1" in warning) == (module == "plain")

    direct = client.command(command, image=layout.path, packages=[package], entrypoint="")
    assert output_of(direct) == "2"
    assert "entry point" not in "".join(direct.view().warnings)


def test_a_job_says_which_files_and_programs_of_its_image_are_covered(client, tmp_path):
    site = run("/usr/bin/python3", "-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip("/\n")
    old = zipfile.ZipFile(io.BytesIO(wheel("plain", "1", module="shared")))
    other = zipfile.ZipFile(io.BytesIO(wheel("other", "1", module="shared")))
    files = {f"{site}/{name}": each.read(name) for each in (old, other) for name in each.namelist()}
    files |= dict.fromkeys(("usr/local/bin/solve", "usr/local/bin/same", "usr/bin/tool"), b"old")
    scripts = {"scripts/solve": "new", "scripts/same": "old", "scripts/tool": "new", "scripts/added": "new"}
    layer = tar_of(
        *python_and_loaders(),
        *(member(path, data, mode=0o755) for path, data in files.items()),
        member("plain-2-py3-none-any.whl", wheel("plain", "2", data=scripts)),
        member("etc/uv/uv.toml", b'no-index = true\nfind-links = ["/"]'),
    )
    layout = Layout(tmp_path / "layout")
    layout.add("programs", layer)
    (warning,) = client.command(["python3", "-V"], image=layout.path, packages=["plain==2"]).wait(100).view().warnings
    assert warning.split("; ") == [
        "among the added packages, plain 2 replaces the image's 1",
        "plain 2 hides the image's /usr/bin/tool on PATH",
        "plain 2 overwrites the image's /usr/local/bin/solve",
        f"the installation removes the image's /{site}/shared.py",
    ]


def test_a_job_says_which_modules_its_own_path_puts_before_the_added_packages(client, tmp_path):
    files = [member("plain-2-py3-none-any.whl", wheel("plain", "2")), member("opt/p/plain.py", b"VERSION = 1")]
    files.append(member("opt/p/main.py", b"import plain; print(plain.VERSION)"))
    settings = member("etc/uv/uv.toml", b'no-index = true\nfind-links = ["/"]')
    layout = Layout(tmp_path / "layout")
    layout.add("hiding", tar_of(settings, *files, *python_and_loaders()))
    command = ["python3", "-c", "import plain; print(plain.VERSION)"]
    options = {"image": layout.path, "packages": ["plain"]}
    healthy = client.command(command, env={"PYTHONPATH": ".:src", "HOME": "/tmp"}, **options)
    assert (output_of(healthy), healthy.view().warnings) == ("2", ())
    for choice in ({"env": {"PYTHONPATH": "/opt/p"}}, {"cwd": "/opt/p"}):
        job = client.command(command, **options, **choice)
        assert output_of(job) == "1"
        assert "the image's /opt/p/plain.py in place of" in " ".join(job.view().warnings)

    layout = Layout(tmp_path / "application")
    layer = tar_of(settings, *files, *python_and_loaders())
    layout.add("application", layer, config=("workingdir=/opt/p", "cmd=python3", "cmd=-m", "cmd=main"))
    job = client.command([IMAGE_COMMAND], image=layout.path, packages=["plain"], outputs=["*.txt"])
    assert "the image's /opt/p/plain.py in place of" in " ".join(job.wait(60).view().warnings)
