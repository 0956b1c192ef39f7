"""Daemons come back without a user, on machines that boot with a real systemd or cron, as an account without root."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.booting_lab import NEEDS, BootingLab, booting_lab
from chaos.shell import run
from chaos.waiting import wait_until
from chaos.workstation import HOME, UID, USER, Workstation
from depalma.client.jobs.handles import JobHandle

pytestmark = pytest.mark.timeout(900)
FOLDER = f"{HOME}/.local/state/depalma/clusters/lab"
OWN_CRONTAB = "# mine\nMAILTO=ada\n0 3 1 1 * true\n"


def soon(what: str, look: Callable[[], object]) -> None:
    wait_until(look, within_s=240, what=what, every_s=0.25)


def finished(job: JobHandle) -> JobHandle:
    with contextlib.suppress(TimeoutError):
        job.wait(150)
    assert job.state == "succeeded", "\n".join(job.explain())
    return job


def daemons(machine: Workstation) -> dict[str, str]:
    """Returns the control groups of its masters and agents."""
    lines = [line.split() for line in machine.as_root("ps -ww -eo cgroup:999,args").splitlines()]
    return {words[-1]: words[0] for words in lines if "--config" in words}


def boot_entries(machine: Workstation) -> str:
    """Returns its crontab, and names and text of the units in its home directory."""
    units = f"find {HOME}/.config -name '*.service' -print -exec cat {{}} +"
    return machine.as_root(f"crontab -u {USER} -l || true; {units} || true")


def start(lab: BootingLab, machine: str) -> dict[str, str]:
    reports = lab.ask(machine, "start")
    assert {(report.running, report.problem, report.note) for report in reports.values()} == {(True, "", "")}
    return {name: report.autostart for name, report in reports.items()}


def test_a_power_cut_of_the_whole_lab_while_1000_tasks_run(needs: Callable[..., None], tmp_path: Path) -> None:
    needs(*NEEDS)
    with booting_lab(tmp_path, {"a": "systemd", "b": "cron", "c": "no-linger"}) as lab:
        a, b, c = lab.machines.values()
        lab.configure("a b c", "a b c", slots=340)
        b.as_root("sed -i '1i mount -t tmpfs late /home' /etc/init")  # hides the home directory at the next boot
        lab.ssh("b", "crontab", "-", text=OWN_CRONTAB)
        for name, way in (("a", "systemd"), ("b", "cron"), ("c", "cron")):
            assert start(lab, name) == {f"m{name}": way, f"h{name}": way}
            assert sys.prefix not in boot_entries(lab.machines[name])
            lab.machines[name].path("/run/first-boot").touch()
        (tmp_path / "data").write_text("whole")
        (tmp_path / "synced.py").write_text("def answer(): return 42\n")
        lab.ctl("code", "add", str(tmp_path / "synced.py"))

        with lab.client() as client:

            def use_the_hosts_copies() -> None:
                for host in ("ha", "hb", "hc"):
                    script = 'grep -q whole data && grep -Rq 42 "$DEPALMA_CODE_DIR/"'
                    job = client.command(["sh", "-c", script], inputs=[f"{tmp_path}/data=data"], on_host=host)
                    finished(job)

            until_cut = ["sh", "-c", "[ ! -e /run/first-boot ] || exec sleep 3600"]
            arrays = [
                client.command(until_cut, array=n, on_host=h, survive_s=0)
                for h, n in (("ha", 334), ("hb", 333), ("hc", 333))
            ]
            soon("1,000 tasks run", lambda: sum(len(array.tasks("running")) for array in arrays) == 1000)
            locks = "systemd-inhibit --list --no-legend"
            soon("a is kept awake", lambda: {"Depalma", "idle", "block"} <= set(a.as_root(locks).split()))
            large = client.map(bytes, [2_000_000]).wait(240)
            use_the_hosts_copies()
            held = [client.command(["true"], hold=True).id for _ in range(20)]
            a.path("/var/tmp/unsynced").write_text("lost")

            lab.cut_power()

            # One after the other: c without its address, b without its home directory, a last.
            address = ["ip", "-n", lab.network.namespace("c"), "address"]
            run(*address, "flush", "dev", "eth0")
            for machine in (c, b):
                machine.power_on()
                machine.wait()
            soon("mc fails", lambda: "next start in" in c.as_root(f"cat {FOLDER}/master-mc/log || true"))
            run(*address, "add", f"{lab.network.address('c')}/24", "dev", "eth0")
            assert daemons(b) == {}
            b.as_root("umount -l /home")
            a.power_on()

            assert a.as_root("cat /var/tmp/unsynced || true") == ""
            assert sum(len(finished(array).tasks("succeeded")) for array in arrays) == 1000
            assert [client.job(job).state for job in held] == ["held"] * 20
            assert list(client.job(large.id).results(120)) == [bytes(2_000_000)]
            use_the_hosts_copies()
        soon("a may sleep again", lambda: "Depalma" not in a.as_root(locks))
        assert "depalma-lab-master-ma.service" in daemons(a)["ma"]

        faults = ("--end-leader", "--end-agent", "ha", "-f", str(lab.file), "-F", str(lab.ssh_config))
        rows = json.loads(lab.ctl("selftest", *faults, "-o", "json"))
        assert {row["status"] for row in rows if row["check"] != "gpus"} == {"ok"}

        for name in "ab":
            assert {report.did for report in lab.ask(name, "stop").values()} == {"stopped"}
        assert (boot_entries(a), daemons(a), boot_entries(b), daemons(b)) == ("", {}, OWN_CRONTAB, {})


def test_clones_with_one_home_directory_each_start_their_own(needs: Callable[..., None], tmp_path: Path) -> None:
    needs(*NEEDS)
    with booting_lab(tmp_path, {"a": "both", "b": "both"}, shared_home=True) as lab:
        a, b = lab.machines.values()
        b.path("/etc/machine-id").write_text(a.path("/etc/machine-id").read_text())
        lab.configure("a", "")
        start(lab, "a")
        agent = (sys.executable, "-m", "depalma.remote")
        said = lab.ssh("b", *agent, "install", "--join", "-", text=lab.ctl("host", "invite", "joined"))
        assert "it starts at boot, by systemd and cron" in said

        # The user's systemd finds no units, since the home directory is late; a has a new name.
        a.as_root("echo renamed >/etc/hostname; sync /etc/hostname")
        lab.cut_power()
        (tmp_path / "homes/ada").rename(tmp_path / "homes/late")
        b.power_on()
        a.power_on()
        soon("the user's systemd runs", lambda: b.as_root(f"systemctl is-active user@{UID} || true") == "active\n")
        (tmp_path / "homes/late").rename(tmp_path / "homes/ada")
        soon("the agent runs in its unit", lambda: "depalma-agent-joined.service" in daemons(b).get("joined", ""))
        with lab.client() as client:
            assert client.command(["true"]).wait(240).state == "succeeded"

        # As at a boot with the home directory in time: each starts all units.
        lab.ssh("b", "systemctl", "--user", "start", "--wait", "depalma-lab-master-ma.service")
        assert (set(daemons(a)), set(daemons(b))) == ({"ma"}, {"joined"})

        lab.ssh("a", "systemctl", "--user", "stop", "depalma-lab-master-ma.service")
        lab.ssh("a", f"{FOLDER}/master-ma/service", "boot")
        assert lab.ask("a", "look")["ma"].problem == "not running any more: it was stopped"
        lab.ssh("a", f"{FOLDER}/master-ma/service", "start")

        lab.ask("a", "stop")
        assert "master-ma" not in boot_entries(a)
        assert "depalma-agent-joined.service" in boot_entries(b)
        assert "runs as process" in lab.ssh("b", f"{FOLDER}/agent-joined/service", "status")
        lab.ssh("b", *agent, "uninstall", "--name", "joined")
        assert (boot_entries(b), daemons(b)) == ("", {})


def test_a_machine_that_refuses_both_says_what_to_ask_for(needs: Callable[..., None], tmp_path: Path) -> None:
    needs(*NEEDS)
    with booting_lab(tmp_path, {"a": "no-linger"}) as lab:
        a = lab.machines["a"]
        a.path("/etc/cron.deny").write_text(f"{USER}\n")
        lab.configure("a", "")
        report = lab.ask("a", "start")["ma"]
        assert (report.running, report.autostart) == (True, "")
        assert "ask root for `loginctl enable-linger ada`" in report.note

        lab.cut_power()
        a.power_on()
        a.as_root(f"loginctl enable-linger {USER}")

        assert lab.ask("a", "look")["ma"].problem == "not started since the machine booted"
        assert start(lab, "a") == {"ma": "systemd"}

        # A change restarts it within its unit.
        lab.configure("a", "", lease_s=20.0)
        assert lab.ask("a", "start")["ma"].did == "restarted"
        assert "depalma-lab-master-ma.service" in daemons(a)["ma"]
