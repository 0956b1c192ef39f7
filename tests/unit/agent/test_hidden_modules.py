"""Whenever Python would lose a module of the image or of an added package, a clause says so.

The layouts are generated, and Python's own finder decides what can be imported.
"""

import itertools
import json
import random
from importlib.machinery import PathFinder

import pytest

from depalma.agent.images.installed_packages import installed_packages, unlisted_modules
from depalma.agent.images.replacements import replacements

MODULES = ("a", "a/b", "a/b/c", "a/b/c/d")
FILES = [f"{module}{ending}" for module in MODULES for ending in (".py", "/__init__.py", "/other.py")]
LAYOUTS = [layout for count in (1, 2) for layout in itertools.combinations(FILES, count)]
FORMS = ("with RECORD", "without RECORD", "copied", "editable", "earlier version")
PLACES = ("earlier", "site", "later")
TRIALS = 60


def write(directory, texts):
    for name, text in texts.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def install(directory, name, version, files, **about):
    """`about` has further files of the metadata. Without any, the package gets a RECORD."""
    write(directory, dict.fromkeys(files, ""))
    about = about or {"RECORD": "".join(f"{file},hash of {name} {version},\n" for file in files)}
    write(directory / f"{name}-{version}.dist-info", {"METADATA": f"Name: {name}\nVersion: {version}\n", **about})


def put_into_image(top, where, form, files):
    if form == "with RECORD":
        install(top / where, "old", "1", files)
    elif form == "earlier version":
        install(top / where, "new", "1", files)
    elif form == "without RECORD":
        install(top / where, "old", "1", files, **{"top_level.txt": "a\n"})
    else:
        write(top / where, dict.fromkeys(files, ""))
    if form == "editable":
        origin = json.dumps({"dir_info": {"editable": True}})
        install(top / "site", "old", "1", [], **{"RECORD": "", "top_level.txt": "a\n", "direct_url.json": origin})


def importable(directory, files, search_path):
    """Returns those of a directory's files that Python would import by their names."""
    found = set()
    for file in files:
        places, spec = search_path, None
        for name in file.removesuffix(".py").removesuffix("/__init__").split("/"):
            spec = PathFinder.find_spec(name, places)
            places = list(spec.submodule_search_locations or []) if spec else []
        if spec and spec.origin == str(directory / file):
            found.add(file)
    return found


def check(top, form, where, of_image, added):
    search_path = [str(top / place) for place in PLACES]
    put_into_image(top, where, form, of_image)
    before = installed_packages(search_path)
    unlisted = unlisted_modules(search_path, before)
    was_importable = importable(top / where, of_image, search_path)
    install(top / "site", "new", "2", added)
    PathFinder.invalidate_caches()

    clauses = {each.clause for each in replacements(before, installed_packages(search_path), unlisted, search_path)}
    if importable(top / where, of_image, search_path) < was_importable:
        assert clauses, (of_image, added)
    install(top / "alone", "new", "2", added)
    if importable(top / "site", added, search_path) < importable(top / "alone", added, [str(top / "alone")]):
        assert clauses - {"new 2 replaces the image's 1"}, (of_image, added)


def cases(where):
    """In the same directory, `covered_files` names what is overwritten."""
    pairs = itertools.product(LAYOUTS, LAYOUTS)
    return [(of_image, added) for of_image, added in pairs if where != "site" or not set(of_image) & set(added)]


#: uv removes an earlier version from its own directory, and an editable package's files are elsewhere.
IMAGES = [(form, where) for form in FORMS for where in PLACES if where != "site" or form in FORMS[:3]]


@pytest.mark.parametrize(("form", "where"), IMAGES)
def test_no_module_is_lost_in_silence(tmp_path, monkeypatch, form, where):
    monkeypatch.setattr("sys.path_importer_cache", {})
    for number, (of_image, added) in enumerate(random.Random(f"{form} {where}").sample(cases(where), TRIALS)):
        check(tmp_path.resolve() / str(number), form, where, of_image, added)
