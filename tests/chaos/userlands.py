"""`cluster up` to stock distributions that share a home directory and reach no index. It runs only when it is named:

    debootstrap --variant=minbase --include=python3,openssh-server,tcsh,fish bookworm /var/tmp/bookworm
    USERLANDS=/var/tmp/bookworm:/var/tmp/trixie SENDER=/usr/bin/python3 bin/test tests/chaos/userlands.py

SENDER is the Python from which Depalma is installed and sent; it needs a package index.
"""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from chaos.network import Network
from chaos.userlands import USER, UserlandMachines
from tests.chaos.test_cluster_over_ssh import ROOT, Lab, actions, make_talkative, pids

pytestmark = pytest.mark.timeout(1800)
INSTALL = """
import pathlib, sys
from depalma.deploy.cluster import Deployment, Options
with Deployment(pathlib.Path(sys.argv[1]), Options(ssh=("-F", sys.argv[2])), print) as lab:
    lab.fleet.each(lab.machines, lab.fleet.look)
    lab.fleet.prepare(lab.machines)
    sys.exit("; ".join(outcome.problem for outcome in lab.outcomes.values() if outcome.problem) or 0)
"""


def sender(directory: Path, hub: Path) -> str:
    """Installs as the README says. Returns its Python, which is on this machine's network; its ssh is in the hub."""
    subprocess.run([os.environ.get("SENDER", sys.executable), "-m", "venv", directory], check=True)
    subprocess.run([directory / "bin/pip", "install", "--quiet", "--no-cache-dir", "--no-compile", ROOT], check=True)
    (directory / "bin/ssh").write_text(f'#!/bin/sh\nexec nsenter --net={hub} /usr/bin/ssh "$@"\n')
    (directory / "bin/ssh").chmod(0o755)
    return str(directory / "bin/python")


def a_requirement(home: Path) -> str:
    """Returns requirements that need no index."""
    with zipfile.ZipFile(home / "tiny-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("tiny.py", "")
        wheel.writestr("tiny-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: tiny\nVersion: 1\n")
        wheel.writestr("tiny-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("tiny-1.dist-info/RECORD", "")
    return f"--no-index\n--find-links {home}\ntiny\n"


def test_from_a_stock_system_to_stock_systems(tmp_path: Path) -> None:
    userlands = {f"ws{n}": Path(directory) for n, directory in enumerate(os.environ["USERLANDS"].split(":"))}
    shells = dict(zip(userlands, itertools.cycle(("tcsh", "fish", "bash"))))
    network = Network(userlands)
    python = sender(tmp_path / "sender", network.path("hub"))
    with (
        open("/proc/self/ns/net") as outside,
        network,
        UserlandMachines(network, tmp_path / "ssh", userlands, shells) as ssh,
    ):
        make_talkative(home := ssh.home("ws0"))
        subprocess.run(["chown", "-R", f"--reference={home}", home], check=True)
        made = Lab(network, ssh, tmp_path, "/tmp")
        made.python = python
        made.write(dict(zip(("m1", "m2", "m3"), itertools.cycle(userlands))), {name: name for name in userlands})
        made.ctl("init")

        # The hub reaches no index. So the first half of `up` runs outside, where only its ssh reaches the machines.
        argv = ["nsenter", f"--net=/proc/{os.getpid()}/fd/{outside.fileno()}", python, "-P", "-c", INSTALL]
        environ = {**made.environ, "PATH": f"{Path(python).parent}:{os.environ['PATH']}"}
        subprocess.run([*argv, made.file, ssh.config], env=environ, check=True)
        rows, _ = made.ctl("up")
        assert set(pids(rows)) == {"m1", "m2", "m3", *userlands}
        assert actions(made.ctl("up")[0]) == {}

        (tmp_path / "own.py").touch()
        (tmp_path / "requirements.txt").write_text(a_requirement(home))
        with made.client() as client:
            added = client.add_code(tmp_path / "own.py", requirements=tmp_path / "requirements.txt", timeout_s=200)
            assert added.missing == ()
            for host in userlands:
                program = "import depalma, own, tiny, getpass, socket; print(getpass.getuser(), socket.gethostname())"
                assert client.command(["python", "-c", program], on_host=host).wait(100).logs() == f"{USER} {host}\n"
        assert actions(made.ctl("down")[0]) == dict.fromkeys(pids(rows), "stopped")
