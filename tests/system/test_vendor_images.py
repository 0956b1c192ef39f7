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
from depalma.model.software.images import IMAGE_COMMAND
from tests.support.gpus import Device, Nvml
from tests.support.images import Layout, Member, member, missing_programs, run, symlink, tar_of
from tests.support.package_server import serving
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
NEWER_PLAIN = wheel("plain", "2")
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
        member("wheels/plain-2-py3-none-any.whl", NEWER_PLAIN),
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
            words = [word for word in entry.argv if word != "--no-cards"]  # Each host has a driver of its own.
            entry.argv = ["/usr/bin/env", f"LD_LIBRARY_PATH={driver}", f"XDG_DATA_DIRS={driver}", *words]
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
        assert job.view().warnings == ()


@pytest.mark.parametrize("is_mirror", [True, False])
def test_a_package_of_the_users_index_is_never_replaced_by_a_namesake(client, image, monkeypatch, is_mirror):
    name = "plain-2-py3-none-any.whl"
    with serving() as index:
        index.files[name] = NEWER_PLAIN if is_mirror else wheel("plain", "2", module="private")
        index.files["plain/"] = f'<a href="/{name}">{name}</a>'.encode()
        monkeypatch.setenv("PIP_INDEX_URL", index.url)
        job = client.command(["python3", "-c", "import plain; print(plain.VERSION)"], image=image, packages=["plain>1"])
    if is_mirror:
        assert (output_of(job), job.view().warnings) == ("2", ())
    else:
        assert job.wait(100).state == "failed"
        assert f"Your index has {name}" in job.tasks()[0].error


def test_a_named_version_replaces_the_vendors_build_without_a_warning(client, image):
    command = ["python3", "-c", "import torch; print(torch.VERSION)"]
    job = client.command(command, image=image, packages=["trainer", "torch==2.7"])
    assert (output_of(job), job.logs(stream="stderr"), job.view().warnings) == ("2.7", "", ())


@pytest.fixture(scope="module")
def hiding(tmp_path_factory) -> dict[str, object]:
    """The options of a job that adds `plain` 2 to an image with version 1 in /opt/p, and in a second environment."""
    site = run("/usr/bin/python3", "-c", "import sysconfig; print(sysconfig.get_path('purelib', 'venv', {'base': ''}))")
    layer = tar_of(
        *python_and_loaders(),
        *(member(str(path)[1:], path.read_bytes()) for path in Path("/usr/lib").glob("python3*/lib-dynload/*.so")),
        member("plain-2-py3-none-any.whl", wheel("plain", "2")),
        member("etc/uv/uv.toml", b'no-index = true\nfind-links = ["/"]'),
        member("opt/p/plain.py", b"VERSION = 1"),
        member("opt/p/main.py", b"import plain"),
        member("opt/setup", b'#!/bin/sh\nexport PYTHONPATH=/opt/p; exec "$@"', mode=0o755),
        member("opt/activate", b'#!/bin/sh\nexport PATH=/opt/env/bin:$PATH; exec "$@"', mode=0o755),
        symlink("opt/env/bin/python3", "/usr/bin/python3"),
        member("opt/env/pyvenv.cfg", b"home = /usr/bin"),
        member(f"opt/env{site.strip()}/plain.py", b"VERSION = 1"),
    )
    layout = Layout(tmp_path_factory.mktemp("hiding") / "layout")
    layout.add("hiding", layer, config=("workingdir=/opt/p", "cmd=python3", "cmd=main.py"))
    return {"image": layout.path, "packages": ["plain"]}


SHOW_PLAIN = ["python3", "-c", "import plain; print(plain.VERSION)"]


@pytest.mark.parametrize(
    ("command", "options"),
    [
        (SHOW_PLAIN, {"cwd": "/opt", "env": {"PYTHONPATH": "/opt/p"}}),
        (SHOW_PLAIN, {"cwd": "/opt", "entrypoint": "/opt/setup"}),
        (SHOW_PLAIN, {"cwd": "/opt", "entrypoint": "/opt/activate"}),
        (["python3", "/opt/p/main.py"], {"cwd": "/opt"}),
        ([IMAGE_COMMAND], {}),
    ],
)
def test_an_added_module_that_the_image_hides_fails_the_task(client, hiding, command, options):
    job = client.command(command, **hiding, **options).wait(100)
    assert (job.state, job.logs()) == ("failed", "")
    assert re.search(r"the image's /opt/\S+/plain.py hides the module plain", job.logs(stream="stderr"))


def test_a_function_gets_an_added_module_or_fails(client, hiding):
    question = ["__import__('plain').VERSION"]
    assert list(client.map("builtins:eval", question, **hiding).results(100)) == ["2"]
    (task,) = client.map("builtins:eval", question, env={"PYTHONPATH": "/opt/p"}, **hiding).wait(100).tasks()
    assert "hides the module plain" in task.error


def test_a_job_that_gets_the_modules_it_means_is_left_alone(client, hiding, tmp_path):
    (tmp_path / "plain.py").write_text("VERSION = 'own'")
    for command, options, version in (
        (SHOW_PLAIN, {"cwd": "/opt"}, "2"),
        (SHOW_PLAIN, {"cwd": "/opt", "entrypoint": "/opt/activate", "python": "/opt/env/bin/python3"}, "2"),
        (SHOW_PLAIN, {"inputs": [tmp_path / "plain.py"]}, "own"),
        (["/opt/env/bin/python3", *SHOW_PLAIN[1:]], {"cwd": "/opt"}, "1"),  # as a tool of the image would
    ):
        job = client.command(command, **hiding, **options)
        assert (output_of(job), job.logs(stream="stderr"), job.view().warnings) == (version, "", ())
