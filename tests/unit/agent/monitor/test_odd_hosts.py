"""Hosts whose kernel, Python or systemd is not as usual."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from depalma.agent.host import service_commands
from depalma.agent.monitor.cgroups import ControlGroups, own_places

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="it needs root")

#: A seccomp filter, as containers have them: system call 434 fails with ENOSYS.
NO_PIDFD = """
import ctypes, struct
steps = [(0x20, 0, 0, 0), (0x15, 0, 1, 434), (6, 0, 0, 0x50000 | 38), (6, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
libc = ctypes.CDLL(None)
assert libc.prctl(38, 1, 0, 0, 0) == libc.prctl(22, 2, struct.pack("HP", 4, ctypes.addressof(code)), 0, 0) == 0
"""
#: Pythons that were built for an old C library, as those of conda are.
NOT_IN_PYTHON = """
import os, signal
for module, name in ((os, "pidfd_open"), (signal, "pidfd_send_signal"), (os, "memfd_create")):
    vars(module).pop(name, None)
"""
KILL = """
import os, subprocess
from depalma.agent.monitor import process_tree
child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
assert process_tree.send_to_descendants(os.getpid(), 9) == 1
assert child.wait() == -9
"""
LOWER = """
import os, subprocess, time
from depalma.agent.monitor.task_priorities import TaskPriorities
tasks = [subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) for _ in range(4)]
priorities = TaskPriorities([])
end = time.monotonic() + 30
for lowered, nice in ((True, "19"), (False, str(os.nice(0))), (True, "19")):
    priorities.lower() if lowered else priorities.restore()
    while (seen := [open(f"/proc/{task.pid}/autogroup").read().split()[-1] for task in tasks]) != [nice] * 4:
        assert time.monotonic() < end, seen
        time.sleep(priorities.wait_s(time.monotonic()))
        priorities.look(time.monotonic())
"""
HOLD = """
import os, subprocess, time
from depalma.agent.monitor import process_tree, task_priorities
from depalma.agent.monitor.spawner import SpawnedProcess
task_priorities.CROWD_PER_CORE = 0  # This process is crowd enough. The fault F31 has a real one.
children = [subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) for _ in range(10)]
tasks = [SpawnedProcess(key, key, ("", "")) for key in range(10)]
for task, child in zip(tasks, children):
    task.pid = child.pid
priorities, end = task_priorities.TaskPriorities(tasks), time.monotonic() + 30
assert priorities.lower_if_crowded()
priorities.lower_groups()
seen = lambda: {(process_tree.stat(t.pid).state, open(f"/proc/{t.pid}/autogroup").read().split()[-1]) for t in tasks}
while not any(state == "T" for state, _ in seen()):
    assert time.monotonic() < end, seen()
while seen() != {("S", "19")}:
    assert time.monotonic() < end, seen()
    time.sleep(0.05)
    priorities.lower_groups()
assert {os.getpriority(os.PRIO_PROCESS, task.pid) for task in tasks} == {19}
"""


def python(program: str, *before: str, code: int = 0) -> str:
    done = subprocess.run([*before, sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


@as_root
def test_a_mount_may_have_no_source(tmp_path: Path) -> None:
    mount = f"import ctypes; assert ctypes.CDLL(None).mount(b'', b'{tmp_path}', b'tmpfs', 0, None) == 0\n"
    show = "from depalma.agent.monitor.cgroups import ControlGroups, own_places; print(sorted(own_places().items()))"
    assert python(mount + show, "unshare", "--mount") == f"{sorted(own_places().items())}\n"


@pytest.mark.parametrize("lack", [NO_PIDFD, NOT_IN_PYTHON], ids=["kernel", "python"])
def test_processes_are_killed_without_pidfd_open(lack: str) -> None:
    python(lack + KILL)


def test_an_agent_says_that_its_kernel_is_too_old() -> None:
    start = "from depalma.remote import main; main(['--config', 'cluster.yaml', '--name', 'h1'])"
    assert "Linux 5.3" in python(NO_PIDFD + start, code=2)


@pytest.mark.skipif(not os.path.exists("/proc/self/autogroup"), reason="this kernel has no autogroups")
@pytest.mark.parametrize("program", [LOWER, HOLD], ids=["for the owner", "in a crowd, stopped until then"])
def test_all_sessions_are_lowered_although_the_kernel_takes_ten_a_second(program: str) -> None:
    python(program, *(("setpriv", "--bounding-set", "-sys_admin,-sys_nice") if os.geteuid() == 0 else ()))


def test_oomd_finds_each_task_in_a_group_of_its_own_and_spares_the_monitor(monitor) -> None:
    if "kill" not in monitor.heard[0][1]:
        pytest.skip("this kernel lets us make no control group of version 2")
    own = own_places(str(monitor.process.pid))["v2"]
    assert os.getxattr(own, "user.oomd_omit") == b"1"
    monitor.lease()
    for slot in (0, 1):
        monitor.spawn(slot + 1, "sh", "-c", "sleep 3005 & wait", slot=slot)
    monitor.listen(lambda: monitor.sleeping() == 2, "tasks")

    def groups() -> set[str]:
        return {own_places(str(process.pid))["v2"] for process in monitor.below()}

    monitor.listen(lambda: own not in groups(), "groups of their own")
    leaves = groups()
    assert len(leaves) == 2
    Path(min(leaves), "cgroup.kill").write_text("1")
    assert monitor.exit(1)[0] == -9
    assert monitor.sleeping() == 1
    monitor.listen(lambda: not os.path.exists(min(leaves)), "removal of its group")


def test_systemd_waits_for_the_monitor_of_an_agent_that_crashed(monitor) -> None:
    (monitor.root / "host").write_text(host := f"h{os.getpid()}")
    unit = service_commands.unit_text(sys.executable, Path("/cluster.yaml"), host)
    (stop,) = [shlex.split(line.partition("=")[2]) for line in unit.splitlines() if line.startswith("ExecStop=")]
    subprocess.run(stop, env={**os.environ, "MAINPID": "1"}, check=True)  # an agent that lives gets its SIGTERM at once
    with subprocess.Popen(stop, stderr=subprocess.PIPE) as waiting:
        assert b"waiting" in waiting.stderr.readline()
        assert waiting.poll() is None
        monitor.channel.close()
        assert waiting.wait() == 0


def test_a_control_group_that_another_agent_has_removed_is_made_again(tmp_path):
    groups = ControlGroups.borrowed(json.dumps(["", [], {"cpuacct": str(tmp_path / "removed")}]))
    assert os.path.isdir(groups.group("1", memory_bytes=0, processes=0, cpu_s=1).directories["cpu"])
