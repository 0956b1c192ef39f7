"""Packages are added by the real uv to a virtual environment, which stands for an image's Python."""

from __future__ import annotations

import configparser
import io
import os
import shutil
import subprocess
import venv
import zipfile
from pathlib import Path

import pytest
import tomli_w

from depalma.agent.images.covered_files import Overlay
from depalma.agent.images.package_installer import PackageInstaller, UvFailed
from depalma.agent.images.uv_settings import replaced_index
from depalma.files.package_files import uv_program
from tests.support.vendor_wheels import wheel

VENDORS = "2.6.0a0+nv25"
LAB = "https://lab.example/simple"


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

    def add(self, *requirements: str) -> list[str]:
        """The environment is its own upper directory, as if all its files had been written again."""
        lower = shutil.copytree(self.top, self.top.with_name(f"{self.top.name}-lower"), symlinks=True)
        (self.top / "work").mkdir()
        overlay = Overlay(str(lower), upper=str(self.top), root=str(self.top))
        return PackageInstaller(uv_program(), self.python, self.top / "work", overlay).add(requirements)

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
    assert image.add("trainer") == []
    assert [image.imports(name) for name in ("torch", "trainer", "plots")] == [VENDORS, "1", "3"]
    assert any(image.site.glob("torch*")) == (where == "site")


@pytest.mark.parametrize("where", ["site", "later"])
def test_an_ordinary_package_gives_way_and_is_named(image, where):
    image.has("torch", "2.5", where=where)
    assert image.add("trainer") == ["torch 2.7 replaces the image's 2.5"]
    assert image.imports("torch") == "2.7"


@pytest.mark.parametrize("named", ["Torch==2.8", "torch @ {}", "{}"])
def test_a_named_version_wins_together_with_its_dependencies(image, monkeypatch, named):
    image.has("torch", VENDORS)
    image.has("triton", "3.1+nv")
    image.offer("triton", "3.4")
    (image.top / "pins").write_text(f"torch=={VENDORS}\ntriton<3.2")
    monkeypatch.setenv("PIP_CONSTRAINT", str(image.top / "pins"))
    replaced = image.add("trainer", named.format(image.offer("torch", "2.8", "triton==3.4")))
    assert replaced == [f"torch 2.8 replaces the image's {VENDORS}", "triton 3.4 replaces the image's 3.1+nv"]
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
    assert image.add("trainer") == []
    assert image.imports("trainer") == "1"


def test_a_version_that_the_image_shadows_is_named(image):
    image.has("torch", "2.5", where="earlier")
    assert image.add("torch==2.7") == ["torch 2.7 has no effect, because Python finds the image's 2.5 first"]


@pytest.mark.parametrize(("added", "is_named"), [("torch>=2.6", True), ("trainer", True), ("torch", False)])
def test_a_requirement_that_only_a_shadowed_copy_of_the_image_meets_is_named(image, added, is_named):
    image.has("torch", "2.5", where="earlier")
    image.has("torch", "2.7")
    clause = "torch>=2.6 is not met, because Python finds the image's 2.5 first"
    assert image.add(added) == ([clause] if is_named else [])


@pytest.mark.parametrize(
    ("added", "marker", "is_named"),
    [
        ("fit[fast]", "extra=='fast'", True),
        ("fit", "extra == 'fast'", False),
        ("fit[fast]", "python_version < '3.8' and extra == 'fast'", False),
        ("six", "python_version >= '3.8'", False),
    ],
)
def test_a_shadowed_copy_is_named_only_if_the_added_packages_need_it(image, added, marker, is_named):
    image.has("torch", "2.5", where="earlier")
    image.has("torch", "2.7")
    image.has("fit", "1", f"torch>=2.6; {marker}")
    image.offer("six", "1")
    assert image.add(added) == ["torch>=2.6 is not met, because Python finds the image's 2.5 first"] * is_named


def test_a_shadowed_copy_is_named_for_a_package_behind_a_bare_address(image):
    image.has("torch", "2.5", where="earlier")
    image.has("torch", "2.7")
    address = image.offer("fit", "1", "torch>=2.6")
    assert image.add(address) == ["torch>=2.6 is not met, because Python finds the image's 2.5 first"]


@pytest.mark.parametrize(("of_hidden", "found"), [("torch==2.7", "2.7"), ("six", "none")])
def test_an_extra_that_is_taken_from_a_shadowed_copy_is_named(image, of_hidden, found):
    image.has("fit", "2", "torch==2.8; extra == 'gpu'", where="earlier")
    image.has("fit", "1", f"{of_hidden}; extra == 'gpu'")
    image.offer("six", "1")
    clause = f"fit 2 needs torch==2.8 and finds {found}, because the image has a second copy of fit"
    assert image.add("fit[gpu]") == [clause]


@pytest.mark.parametrize(("added", "is_named"), [("torch==2.7", True), ("trainer", True), ("six", False)])
@pytest.mark.parametrize("has_metadata", [True, False])
def test_a_module_that_hides_a_needed_package_of_the_image_is_named(image, added, is_named, has_metadata):
    image.has("torch", "2.7")
    image.has("fork", "1", where="earlier", module="torch")
    if not has_metadata:
        shutil.rmtree(image.earlier / "fork-1.dist-info")
    image.offer("six", "1")
    assert image.add(added) == [f"the image's module torch in {image.earlier} hides its torch 2.7"] * is_named


def test_a_copied_module_is_named_although_a_package_elsewhere_has_its_name(image):
    image.has("torch", "2.5")
    image.write("earlier/torch/__init__.py")
    copied = f"torch 2.7 collides with the image's module torch in {image.earlier}"
    assert image.add("trainer") == ["torch 2.7 replaces the image's 2.5", copied]


def test_a_directory_of_data_with_the_name_of_a_replaced_package_is_not_named(image):
    image.has("torch", "2.5")
    image.write("earlier/torch/run.log")
    assert image.add("trainer") == ["torch 2.7 replaces the image's 2.5"]


@pytest.mark.parametrize("file", ["run-1/code/train.py", "__pycache__/nn.cpython-311.pyc"])
def test_a_directory_of_data_with_the_name_of_a_new_package_is_not_named(image, file):
    image.write(f"earlier/torch/{file}")
    assert image.add("torch") == []


@pytest.mark.parametrize("module", ["mine.py", "extras/mine.py"])
def test_a_copied_part_of_a_namespace_is_named_if_a_package_has_its_name(image, module):
    image.has("torch", "2.5")
    image.write(f"earlier/torch/{module}")
    assert any("the image's module torch in" in clause for clause in image.add("trainer"))


@pytest.mark.parametrize("added", ["torch", "torch==2.7"])
def test_neither_its_own_source_nor_a_plain_directory_hides_a_package(image, added):
    image.has("torch", "2.5", module="hook_of_torch")
    (image.site / "torch-2.5.dist-info/direct_url.json").write_text(
        '{"url": "file:///src", "dir_info": {"editable": true}}'
    )
    image.write("earlier/torch/__init__.py")
    image.write("earlier/hook_of_torch/data.csv")
    assert not any("hides" in clause for clause in image.add(added))


def test_modules_that_another_distribution_overwrites_are_named(image):
    image.has("torch_gpu", "2.5", module="torch")
    assert image.add("trainer") == ["torch 2.7 replaces modules of the image's torch-gpu 2.5"]


@pytest.mark.parametrize("marker", ["sys_platform == 'darwin'", "python_version < '3.8'"])
def test_a_version_for_another_platform_does_not_release_a_vendors_build(image, marker):
    image.has("torch", VENDORS)
    image.offer("trainer", "1", "torch")
    assert image.add("trainer", f"torch==2.2; {marker}") == []


def test_a_constraint_for_another_python_keeps_nothing(image, monkeypatch):
    image.has("torch", "2.5")
    (image.top / "pins").write_text("torch<2; python_version < '3.8'\ntorch<3; python_version >= '3.8'")
    monkeypatch.setenv("PIP_CONSTRAINT", str(image.top / "pins"))
    assert image.add("trainer") == ["torch 2.7 replaces the image's 2.5"]


def test_the_images_overrides_apply_only_to_real_packages(image, monkeypatch):
    image.has("six", "1", where="later")
    image.offer("torch", "2.1")
    (image.top / "overrides").write_text("six==2\ntorch==2.1")
    monkeypatch.setenv("UV_OVERRIDE", str(image.top / "overrides"))
    assert image.add("trainer") == []
    assert image.imports("torch") == "2.1"


def test_added_packages_outlast_the_cache_of_uv(image, monkeypatch):
    monkeypatch.setenv("UV_LINK_MODE", "symlink")
    image.add("torch")
    shutil.rmtree(image.top / "work")
    assert image.imports("torch") == "2.7"


def test_modules_of_a_package_without_a_list_of_files_are_not_replaced_in_silence(image):
    image.has("debians", "1", where="later", module="torch")
    (image.later / "debians-1.dist-info/RECORD").unlink()
    (image.later / "debians-1.dist-info/top_level.txt").write_text("torch\n")
    assert image.add("torch") == ["torch 2.7 replaces modules of the image's debians 1"]


@pytest.mark.parametrize(
    ("of_image", "added", "has_record", "collides"),
    [
        ("space/part", "space/part", False, True),
        ("space/part", "space/other", False, False),
        ("space/part", "space", True, True),
        ("space/part", "space/other", True, False),
    ],
)
def test_a_part_of_a_namespace_package_is_not_hidden_in_silence(image, of_image, added, has_record, collides):
    image.has("debians", "1", where="later", module=of_image)
    if not has_record:
        (image.later / "debians-1.dist-info/RECORD").unlink()
        (image.later / "debians-1.dist-info/top_level.txt").write_text("space\n")
    (image.index / "fork-1-py3-none-any.whl").write_bytes(wheel("fork", "1", module=added))
    assert image.add("fork") == ["fork 1 replaces modules of the image's debians 1"] * collides


@pytest.mark.parametrize(
    ("where", "file", "added", "collides"),
    [
        ("later", "space/part/__init__.py", "space/part", True),
        ("earlier", "space/part.py", "space/part", True),
        ("site", "space/part.py", "space/part/__init__", True),
        ("later", "space/inner/part.abi3.so", "space/inner/part", True),
        ("earlier", "space/part/module.py", "space/part/__init__", True),
        ("later", "space/other.py", "space/part", False),
        ("later", "space/part.csv", "space/part", False),
    ],
)
def test_a_copied_part_of_a_namespace_package_is_not_replaced_in_silence(image, where, file, added, collides):
    directory = getattr(image, where)
    image.write(str(directory / file))
    (image.index / "fork-1-py3-none-any.whl").write_bytes(wheel("fork", "1", module=added))
    module = added.removesuffix("/__init__").replace("/", ".")
    assert image.add("fork") == [f"fork 1 collides with the image's module {module} in {directory}"] * collides


def test_many_copied_parts_of_one_package_take_one_clause(image):
    for name in "abc":
        image.write(f"later/space/{name}.py")
    image.offer("fork", "1", data={f"purelib/space/{name}.py": "" for name in "abc"})
    assert image.add("fork") == [f"fork 1 collides with the image's module space.a and 2 more in {image.later}"]


def test_a_namespace_with_only_shared_libraries_is_not_hidden_in_silence(image):
    """NVIDIA's packages for CUDA 13 are like that, and those for CUDA 12 have `nvidia/__init__.py`."""
    image.has("runtime", "13", where="later")
    (image.later / "runtime-13.dist-info/RECORD").write_text("space/lib/libruntime.so.13,,\n")
    (image.index / "tools-12-py3-none-any.whl").write_bytes(wheel("tools", "12", module="space/__init__"))
    assert image.add("tools") == ["tools 12 replaces modules of the image's runtime 13"]


@pytest.mark.parametrize(("version", "collides"), [("12", True), ("12.1.3", True), ("11", False)])
@pytest.mark.parametrize("is_copied", [True, False])
def test_only_a_shared_library_of_the_same_major_version_collides(image, is_copied, version, collides):
    file = f"space/lib/libblas.so.{version}"
    image.write(f"later/{file}")
    if not is_copied:
        image.has("vendors", "1", where="later")
        (image.later / "vendors-1.dist-info/RECORD").write_text(f"{file},,\n")
    image.offer("blas", "12", data={"purelib/space/lib/libblas.so.12": ""})
    assert len(image.add("blas")) == collides


def test_modules_of_an_editable_package_are_not_replaced_in_silence(image):
    """Its list of files has only the import hook, as with setuptools."""
    image.has("fork", "1", module="hook_of_fork")
    about = image.site / "fork-1.dist-info"
    (about / "direct_url.json").write_text('{"url": "file:///src", "dir_info": {"editable": true}}')
    (about / "top_level.txt").write_text("torch\n")
    assert image.add("torch") == ["torch 2.7 replaces modules of the image's fork 1"]


@pytest.mark.parametrize("file", ["torch.py", "torch/__init__.py", "torch.abi3.so"])
def test_a_module_of_another_form_or_without_a_hash_is_not_replaced_in_silence(image, file):
    image.has("fork", "1")
    (image.site / "fork-1.dist-info/RECORD").write_text(f"{file},,\n")
    assert image.add("torch") == ["torch 2.7 replaces modules of the image's fork 1"]


@pytest.mark.parametrize(
    ("where", "file"),
    [
        ("site", "torch.py"),
        ("site", "torch.pyc"),
        ("site", "torch.abi3.so"),
        ("later", "torch/__init__.py"),
        ("earlier", "torch/nn.py"),
    ],
)
def test_a_module_that_no_metadata_lists_is_not_replaced_in_silence(image, where, file):
    directory = getattr(image, where).resolve()
    (directory / file).parent.mkdir(parents=True, exist_ok=True)
    (directory / file).touch()
    assert image.add("trainer") == [f"torch 2.7 collides with the image's module torch in {directory}"]


def test_metadata_that_stays_behind_does_not_deny_a_replacement(image):
    (image.site / "torch-2.5.egg-info").mkdir()
    (image.site / "torch-2.5.egg-info/PKG-INFO").write_text("Metadata-Version: 1.1\nName: torch\nVersion: 2.5\n")
    assert image.add("trainer") == ["torch 2.7 replaces the image's 2.5"]


def test_a_module_in_an_archive_on_the_path_is_named(image):
    with zipfile.ZipFile(image.earlier, "w") as archive:
        archive.writestr("torch/__init__.py", "")
    assert image.add("torch") == [f"torch 2.7 collides with the image's module torch in {image.earlier}"]


@pytest.mark.parametrize(("path", "in_wheel"), [("bin/solve", "scripts/solve"), ("lib/a.so.1", "data/lib/a.so.1")])
@pytest.mark.parametrize("text", ["of the image", "of the wheel"])
def test_an_overwritten_file_is_named_unless_it_is_equal(image, path, in_wheel, text):
    file = image.write(path)
    image.offer("solver", "2", data={in_wheel: text})
    assert image.add("solver") == [f"solver 2 overwrites the image's {file}"] * (text == "of the wheel")


@pytest.mark.parametrize("directory", ["first", "last"])
def test_a_hidden_program_is_named(image, directory):
    file = image.write(f"{directory}/solve")
    image.offer("solver", "2", data={"scripts/solve": "of the wheel"})
    clauses = {
        "first": f"the image's {file} hides the program of solver 2 on PATH",
        "last": f"solver 2 hides the image's {file} on PATH",
    }
    assert image.add("solver") == [clauses[directory]]


@pytest.mark.parametrize(("where", "program"), [("site", "bin/solve"), ("later", "last/solve")])
@pytest.mark.parametrize("owner", ["solver", "vendor"])
def test_the_replacement_of_a_package_accounts_only_for_its_own_programs(image, where, program, owner):
    for name in ("solver", "vendor"):
        image.has(name, "1", where=where)
    file, directory = image.write(program), getattr(image, where)
    with (directory / f"{owner}-1.dist-info/RECORD").open("a") as record:
        record.write(f"{os.path.relpath(file, directory)},,\n")
    image.offer("solver", "2", data={"scripts/solve": "of the wheel"})
    replaced, *others = image.add("solver==2")
    assert replaced == "solver 2 replaces the image's 1"
    assert [str(file) in clause for clause in others] == [True] * (owner == "vendor")


@pytest.mark.parametrize("setting", ['target = "{}/elsewhere"', 'prefix = "{}/elsewhere"', "no-deps = true"])
@pytest.mark.parametrize("is_named", [True, False])
def test_the_images_settings_that_divert_an_installation_are_named(image, monkeypatch, setting, is_named):
    image.has("torch", "2.5")
    of_user = image.write("user/uv/uv.toml", 'offline = true\n[pip]\nno-index = true\nfind-links = ["../../index"]\n')
    of_system = image.write("system/uv/uv.toml", f"[pip]\n{setting.format(image.top)}")
    if is_named:
        of_user.write_text(of_user.read_text() + setting.format(image.top))
        monkeypatch.setenv("UV_CONFIG_FILE", str(of_user))
    else:
        monkeypatch.delenv("UV_CONFIG_FILE")
        monkeypatch.setenv("XDG_CONFIG_HOME", str(of_user.parents[1]))
        monkeypatch.setenv("XDG_CONFIG_DIRS", str(of_system.parents[1]))
    monkeypatch.chdir(image.top)
    file, name = of_user if is_named else of_system, setting.split()[0]
    assert image.add("trainer")[0] == f"the image's {file} sets {name}, so the job may not get what it needs"


def test_a_named_version_that_the_image_overrides_is_reported(image, monkeypatch):
    image.has("torch", "2.5")
    monkeypatch.setenv("UV_OVERRIDE", str(image.write("overrides", "torch==2.5")))
    assert image.add("torch==2.7") == ["torch==2.7 is not installed, because the image's settings for uv choose 2.5"]


def test_a_named_package_that_the_image_has_is_not_said_to_be_replaced(image):
    image.has("torch", "2.5")
    assert image.add("torch") == []


@pytest.mark.parametrize("where", ["earlier", "later"])
@pytest.mark.parametrize("space", ["space", "space/inner"])
def test_a_part_of_a_namespace_package_that_a_regular_package_hides_is_named(image, where, space):
    image.write(f"{where}/{space}/__init__.py")
    (image.index / "plugin-1-py3-none-any.whl").write_bytes(wheel("plugin", "1", module=f"{space}/part"))
    hiding = getattr(image, where) / space / "__init__.py"
    assert image.add("plugin") == [f"the image's {hiding} may hide the modules of plugin 1 in {space}"]


@pytest.mark.parametrize("where", ["earlier", "later"])
def test_a_part_of_a_namespace_package_that_an_installed_package_hides_is_named(image, where):
    image.has("regular", "1", where=where, module="space/__init__")
    (image.index / "plugin-1-py3-none-any.whl").write_bytes(wheel("plugin", "1", module="space/part"))
    hiding = getattr(image, where) / "space/__init__.py"
    assert image.add("plugin") == [f"the image's {hiding} may hide the modules of plugin 1 in space"]


@pytest.mark.parametrize("where", ["earlier", "later"])
def test_a_part_that_joins_a_regular_package_is_hidden_only_by_an_earlier_copy(image, where):
    for directory in ("site", where):
        image.has("regular", "1", where=directory, module="space/__init__")
    (image.index / "plugin-1-py3-none-any.whl").write_bytes(wheel("plugin", "1", module="space/part"))
    clause = f"the image's {image.earlier}/space/__init__.py may hide the modules of plugin 1 in space"
    assert image.add("plugin") == [clause] * (where == "earlier")


@pytest.mark.parametrize(("where", "module"), [("site", "torch/__init__"), ("earlier", "torch")])
def test_a_module_that_python_finds_first_is_not_said_to_be_replaced(image, where, module):
    image.has("fork", "1", where=where, module=module)
    clause = "torch 2.7 collides with modules of the image's fork 1, and either may hide the other"
    assert (image.add("torch"), image.imports("torch")) == ([clause], "1")


@pytest.mark.parametrize("where", ["site", "later"])
def test_a_module_that_a_pth_file_adds_is_compared_too(image, where):
    image.has("viewer", "1", where=where)
    image.offer("sdk", "2", data={"purelib/sdk.pth": "inner\n", "purelib/inner/viewer.py": "VERSION = 2"})
    assert image.add("sdk") == ["sdk 2 replaces modules of the image's viewer 1"]


@pytest.mark.parametrize(("named", "chosen"), [("plots>=1", "1"), ("plots==2", "2")])
def test_a_constraint_on_a_missing_package_gives_way_only_to_a_version_that_it_excludes(
    image, monkeypatch, named, chosen
):
    image.offer("plots", "1")
    image.offer("plots", "2")
    monkeypatch.setenv("PIP_CONSTRAINT", str(image.write("pins", "plots<2")))
    image.add(named)
    assert image.imports("plots") == chosen


def test_what_depalma_lends_is_not_taken_for_the_images(image, monkeypatch):
    monkeypatch.setattr("depalma.agent.images.package_installer.TOOLS", str(image.later))
    image.write("later/site-packages/torch.py")
    (image.site / "zz_depalma.pth").write_text(f"{image.later}/site-packages")
    assert image.add("torch") == []


@pytest.mark.parametrize(
    "settings", [{"index-url": LAB}, {"pip": {"index-url": LAB}}, {"index": [{"url": LAB, "default": True}]}]
)
def test_an_index_of_the_image_that_the_agents_replaces_is_warned_of(tmp_path, monkeypatch, settings):
    (tmp_path / "uv.toml").write_text(tomli_w.dumps(settings))
    monkeypatch.setenv("UV_CONFIG_FILE", str(tmp_path / "uv.toml"))
    monkeypatch.delenv("UV_INDEX_URL", raising=False)
    for of_agent, warnings in (("", 0), (f"{LAB}/", 0), ("https://mirror.example/simple", 1)):
        monkeypatch.setenv("UV_DEFAULT_INDEX", of_agent)
        assert len(list(replaced_index())) == warnings


@pytest.mark.parametrize("source", ["PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "pip.conf"])
def test_an_index_that_only_pip_knows_is_warned_of_without_its_login(image, monkeypatch, source):
    index = "https://ann:secret@lab.example/simple"
    if source == "pip.conf":
        write_pip_settings(image.top / source, {"index-url": index})
    else:
        monkeypatch.setenv(source, index)
    (warning,) = image.add("torch")
    assert "index for pip" in warning
    assert "secret" not in warning
