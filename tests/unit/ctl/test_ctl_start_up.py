"""What a call imports: start-up time is imports, and imports (unlike times) are the same on every machine."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

#: Never for a plain call, piped or for a program.
HEAVY = frozenset({"aiohttp", "asyncio", "psutil", "pysyncobj", "rich", "cloudpickle", "cryptography"})


def imported(*arguments: str, tmp_path: Path) -> set[str]:
    """Returns the modules that the call imports."""
    done = subprocess.run(
        [sys.executable, "-X", "importtime", "-m", "depalma.ctl", *arguments],
        env={**os.environ, "XDG_CONFIG_HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    found = set(re.findall(r"^import time: .*\|\s+([\w.]+)$", done.stderr, re.MULTILINE))
    assert "depalma.ctl.main" in found, done
    return found


@pytest.mark.parametrize("words", ["--version", "--help", "version", "jobs --help"])
def test_a_trivial_call_imports_no_connection_either(words: str, tmp_path: Path) -> None:
    found = imported(*words.split(), tmp_path=tmp_path)
    assert not found & (HEAVY | {"msgspec", "yaml", "http.client", "ssl", "threading.local", "email"})


@pytest.mark.parametrize(
    "words",
    ["jobs", "jobs -o json", "show 1", "submit -- true", "run -- true", "host ls", "cancel 1", "events", "wait 1"],
)
def test_a_call_to_the_cluster_imports_nothing_heavy(words: str, tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        masters = f"http://127.0.0.1:{taken.getsockname()[1]}"
        found = imported("--timeout", "0.05", "--masters", masters, *words.split(), tmp_path=tmp_path)
    assert "depalma.client.http.connections" in found
    assert not found & {"http.client", "logging", "tempfile", "traceback"}
    assert not found & HEAVY
    assert not found & {"yaml", "msgspec", "hashlib"}
    assert "depalma.client.client" not in found


def test_a_run_by_a_saved_context_imports_no_more_than_it_uses(tmp_path: Path) -> None:
    (token := tmp_path / "token").write_text("secret")
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        masters = f"http://127.0.0.1:{taken.getsockname()[1]}"
        imported("context", "add", "lab", masters, "--token-file", str(token), tmp_path=tmp_path)
        found = imported("--timeout", "0.05", "run", "--", "true", tmp_path=tmp_path)
    assert {"depalma.client.http.connections", "depalma.model.saved_text"} <= found
    assert not found & {"yaml", "msgspec", "ipaddress", "locale", "depalma.model.times"}
    assert "inspect" not in found or sys.version_info >= (3, 15)  # there `contextlib.ExitStack` needs it


WITH_STAND_INS = """
import sys, depalma.ctl, click, urllib.parse, uuid

assert click.DateTime().convert("2026-11-27", None, None).day == 27
assert uuid.UUID(str(uuid.uuid4())).version == 4
assert urllib.parse.urlsplit("http://[::1]:7070").hostname == "::1"
texts = "plain", " indented", "two\\n    lines", "a\\ttab", "blanks at the end  "
cleaned = [click.core.inspect.cleandoc(text) for text in texts]
assert click.core.inspect.isfunction(lambda: 0)
assert [click.core.ngettext("one", "many", count) for count in range(3)] == ["many", "one", "many"]

import datetime, gettext, inspect, ipaddress, platform

assert cleaned == [inspect.cleandoc(text) for text in texts]
assert click.types.datetime is datetime.datetime
assert all(module.__file__ for module in (datetime, gettext, inspect, ipaddress, platform))
"""


def test_libraries_work_with_stand_ins_and_others_get_the_real_modules() -> None:
    subprocess.run([sys.executable, "-c", WITH_STAND_INS], timeout=60, check=True)
