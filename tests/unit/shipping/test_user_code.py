"""Which files are user code, when an edit is seen, and how workers keep bundles."""

from __future__ import annotations

import ast
import importlib
import os
import random
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from depalma import items
from depalma.client import functions
from depalma.shipping import bundle, bundle_directories, import_scan, user_files
from depalma.shipping.user_code import UserCode
from depalma.shipping.user_files import OwnFiles

Write = Callable[[dict[str, str]], None]


@pytest.fixture
def write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Write:
    """Writes files into a directory on `sys.path`."""
    monkeypatch.syspath_prepend(tmp_path)

    def write(files: dict[str, str]) -> None:
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        importlib.invalidate_caches()

    return write


def test_what_is_imported_goes_and_nothing_else(write: Write, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(user_files, "DATA_BYTES", 100)
    monkeypatch.setattr(user_files, "DIRECTORY_ENTRIES", 5)
    sent = {
        "start.py": "import os, yaml, depalma, vendored, unwanted\ndef f():\n from space import one\n import pkg.sub",
        "space/one.py": "from . import two",
        "space/two.py": "importlib.import_module(f'plugin_{name}')",
        **dict.fromkeys(("plugin_a.py", "pkg/__init__.py", "pkg/sub.py", "pkg/secrets.py"), ""),
        **dict.fromkeys(("pkg/tables/a.csv", "pkg/ca.pem", "pkg/credentials/__init__.py"), ""),
    }
    kept = "passwords.py data.csv space/other.py space/big.npy unwanted.py vendored/__init__.py pkg/.env pkg/tls.key "
    kept += "pkg/credentials.json pkg/secrets/db.txt pkg/notes.md pkg/venv/pyvenv.cfg pkg/venv/x.py pkg/.git/x.py"
    write(sent | dict.fromkeys([*kept.split(), *(f"pkg/images/{n}/a.png" for n in range(3))], ""))
    write({".depalmaignore": "*.md\nunwanted.py", "pkg/.depalmaignore": "!ca.pem", "pkg/big.bin": "x" * 101})
    write({"vendored-1.dist-info/RECORD": "vendored/__init__.py,,"})
    (tmp_path / "pkg/outside.csv").symlink_to(tmp_path / "data.csv")
    (tmp_path / "pkg/loop").symlink_to(tmp_path / "pkg")
    os.mkfifo(tmp_path / "pkg/pipe")

    found = OwnFiles(["start"])

    assert set(found.files) == set(sent)
    assert {"pkg/big.bin", "pkg/images", "pkg/tls.key", "pkg/outside.csv"} <= set(found.left_out)


def test_every_edit_is_seen_however_fast_and_equal_code_is_one_bundle(write: Write, tmp_path: Path) -> None:
    write({"edited/__init__.py": "import later"})
    code, digests = UserCode(frozenset({"edited"})), []
    for number in (*range(10), 0):
        write({"edited/n.py": f"N = {number}"})
        digests.append(code.version().bundle().digest)
    assert (len(set(digests)), digests[0]) == (10, digests[-1])

    for name in ("later.py", "edited/new.txt", "edited/n.py"):
        for path in (tmp_path, *tmp_path.rglob("*")):
            os.utime(path, (1000, 1000))
        code.look()
        write({name: f"# new in {name}"})
        assert f"# new in {name}".encode() in code.version().bundle().data


def test_installed_code_has_no_bundle() -> None:
    assert functions.code_of([functions.dumps((os.path.join, pytest.approx, functions.Reference("a:b")))]) is None


def test_the_scan_finds_every_import_that_python_does() -> None:
    rng = random.Random(3)
    statements = (
        "import {0}", "import {0}.{1} as x, {2}", "import {0}, \\\n {1}", "from {0} import {1} as y  # it's",
        "from {0}.{1} import (  # (a)\n {2},\n {0})", "from {0} \\\n import({1})", "from {0} import {1}; import {2}",
    )  # fmt: skip
    places = ("{}", "def f():\n\t{}", "if x: {}", "x = '#'; {}", "try: {}\nexcept E: pass", "'''\nimport (\n'''\n{}")
    for _ in range(300):
        lines = [rng.choice(places).format(rng.choice(statements)) for _ in range(3)]
        source = "\n".join(line.format(*(f"ä{rng.randrange(999)}" for _ in range(3))) for line in lines)
        nodes = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Import | ast.ImportFrom)]
        names = {f"{getattr(node, 'module', '')}.{alias.name}".lstrip(".") for node in nodes for alias in node.names}
        assert names <= import_scan.in_source(source, ""), source
        assert names <= import_scan.in_code(compile(source, "", "exec"), ""), source


def test_old_bundles_are_removed_unless_a_worker_uses_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bundle_directories, "KEPT", 1)
    parent = tmp_path / "shipped"
    for name in ("used", "new"):
        (tmp_path / name).write_bytes(bundle.pack({"a/b.py": name.encode()}, {}))
    bundle_directories.unpacked(str(tmp_path / "used"), str(parent))
    (parent / "old").mkdir()
    for name in ("used", "old"):
        os.utime(parent / name, (1000, 1000))

    assert Path(bundle_directories.unpacked(str(tmp_path / "new"), str(parent)), "a/b.py").read_text() == "new"
    assert sorted(os.listdir(parent)) == ["new", "used"]


@pytest.mark.parametrize("data", [bundle.pack({"../out": b""}, {}), bundle.pack({"a": b"12"}, {})[:-1], b""])
def test_a_damaged_bundle_leaves_nothing(data: bytes, tmp_path: Path) -> None:
    (tmp_path / "blob").write_bytes(data)
    with pytest.raises(ValueError):
        bundle_directories.unpacked(str(tmp_path / "blob"), str(tmp_path / "shipped"))
    assert os.listdir(tmp_path / "shipped") == []


def in_new_python(packed: bytes, directory: Path, program: str) -> list[str]:
    """Runs a program that has installed a bundle, as a worker does, and returns what it has printed."""
    directory.mkdir()
    bundle.unpack(packed, str(directory))
    source = f"import sys\nfrom depalma.shipping.bundle_imports import install\n{program}"
    return subprocess.check_output([sys.executable, "-c", source, directory], text=True).splitlines()


def test_a_package_loads_where_its_place_must_not_be_read(write: Write, tmp_path: Path) -> None:
    write({"sealed/__init__.py": "", "sealed/part.py": "def fail(): 1 / 0", "sealed/table.txt": "rows"})
    program = f"""
import importlib.resources, inspect, traceback
def forbid(event, arguments):  # File modes would not stop root.
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith({str(tmp_path / "sealed")!r}):
        raise PermissionError(13, "Permission denied")
sys.addaudithook(forbid)
install(sys.argv[1])
from sealed.part import fail
print(inspect.getfile(fail), inspect.getsource(fail).strip(), sep="\\n")
print((importlib.resources.files("sealed") / "table.txt").read_text(), importlib.util.find_spec("sealed.absent"))
try:
    fail()
except ZeroDivisionError as error:
    print(traceback.extract_tb(error.__traceback__)[-1].line)
"""
    printed = in_new_python(OwnFiles(["sealed"]).packed(), tmp_path / "cache", program)
    assert printed == [f"{tmp_path}/sealed/part.py", "def fail(): 1 / 0", "rows None", "def fail(): 1 / 0"]


def test_a_bundle_without_origins_has_the_places_of_equal_files_on_the_host(write: Write, tmp_path: Path) -> None:
    files = {"equal/__init__.py": "", "equal/part.py": "", "other.py": "", ".modules": "equal\nother"}
    write({"equal/__init__.py": "", "equal/part.py": "", "other.py": "raise SystemExit(1)"})
    packed = items.pack([text.encode() for pair in files.items() for text in pair])
    program = f"sys.path.append({str(tmp_path)!r}); install(sys.argv[1]); import equal.part, other\n"
    program += "print(equal.part.__file__, other.__file__)"
    assert in_new_python(packed, tmp_path / "cache", program) == [f"{tmp_path}/equal/part.py {tmp_path}/cache/other.py"]
