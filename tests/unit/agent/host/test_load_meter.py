"""What the kernel's files say, read by us and by others."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from chaos.waiting import TooLate
from depalma.agent.host import load_meter
from depalma.agent.host.load_meter import LoadMeter

TICKS = os.sysconf("SC_CLK_TCK")
#: What a busy loop uses at least, however busy this machine is and however many CPUs it has, in percent of all.
SOME = 2.0 / (os.cpu_count() or 1)
#: Burns time in a child that it waits for, then in itself, says what that child used in all, and stays.
BURN = """
import os, subprocess, sys, time
burn = "import time; end = time.process_time() + 0.3\\nwhile time.process_time() < end: pass"
subprocess.run([sys.executable, "-c", burn], check=True)
exec(burn)
times = os.times()
print(times.children_user + times.children_system, flush=True)
sys.stdin.read()
"""


def wait_until(look: Callable[[], object], what: str, timeout_s: float = 20.0) -> None:
    deadline = time.monotonic() + timeout_s
    while not look():
        if time.monotonic() > deadline:
            raise TooLate(f"no {what} within {timeout_s} s")
        time.sleep(0.01)


@pytest.fixture
def burner() -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(
        [sys.executable, "-c", BURN], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as made:
        yield made
        made.kill()


def test_the_kernels_files_say_what_others_read_in_them() -> None:
    busy, ticks = load_meter.cpu_ticks()
    times = psutil.cpu_times()
    busy_after, ticks_after = load_meter.cpu_ticks()
    # Between the two, whenever this process was paused; the times of idle CPUs are not exact, and may even go back.
    assert ticks / TICKS - 5 <= sum(times[:8]) <= ticks_after / TICKS + 5
    idle, idle_after = (ticks - busy) / TICKS, (ticks_after - busy_after) / TICKS
    assert idle - 5 <= times.idle + times.iowait <= idle_after + 5
    memory = load_meter.memory_bytes()
    assert memory[b"MemTotal"] == psutil.virtual_memory().total
    assert memory[b"SwapTotal"] == psutil.swap_memory().total
    assert load_meter.room_bytes("/")[0] == shutil.disk_usage("/").total
    near = pytest.approx  # others write meanwhile
    wait_until(
        lambda: load_meter.room_bytes("/")[1] == near(shutil.disk_usage("/").free, abs=2**30), "the same free room"
    )
    assert load_meter.room_bytes("/nowhere") == (0, 0)


def test_of_disks_and_interfaces_only_hardware_counts() -> None:
    def read_and_written() -> tuple[int, int]:
        disks = psutil.disk_io_counters(perdisk=True)
        real = [disks[name] for name in disks if Path(f"/sys/block/{name}/device").exists()]
        return sum(disk.read_bytes for disk in real), sum(disk.write_bytes for disk in real)

    before, now, after = read_and_written(), load_meter.disk_bytes(), read_and_written()
    assert before[0] <= now[0] <= after[0]
    assert before[1] <= now[1] <= after[1]


def test_the_loopback_is_no_network() -> None:
    """Others may use the network meanwhile, but not all the time as much as this."""
    wait_until(lambda: counted_of_a_local_transfer(size := 64 * 2**20) < size / 2, "transfer that is not counted")


def counted_of_a_local_transfer(size: int) -> int:
    before = sum(load_meter.network_bytes())
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as near:
        far, _ = server.accept()
        sender = threading.Thread(target=near.sendall, args=(bytes(size),))
        sender.start()
        with far:
            left = size
            while left:
                left -= len(far.recv(1 << 20))
        sender.join()
    return sum(load_meter.network_bytes()) - before


def test_the_time_of_processes_that_are_gone_counts(burner: subprocess.Popen[str]) -> None:
    assert burner.stdout is not None
    said_s = float(burner.stdout.readline())
    # Below it there is nothing any more, but it has waited for a child that burnt 0.3 s; its own is not below it.
    assert said_s >= 0.25
    assert load_meter.cpu_ticks_below(burner.pid) == pytest.approx(said_s * TICKS, abs=2)
    assert load_meter.cpu_ticks_below(os.getpid()) >= 0.55 * TICKS
    assert load_meter.cpu_ticks_below(2**22 + 1) == 0


def test_a_host_that_was_paused_is_looked_at_again_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """What a look waited for a processor is no cost of it: by the clock, 0.3 s of it were half a minute without one."""
    looked = []

    def after_a_stop(pid: int) -> int:
        time.sleep(0.3)
        looked.append(pid)
        return 0

    monkeypatch.setattr(load_meter, "cpu_ticks_below", after_a_stop)
    meter = LoadMeter(str(tmp_path), lambda: 1)
    wait_until(lambda: meter.sample() or len(looked) > 1, "second look", timeout_s=15.0)


def test_what_tasks_used_while_a_look_was_paused_is_not_foreign(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, stops = 1000, [0, 250, 0]  # one of two processors is used, by our tasks

    def below(pid: int) -> int:
        nonlocal now
        now += stops.pop(0)
        return now

    monkeypatch.setattr(load_meter, "cpu_ticks", lambda: (now, 2 * now))
    monkeypatch.setattr(load_meter, "cpu_ticks_below", below)
    meter = LoadMeter(str(tmp_path), lambda: 1)
    monkeypatch.setattr(meter._tasks._daemons, "used", lambda: SimpleNamespace(daemons=0))
    while stops:
        now += 100
        meter._tasks._next_s = 0.0
        meter.sample()
    assert (meter.latest.tasks_cpu_percent, meter.latest.foreign_cpu_percent) == (50.0, 0.0)


def test_the_load_tells_tasks_from_everything_else(tmp_path: Path) -> None:
    """With half of it ours and half foreign, whatever else runs here."""
    loop = [sys.executable, "-c", "while True: pass"]
    meter = LoadMeter(str(tmp_path), lambda: above.pid)
    with (
        subprocess.Popen(["sh", "-c", '"$@" & wait', "sh", *loop], start_new_session=True) as above,
        subprocess.Popen(loop) as foreign,
    ):
        try:
            meter.start()
            wait_until(
                lambda: min(meter.latest.tasks_cpu_percent, meter.latest.foreign_cpu_percent) > SOME, "load of both"
            )
            wait_until(lambda: meter.history(60).points, "history")
        finally:
            meter.stop()
            foreign.kill()
            os.killpg(above.pid, signal.SIGKILL)
    load = meter.latest
    assert load.tasks_cpu_percent + load.foreign_cpu_percent <= 100.2
    assert load.memory_used_bytes + load.memory_available_bytes == load.memory_total_bytes
    assert 0 < load.folder_free_bytes < load.folder_total_bytes
    assert 0 < load.root_free_bytes < load.root_total_bytes
    history = meter.history(60)
    assert history.began_at == pytest.approx(time.time(), abs=60)
    assert sum(point.samples for point in history.points) >= 1
    wait_until(lambda: not any(thread.name == "load-meter" for thread in threading.enumerate()), "end of the thread")
