"""The ways in which an image that was built from a project can hold a copy of its code."""

import zipfile

import pytest

from depalma.agent.images.rival_modules import rival_warning, search_path_of

SITE = "venv/lib/python3.12/site-packages"
FINDER = f"{SITE}/__editable___lab_1_finder.py"


@pytest.mark.parametrize(
    ("own", "image", "python_path", "is_named"),
    [
        ("lab/net.py", {"app/lab/net.py": "old"}, "IMAGE/app", True),
        ("lab/net.py", {"app/lab/net.py": "new"}, "IMAGE/app", True),
        ("backend/lab/net.py", {"app/lab/net.py": "old"}, "IMAGE/app", True),
        ("packages/one/src/lab/net.py", {f"{SITE}/lab/net.py": "old"}, "", True),
        ("src/lab/net.py", {"app/src/lab/net.py": "old"}, "IMAGE/app/src:src", True),
        ("lab/net.py", {"app/lab/other.py": "old"}, "IMAGE/app", False),
        ("lab/net.py", {"app/lab/net.py": "old"}, "", False),
        ("lab/net.py", {"app/lab/net.py": "old"}, ".:IMAGE/app", False),
        ("lab/net.py", {"app/lab/net.py": "old"}, "IMAGE/app:.", True),
        ("lab/net.py", {"app/lab/net.py": "old"}, ":IMAGE/app", False),
        ("lib/net.py", {"app/lib/net.py": "old"}, ".:IMAGE/app/lib", True),
        ("lab/net.py", {f"{SITE}/lab/net.py": "old"}, "", True),
        ("python/lab/net.py", {f"{SITE}/lab/net.py": "old"}, "", True),
        ("src/lab/net.py", {f"{SITE}/lab/net.py": "old"}, "src", False),
        ("lab/net.py", {f"{SITE}/lab.egg/lab/net.py": "old", f"{SITE}/easy-install.pth": "./lab.egg\n"}, "", True),
        ("tests/conftest.py", {f"{SITE}/tests/conftest.py": "old"}, "", False),
        ("lab/net.py", {"app/lab/net.py": "old", f"{SITE}/lab.pth": "import os\nIMAGE/app\n"}, "", True),
        ("lab/net.py", {"app/lab/net.py": "old", FINDER: "MAPPING = {'lab': 'IMAGE/app/lab'}"}, "", True),
    ],
)
def test_a_copy_is_named_if_it_may_win(own, image, python_path, is_named, tmp_path, monkeypatch):
    project, root = tmp_path / "project", tmp_path / "image"
    for path, text in {project / own: "new", **{root / name: text for name, text in image.items()}}.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text.replace("IMAGE", str(root)))
    monkeypatch.chdir(project)
    variables = {"PATH": f"{root}/venv/bin", "PYTHONPATH": python_path.replace("IMAGE", str(root))}

    assert bool(rival_warning(str(project), [str(project)], search_path_of("python3", variables))) is is_named
    if "app/lab/net.py" in image:
        behind_entry_point = rival_warning(
            str(project), [str(project)], search_path_of("python3", variables, f"{root}/app")
        )
        assert f"{root}/app/lab for {own.removesuffix('/net.py')};" in behind_entry_point


def test_a_zipped_egg_is_named_unless_a_relative_path_is_sure_to_win(tmp_path, monkeypatch):
    project, site = tmp_path / "project", tmp_path / SITE
    project.mkdir()
    site.mkdir(parents=True)
    for name in ("net.py", "other.py"):
        (project / name).touch()
    with zipfile.ZipFile(site / "lab.egg", "w") as egg:
        egg.writestr("net.py", "")
    (site / "broken.egg").write_text("no archive")
    (site / "easy-install.pth").write_text("./broken.egg\n./lab.egg\n")
    monkeypatch.chdir(project)
    variables = {"PATH": f"{tmp_path}/venv/bin", "PYTHONPATH": "."}

    assert "lab.egg/net.py for net.py;" in rival_warning(str(project), [str(project)], search_path_of("sh", variables))
    assert not rival_warning(str(project), [str(project)], search_path_of("python3", variables))
