"""The short way to a context finds what the full reader finds, or nothing."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from depalma.client import context_file, plain_context
from depalma.client.context_file import Context, Contexts

LAB = Context(("https://10.0.0.1:7070", "https://m-2.example.org:7070"), "/srv/lab.token", "/etc/ca.crt")
SAVED = Contexts("lab", {"dev": Context(("http://127.0.0.1:7070",)), "lab": LAB})
PIECES = (
    *"\n\r\t\0 :#-'\"~&*!|>%@`[]{},?/.a1\x0c\x1a\x1cü",
    *(": ", " #", "\n  ", "\n    - ", "null", "NULL", "true", "1.10", "<<", "---\n", "current: dev\n", "    ca: x\n"),
    "  lab:\n    masters:\n    - http://other:1\n",
)


@pytest.fixture(autouse=True)
def _saved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    context_file.save(SAVED)


def test_what_was_saved_is_found() -> None:
    assert plain_context.find("") == ("lab", LAB.masters, LAB.token_file, LAB.ca)
    assert plain_context.find("dev") == ("dev", ("http://127.0.0.1:7070",), "", "")
    assert plain_context.find("other") is None


def test_in_a_changed_file_it_never_finds_anything_else() -> None:
    file, chance, found = context_file.path(), Random(1), 0
    saved = file.read_text()
    changed = [saved.replace(word, piece) for word in ("lab", LAB.ca, LAB.masters[0]) for piece in PIECES]
    for _ in range(1500):
        at = chance.randrange(len(saved) + 1)
        changed.append(saved[:at] + chance.choice(PIECES) + saved[at + chance.choice((0, 0, 1, 3, 20)) :])
    for text in changed:
        file.write_bytes(text.encode())
        if plain := plain_context.find(""):
            found += 1
            contexts = context_file.load()
            assert (plain.name, Context(*plain[1:])) == (contexts.current, contexts.get(contexts.current)), text
    assert found > 100


def test_without_a_home_no_folder_is_named_after_the_tilde(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("XDG_CONFIG_HOME", "HOME"):
        monkeypatch.delenv(name, raising=False)
    with monkeypatch.context() as patch:
        patch.setattr("os.getuid", lambda: 2**31 - 5)  # of no account
        with pytest.raises(RuntimeError, match="home"):
            context_file.save(SAVED)
    assert not (tmp_path / "~").exists()
