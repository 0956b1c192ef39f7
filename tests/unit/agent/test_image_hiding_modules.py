"""Which modules of an image a job's own variables and start directory put before its added packages."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path

import pytest

from depalma.agent.images.hiding_modules import hiding_warning
from depalma.agent.images.layers import unpack_layer

SITE = "usr/lib/python3.11/site-packages"
OF_USER = "lib/python3.11/site-packages"


@pytest.fixture
def layer(tmp_path) -> Path:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name in ("alpha.py", "beta/__init__.py", "tests/__init__.py", "kept/__pycache__/__init__.cpython-311.pyc"):
            archive.addfile(tarfile.TarInfo(f"{SITE}/{name}"))
    packed.seek(0)
    (tmp_path / "layer").mkdir()
    unpack_layer(packed, tmp_path / "layer", lambda _: None)
    return tmp_path / "layer"


def root_with(layer: Path, file: str) -> Path:
    root = layer.with_name("root")
    (root / file).parent.mkdir(parents=True)
    (root / file).touch()
    return root


@pytest.mark.parametrize(
    ("file", "of_job", "start", "is_named"),
    [
        ("opt/p/alpha.py", {"PYTHONPATH": "/missing:/opt/p"}, "", True),
        ("app/src/beta.py", {"PYTHONPATH": "src"}, "/app", True),
        (f"srv/guest/.local/{OF_USER}/alpha.py", {"HOME": "/srv/guest"}, "", True),
        (f"opt/u/{OF_USER}/alpha.py", {"PYTHONUSERBASE": "/opt/u"}, "", True),
        ("app/alpha/__init__.py", {}, "/app", True),
        ("app/alpha.abi3.so", {}, "/app", True),
        ("app/alpha.py", {"PYTHONPATH": ".:app"}, "", False),
        ("app/alpha/data.csv", {}, "/app", False),
        ("app/kept.py", {}, "/app", False),
        ("app/tests/__init__.py", {}, "/app", False),
        (f"{SITE}/alpha.py", {"PYTHONPATH": f"/{SITE}/"}, "", False),
        ("srv/guest/.local/lib/python3.9/site-packages/alpha.py", {"HOME": "/srv/guest"}, "", False),
    ],
)
def test_a_module_before_an_added_one_is_named(layer, file, of_job, start, is_named):
    warning = hiding_warning(root_with(layer, file), layer, of_job, start)
    assert f"/{file.removesuffix('/__init__.py')} " in warning if is_named else not warning


def test_links_are_followed_within_the_image(layer):
    root = root_with(layer, "opt/p/alpha.py")
    (root / "inside").symlink_to("/../opt/p")
    (root / "outside").symlink_to(root / "opt/p")
    (root / "loop").symlink_to("loop")
    assert "/opt/p/alpha.py" in hiding_warning(root, layer, {}, "/inside")
    assert not hiding_warning(root, layer, {"PYTHONPATH": "/loop"}, "/outside")
