"""Mistakes that the commands refuse, although a master or an agent still loads the file."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from depalma.common import config
from depalma.ctl.main import cli


@pytest.fixture(autouse=True)
def directory(own_environment, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def call(command: str, master: str, more: str):
    Path("lab.yaml").write_text(f"masters: [{{id: m1, {master}}}]\n{more}")
    return CliRunner().invoke(cli, [*command.split(), "lab.yaml"])


@pytest.mark.parametrize(
    ("master", "more", "said"),
    [
        ("host: localhost, dir: d", "hosts: [{name: a, host: ada}]", "'localhost' cannot be reached from ada"),
        ("host: 0.0.0.0, dir: d", "hosts: [{name: a, ssh: ann@ada}]", "'0.0.0.0' cannot be reached from ada"),
        ("host: ann@head, dir: d", "", "write host: head and ssh: ann@head"),
        ("host: 'http://head:7070', dir: d", "", "no name or address"),
        ("host: 10.0.0.256, dir: d", "", "no name or address"),
        ("host: head, dir: d", "hosts: [{name: a, ssh: 'ann@ada:2222'}]", "write ssh: ssh://ann@ada:2222"),
        ("host: head, dir: $HOME/m1", "", "masters[m1].dir: $HOME is not expanded"),
        ("host: head, dir: d", "hosts: [{name: a, dir: '/tmp/${USER}'}]", "hosts[a].dir: ${USER} is not expanded"),
        ("host: head, dir: d", "settings: {history_days: 6m}", "history_days: '6m' is ambiguous: write 180d"),
        ("host: head, dir: d", "settings: {output_keep_tag_days: {a: 1 m}}", "or 1min for minutes"),
    ],
)
def test_a_mistake_is_refused_but_the_file_loads(master, more, said):
    for command in ("config check", "cluster init -f"):
        result = call(command, master, more)
        assert result.exit_code == 1
        assert said in result.stderr
    assert not Path("secrets").exists()
    assert config.load(Path("lab.yaml")).master("m1")


@pytest.mark.parametrize(
    ("master", "more"),
    [
        ("host: localhost, dir: ~/d", "hosts: [{name: a}, {name: b, ssh: 'ssh://agent@127.0.0.1:22'}]"),
        ("host: 127.0.0.1, ssh: ops@box, dir: d", "hosts: [{name: a, ssh: agent@box}]"),
        ("host: 'fd00::1', dir: d", "hosts: [{name: a, host: ann@ada}, {name: b, host: 'fd00::2'}]"),
        ("host: head, dir: d", "settings: {history_days: 6min, health_interval_s: 6m, health: test -d $HOME}"),
    ],
)
def test_what_can_work_is_good(master, more):
    assert "good" in call("config check", master, more).stdout


def test_minutes_that_may_be_months_reach_no_cluster():
    result = call("cluster up -f", "host: localhost, dir: d", "settings: {history_days: 6m}")
    assert result.exit_code == 1
    assert "'6m' is ambiguous" in result.stderr
