"""The parts of keeping users apart that need no agent."""

from __future__ import annotations

import io
import os
import random
from pathlib import Path

import msgspec
import pytest

from depalma.agent.monitor import run_as, sandbox
from depalma.agent.monitor.namespaces import HIDDEN, READ, SHARED
from depalma.agent.sandboxes.layout import keys_in_reach
from depalma.common import config
from depalma.common.files import task_files
from depalma.ctl.commands.diagnosis.doctor import isolation_findings
from depalma.errors import ArchiveError, ConfigError
from depalma.model.machines.hosts import Isolation
from tests.support.directories import output_members

CLUSTER = "masters: [{id: m1, host: m1, dir: m1}]\n"


@pytest.mark.parametrize(
    ("host", "with_people", "without", "words"),
    [
        (Isolation("namespaces", False, ()), "ok", [], "by namespaces"),
        (Isolation("accounts", True, ()), "fail", ["warn"], "ws1: the agent runs as root"),
        (Isolation("namespaces", False, ("token", "ca.key")), "fail", ["warn"], "ca.key"),
        (Isolation("landlock", False, ()), "warn", [], "only Landlock"),
        (Isolation("none", False, ()), "warn", [], "not kept apart"),
        (Isolation("none", refuses_personal_jobs=True), "fail", [], "allow_no_sandbox"),
    ],
)
def test_what_doctor_says_of_a_host(host: Isolation, with_people: str, without: list[str], words: str) -> None:
    hosts = msgspec.to_builtins([{"name": "ws1", "isolation": host}, {"name": "never seen", "isolation": Isolation()}])
    (found,) = isolation_findings(hosts, has_people=True, is_local=True)
    assert (found.status, words in found.detail) == (with_people, True)
    assert [one.status for one in isolation_findings(hosts, has_people=False, is_local=False)] == without
    assert not list(isolation_findings(hosts, has_people=False, is_local=True))


def test_keys_that_no_agent_needs_are_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path)})

    def found_with(*names: str) -> list[str]:
        for name in names:
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text("token: 1")
        return keys_in_reach(config.parse(CLUSTER), tmp_path / "cluster.yaml")

    assert found_with("secrets/agent.token", "secrets/agent.pem", "secrets/ca.crt", ".ssh/id_rsa.pub") == []
    of_master = ".local/state/depalma/clusters/lab/master-m1/secrets/token"
    found = found_with(of_master, "secrets/ca.key", ".config/depalma/config.yaml", ".ssh/id_rsa")
    assert found == ["token", "ca.key", "depalmactl-context", "ssh-key"]


def test_only_the_one_line_of_a_user_gives_her_an_account() -> None:
    rng = random.Random(1)
    others = ["", " ", "# ann root", "#ann", "anna root", "bob ann", "аnn root", "Ann x y z", "bob # \x0cann root"]
    for _ in range(300):
        own = rng.choices(["ann", " ann\tsmith # root", "ann smith root"], k=rng.randrange(3))
        lines = own + rng.choices(others, k=5)
        rng.shuffle(lines)
        if len(own) == 1 and own != ["ann smith root"]:
            assert run_as.account_name("\n".join(lines), "ann") == ("ann" if own == ["ann"] else "smith")
        else:
            with pytest.raises(run_as.Refused, match=run_as.ACCOUNTS):
                run_as.account_name("\n".join(lines), "ann")


def test_a_view_pins_the_way_to_what_it_hides_and_keeps_links_to_software(tmp_path: Path) -> None:
    home = tmp_path / "home"
    (home / "python-3.13.1").mkdir(parents=True)
    (home / "python").symlink_to("python-3.13.1")
    (home / "up").symlink_to(tmp_path)
    paths = [
        (f"{home}/python", READ),
        (f"{home}/up", SHARED),
        (str(home), HIDDEN),
        (f"{home}/none", READ),
        ("/", HIDDEN),
    ]
    view = sandbox.view_of(paths, sandbox.NAMESPACES)
    below = {os.path.relpath(path, home): access for path, access in view.items() if path.startswith(str(home))}
    assert below == {".": HIDDEN, "python": READ, "python-3.13.1": READ}
    assert (view[str(tmp_path.parent)], "/" in view) == (SHARED, False)


def test_a_directory_that_becomes_a_link_while_outputs_are_packed_is_refused(tmp_path: Path) -> None:
    scratch = tmp_path / "scratch"
    (scratch / "out").mkdir(parents=True)
    (scratch / "out" / "token").touch()
    members = output_members(scratch, ["out/*"])
    (scratch / "out").rename(tmp_path / "secrets")
    (scratch / "out").symlink_to(tmp_path / "secrets")
    with pytest.raises(ArchiveError, match="not in the scratch directory"):
        task_files.write_archive(members, io.BytesIO(), str(scratch))


def test_the_refusal_of_an_account_names_the_values_that_work() -> None:
    with pytest.raises(ConfigError, match=r"allowed: agent, person$"):
        config.parse(f"{CLUSTER}settings: {{run_as: user}}")


@pytest.mark.parametrize("setting", ["run_as: root", "shared_folders: [data]"])
def test_a_wrong_setting_is_named(setting: str) -> None:
    with pytest.raises(ConfigError, match=f"settings.{setting.split()[0]} '.*' given; allowed"):
        config.parse(f"{CLUSTER}settings: {{{setting}}}")
