"""The files of the web UI, without a browser."""

from __future__ import annotations

import gzip
import hashlib
import re
from pathlib import Path

STATIC = Path(__file__).parents[2] / "depalma/master/web/static"


def test_each_library_is_listed_with_its_digest() -> None:
    listed = re.findall(r"^\| (\S+) .* (\w{64}) \|$", (STATIC / "vendor" / "README.md").read_text(), re.MULTILINE)

    assert dict(listed) == {
        file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in STATIC.glob("vendor/*.js")
    }


def with_imports(files: set[Path]) -> set[Path]:
    imported = {
        (file.parent / name).resolve() for file in files for name in re.findall(r'from ?"(\.\S+?)"', file.read_text())
    }
    added = {file for file in imported - files if file.exists()}  # The table of options is not a file.
    return with_imports(files | added) if added else files


def test_each_view_leaves_room_for_its_data_in_150_kb() -> None:
    frame = {*STATIC.glob("*.*"), *STATIC.glob("socket/*.js")}

    for view in STATIC.glob("views/*.js"):
        assert sum(len(gzip.compress(file.read_bytes())) for file in with_imports({*frame, view})) < 125_000, view.name


def test_each_route_has_its_view_and_each_view_its_route() -> None:
    routed = re.findall(r'^  route\(/.*?/, "([\w-]+)"', (STATIC / "routes.js").read_text(), re.MULTILINE)

    assert {*routed, "sign-in"} == {file.stem for file in STATIC.glob("views/*.js")}
