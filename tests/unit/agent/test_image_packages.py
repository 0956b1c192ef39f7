"""Packages are added by the real uv to a virtual environment, which stands for an image's Python."""

from __future__ import annotations

import configparser
import hashlib
import io
import os
import shutil
import subprocess
import venv
import zipfile
from pathlib import Path

import pytest
import tomli_w

from depalma.agent.images.package_installer import PackageInstaller, UvFailed
from depalma.agent.images.package_settings import NO_INDEX
from depalma.common.files.package_files import uv_program
from tests.support.package_server import serving
from tests.support.user_projects import make_wheel, package_index
from tests.support.vendor_wheels import wheel

VENDORS = "2.6.0a0+nv25"


class ImagePython:
    """`site` is where uv installs. Python looks at `earlier` before it, and at `later` after it."""

    def __init__(self, top: Path) -> None:
        venv.create(top, symlinks=True)
        self.top, self.python = top, str(top / "bin/python")
        self.site = next(top.glob("lib/*/site-packages"))
        self.earlier, self.later, self.index = top / "earlier", top / "later", top / "index"
        (self.site / "later.pth").write_text(str(self.later))
        self.index.mkdir()

    def has(self, name: str, version: str, *requires: str, where: str = "site", module: str = "") -> None:
        zipfile.ZipFile(io.BytesIO(wheel(name, version, *requires, module=module))).extractall(getattr(self, where))

    def offer(self, name: str, version: str, *requires: str, data: dict[str, str] | None = None) -> str:
        file = self.index / f"{name}-{version}-py3-none-any.whl"
        file.write_bytes(wheel(name, version, *requires, data=data))
        return file.as_uri()

    def add(self, *requirements: str, agent_index: str = "", samples: dict[str, str] | None = None) -> dict[str, str]:
        (self.top / "work").mkdir()
        return PackageInstaller(uv_program(), self.python, self.top / "work", agent_index).add(requirements, samples)

    def write(self, path: str, text: str = "of the image") -> Path:
        file = self.top / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755)
        return file

    def imports(self, module: str) -> str:
        return subprocess.check_output([self.python, "-c", f"print(__import__('{module}').VERSION)"], text=True).strip()


def write_pip_settings(path: Path, values: dict[str, str]) -> None:
    settings = configparser.RawConfigParser()
    settings["global"] = values
    with path.open("w") as file:
        settings.write(file)


@pytest.fixture
def image(tmp_path, monkeypatch) -> ImagePython:
    made = ImagePython(tmp_path.resolve() / "image")
    for name in [name for name in os.environ if name.startswith(("UV_", "PIP_"))]:
        monkeypatch.delenv(name)
    # The settings of this machine's pip must not pass for those of the image.
    (tmp_path / ".pip").mkdir()
    write_pip_settings(tmp_path / ".pip/pip.conf", {"index-url": "", "extra-index-url": ""})
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    (tmp_path / "uv.toml").write_text(f'offline = true\nno-index = true\nfind-links = ["{made.index}"]')
    monkeypatch.setenv("UV_CONFIG_FILE", str(tmp_path / "uv.toml"))
    monkeypatch.setenv("PYTHONPATH", str(made.earlier))
    monkeypatch.setenv("PATH", f"{made.top}/first:{made.top}/bin:{made.top}/last:{os.environ['PATH']}")
    made.offer("torch", "2.7")
    made.offer("trainer", "2", "torch>=2.6")
    return made


@pytest.mark.parametrize(("version", "where"), [("2.6.0a0", "site"), ("2.5+cu124", "site"), (VENDORS, "later")])
def test_a_dependency_does_not_replace_a_vendors_build(image, version, where):
    image.has("torch", version, where=where)
    with pytest.raises(UvFailed, match=r"The image keeps torch==2.* --with torch==VERSION"):
        image.add("trainer==2", "torch")


@pytest.mark.parametrize("where", ["site", "earlier", "later"])
def test_a_release_that_suits_the_vendors_build_is_chosen(image, where):
    image.has("torch", VENDORS, "plots; extra == 'draw'", where=where)
    about = next(getattr(image, where).glob("torch-*"))
    (about / "direct_url.json").write_text('{"url": "file:///gone/torch.whl", "archive_info": {}}')
    (image.site / "leftover-1.dist-info").mkdir()
    image.offer("trainer", "1", "torch[draw]>=2")
    image.offer("plots", "3")
    image.add("trainer")
    assert [image.imports(name) for name in ("torch", "trainer", "plots")] == [VENDORS, "1", "3"]
    assert any(image.site.glob("torch*")) == (where == "site")


@pytest.mark.parametrize("where", ["site", "later"])
def test_an_ordinary_package_gives_way(image, where):
    image.has("torch", "2.5", where=where)
    assert image.add("trainer").keys() == {"trainer", "torch"}
    assert image.imports("torch") == "2.7"


@pytest.mark.parametrize("named", ["Torch==2.8", "torch @ {}", "{}"])
def test_a_named_version_wins_together_with_its_dependencies(image, monkeypatch, named):
    image.has("torch", VENDORS)
    image.has("triton", "3.1+nv")
    image.offer("triton", "3.4")
    (image.top / "pins").write_text(f"torch=={VENDORS}\ntriton<3.2")
    monkeypatch.setenv("PIP_CONSTRAINT", str(image.top / "pins"))
    added = image.add("trainer", named.format(image.offer("torch", "2.8", "triton==3.4")))
    assert added.keys() == {"trainer", "torch", "triton"}
    assert image.imports("torch") == "2.8"


@pytest.mark.parametrize(("named", "chosen"), [("numpy", "1"), ("numpy==2", "2")])
def test_the_requirements_of_a_vendors_build_hold_unless_another_version_is_named(image, named, chosen):
    image.has("torch", VENDORS, "NumPy[fast]<2", "six<1", "plots<1; extra == 'draw'")
    image.has("numpy", "1")
    image.has("six", "1")  # The image itself does not meet this requirement.
    image.offer("numpy", "2")
    image.offer("plots", "1", "numpy", "six")
    image.offer("plots", "2", "numpy>=2")
    image.add("plots", named)
    assert image.imports("plots") == image.imports("numpy") == chosen


def test_naming_one_package_does_not_release_the_others(image):
    image.has("torch", VENDORS)
    image.has("numpy", "1")
    image.offer("numpy", "2")
    with pytest.raises(UvFailed, match="The image keeps torch"):
        image.add("trainer", "numpy==2")


@pytest.mark.parametrize("source", ["PIP_CONSTRAINT", "UV_CONSTRAINT", "pip.conf"])
def test_the_images_constraints_hold(image, monkeypatch, source):
    image.has("torch", "2.5")
    image.has("numpy", "2")
    image.offer("trainer", "1", "torch", "numpy")
    image.offer("numpy", "1")
    (image.top / "outer").write_text("numpy==1  # outdated\n-c inner\n")
    (image.top / "inner").write_text("torch==2.5 \\\n  --hash=sha256:00\n-c outer\n-c missing\n")
    if source == "pip.conf":
        (image.top / source).write_text(f"[install]\nconstraint = {image.top}/outer")
    else:
        monkeypatch.setenv(source, f"{image.top}/outer")
    image.add("trainer")
    assert image.imports("trainer") == "1"


@pytest.mark.parametrize("marker", ["sys_platform == 'darwin'", "python_version < '3.8'"])
def test_a_version_for_another_platform_does_not_release_a_vendors_build(image, marker):
    image.has("torch", VENDORS)
    image.offer("trainer", "1", "torch")
    image.add("trainer", f"torch==2.2; {marker}")
    assert image.imports("torch") == VENDORS


def test_a_constraint_for_another_python_keeps_nothing(image, monkeypatch):
    image.has("torch", "2.5")
    (image.top / "pins").write_text("torch<2; python_version < '3.8'\ntorch<3; python_version >= '3.8'")
    monkeypatch.setenv("PIP_CONSTRAINT", str(image.top / "pins"))
    assert image.add("trainer").keys() == {"trainer", "torch"}


def test_the_images_overrides_apply_only_to_real_packages(image, monkeypatch):
    image.has("six", "1", where="later")
    image.offer("torch", "2.1")
    (image.top / "overrides").write_text("six==2\ntorch==2.1")
    monkeypatch.setenv("UV_OVERRIDE", str(image.top / "overrides"))
    image.add("trainer")
    assert image.imports("torch") == "2.1"


def test_added_packages_outlast_the_cache_of_uv(image, monkeypatch):
    monkeypatch.setenv("UV_LINK_MODE", "symlink")
    image.add("torch")
    shutil.rmtree(image.top / "work")
    assert image.imports("torch") == "2.7"


@pytest.mark.parametrize(("named", "chosen"), [("plots>=1", "1"), ("plots==2", "2")])
def test_a_constraint_on_a_missing_package_gives_way_only_to_a_version_that_it_excludes(
    image, monkeypatch, named, chosen
):
    image.offer("plots", "1")
    image.offer("plots", "2")
    monkeypatch.setenv("PIP_CONSTRAINT", str(image.write("pins", "plots<2")))
    image.add(named)
    assert image.imports("plots") == chosen


@pytest.mark.parametrize(("added", "is_checked"), [("torch>=2.6", True), ("torch", False)])
def test_a_hidden_copy_that_uv_takes_for_installed_is_checked(image, added, is_checked):
    image.has("torch", "2.5", where="earlier")
    image.has("torch", "2.7")
    assert image.add(added) == ({"torch": f"{image.site}/torch"} if is_checked else {})


def test_the_outermost_modules_of_a_package_are_listed(image):
    files = "lab/__init__.py", "lab/inner/deep.py", "space/part/__init__.py", "space/part/a.py", "fast.abi3.so"
    unwanted = "tests/test_lab.py", "argparse.py", "lab.libs/libblas.so"
    image.offer("fit", "1", data={f"purelib/{file}": "" for file in (*files, *unwanted)})
    stems = {"fit": "fit", "fast": "fast", "lab": "lab/__init__", "space.part": "space/part/__init__"}
    assert image.add("fit") == {name: f"{image.site}/{stem}" for name, stem in stems.items()}


def test_a_named_version_that_the_image_overrides_fails(image, monkeypatch):
    image.has("torch", "2.5")
    monkeypatch.setenv("UV_OVERRIDE", str(image.write("overrides", "torch==2.5")))
    with pytest.raises(UvFailed, match=r"torch==2\.7 was not installed"):
        image.add("torch==2.7")


def test_an_installation_that_the_image_diverts_fails(image, tmp_path):
    with (tmp_path / "uv.toml").open("a") as settings:
        settings.write(f'\n[pip]\ntarget = "{image.top}/elsewhere"')
    with pytest.raises(UvFailed, match="trainer was not installed"):
        image.add("trainer")


@pytest.mark.parametrize("source", ["", "UV_DEFAULT_INDEX", "UV_INDEX_URL", "PIP_INDEX_URL", "pip.conf", "uv.toml"])
def test_the_images_index_comes_before_the_agents(image, monkeypatch, tmp_path, source):
    with serving() as of_image, serving() as of_agent:
        for server, version in ((of_image, "1.0"), (of_agent, "9.9")):
            server.wheel("extra", version)
            server.files["extra/"] = f'<a href="/extra-{version}-py3-none-any.whl">x</a>'.encode()
        (tmp_path / "uv.toml").write_text(tomli_w.dumps({"index-url": of_image.url} if source == "uv.toml" else {}))
        if source == "pip.conf":
            write_pip_settings(image.top / source, {"index-url": of_image.url})
        elif source.isupper():
            monkeypatch.setenv(source, of_image.url)
        image.add("extra", agent_index=of_agent.url)
    assert image.imports("extra") == ("1.0" if source else "9.9")


def test_no_other_index_stands_in_for_one_with_a_login(image, tmp_path):
    (tmp_path / "uv.toml").write_text("offline = true")
    with pytest.raises(UvFailed, match="index lookups were disabled"):
        image.add("six", agent_index=NO_INDEX)


@pytest.fixture
def two_indexes(image, tmp_path, monkeypatch):
    """Yields the URLs of a public and a private index, whose newest `apple` has the same name and other contents."""
    monkeypatch.delenv("UV_CONFIG_FILE")
    with package_index(tmp_path / "public") as public, package_index(tmp_path / "private") as private:
        (tmp_path / "private/apple/apple-2.0-py3-none-any.whl").write_bytes(wheel("apple", "2.0", module="ours"))
        yield public, private


@pytest.mark.parametrize("in_image", ["", "0.5"])
@pytest.mark.parametrize("file", ["apple-2.0-py3-none-any.whl", "apple-3.0-cp39-cp39-linux_x86_64.whl"])
def test_a_namesake_of_the_users_package_is_refused(image, two_indexes, tmp_path, file, in_image):
    if in_image:
        image.has("apple", in_image)
    ours = hashlib.sha256((tmp_path / "private/apple/apple-2.0-py3-none-any.whl").read_bytes()).hexdigest()
    with pytest.raises(UvFailed, match=f"Your index has {file}"):
        image.add("apple>=1", agent_index=two_indexes[0], samples={file: ours})


@pytest.mark.parametrize("tag", ["py3-none-any", "cp39-cp39-manylinux_2_17_x86_64", "cp39-abi3-win_amd64"])
def test_a_mirror_has_the_sample_whatever_python_that_is_for(image, two_indexes, tmp_path, tag):
    file = make_wheel(tmp_path / "public/apple", "apple", "3.0", tag=tag)
    samples = {file.name: hashlib.sha256(file.read_bytes()).hexdigest()}
    assert "apple" in image.add("apple<3", agent_index=two_indexes[0], samples=samples)


def test_an_extra_index_of_the_images_pip_comes_first(image, two_indexes, monkeypatch):
    monkeypatch.setenv("PIP_EXTRA_INDEX_URL", f"https://pypi.ngc.nvidia.com {two_indexes[1]}")
    assert "ours" in image.add("apple", agent_index=two_indexes[0])
