"""Which cluster is meant."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from depalma.client.connecting import context_file, contexts
from depalma.client.connecting.context_file import Context, Contexts
from depalma.client.connecting.contexts import resolve
from depalma.errors import ConfigError

URL = "http://10.0.0.1:7070"


@pytest.fixture(autouse=True)
def _own_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("DEPALMA_MASTERS", "DEPALMA_TOKEN", "DEPALMA_TOKEN_FILE", "DEPALMA_CONTEXT"):
        monkeypatch.delenv(name, raising=False)


def save(tmp_path: Path) -> None:
    (tmp_path / "lab.token").write_text("from-file\n")
    lab = Context(masters=(URL,), token_file=str(tmp_path / "lab.token"))
    other = Context(masters=("http://10.0.0.9:7070",))
    context_file.save(Contexts().adding("lab", lab, use=False).adding("other", other, use=False))


def test_contexts_are_kept_for_the_user_alone(tmp_path: Path) -> None:
    save(tmp_path)
    file = tmp_path / "depalma" / "config.yaml"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert [path.name for path in file.parent.iterdir()] == ["config.yaml"]
    assert context_file.load().current == "lab"
    assert set(context_file.load().contexts) == {"lab", "other"}


def test_using_and_removing(tmp_path: Path) -> None:
    save(tmp_path)
    assert context_file.load().using("other").current == "other"
    assert context_file.load().removing("lab").current == ""
    for act in (context_file.load().using, context_file.load().removing):
        with pytest.raises(ConfigError, match="no context 'x'; there are: lab, other"):
            act("x")


def test_arguments_come_before_environment_before_context(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    save(tmp_path)
    assert resolve()[:4] == ((URL,), "from-file", "context lab", None)
    assert Path(resolve().token_file).read_text().strip() == "from-file"
    monkeypatch.setenv("DEPALMA_CONTEXT", "other")
    assert resolve().origin == "context other"
    monkeypatch.setenv("DEPALMA_MASTERS", "http://a:1/, http://b:2")
    monkeypatch.setenv("DEPALMA_TOKEN", "from-env")
    assert resolve() == contexts.ConnectionSettings(("http://a:1", "http://b:2"), "from-env", "DEPALMA_MASTERS")
    assert resolve(context="lab").masters == (URL,)
    assert resolve(["http://c:3"], token="given") == contexts.ConnectionSettings(("http://c:3",), "given", "argument")


def test_a_token_file_of_the_environment_is_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    save(tmp_path)
    monkeypatch.setenv("DEPALMA_TOKEN_FILE", str(tmp_path / "lab.token"))
    assert resolve(URL).token == "from-file"


def test_what_is_missing_is_said(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="no cluster is named: give masters"):
        resolve()
    with pytest.raises(ConfigError, match=r"no.token: cannot be read"):
        resolve(URL, token_file=tmp_path / "no.token")
    with pytest.raises(ConfigError, match="no context 'x'; there are: none"):
        resolve(context="x")


@pytest.mark.parametrize("bad", ["ftp://a:1", "a:1", "http://", "http://a:x", "http://a:0"])
def test_bad_addresses_are_refused_by_name(bad: str) -> None:
    with pytest.raises(ConfigError, match=r"masters: .* given; allowed: https://HOST:PORT or http://HOST:PORT"):
        resolve([bad])


def test_a_damaged_file_is_named(tmp_path: Path) -> None:
    file = tmp_path / "depalma" / "config.yaml"
    file.parent.mkdir()
    for text in ("contexts: {lab: {masters: 7}}", "colour: red", "{"):
        file.write_text(text)
        with pytest.raises(ConfigError, match=r"config\.yaml: "):
            resolve()


def test_a_token_of_the_environment_wins_over_the_current_contexts_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    save(tmp_path)
    monkeypatch.setenv("DEPALMA_TOKEN", "from-env")
    assert resolve().token == "from-env"
    assert resolve(context="lab").token == "from-file"  # named by an argument, so are its parts


def test_without_a_home_no_directory_is_named_after_the_tilde(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("XDG_CONFIG_HOME", "HOME"):
        monkeypatch.delenv(name, raising=False)
    with monkeypatch.context() as patch:
        patch.setattr("os.getuid", lambda: 2**31 - 5)  # of no account
        with pytest.raises(RuntimeError, match="home"):
            context_file.save(Contexts())
    assert not (tmp_path / "~").exists()
