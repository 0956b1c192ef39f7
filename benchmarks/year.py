#!/usr/bin/env python3
"""Memory and disk of an idle master and agent, over time, in a lab of 30 hosts with a million jobs a year.

This process is a real master with the default limits; one agent is real and runs its thirtieth of the jobs, the others
are those of `agents.py`. Their calendar jumps a day when the day's jobs have ended, and what a master does every minute
or hour is called. Each day also brings a change of code, a host that is drained, and clients over HTTP. The history's
samples of the skipped seconds are written into its file. A backup is saved at each measurement. The run goes on
past the year, when archive and audit log begin to drop their oldest.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import mmap
import os
import subprocess
import sys
import tempfile
import time
import uuid
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import aiohttp
import msgspec
import psutil

if TYPE_CHECKING:
    from depalma.master.daemon import Master
    from depalma.model import JobSpec

DAY_S, HOSTS, USERS = 86_400, 30, 20
_real_time = time.time


def shift_clock(directory: Path) -> memoryview:
    """Makes `time.time` lag by the days in a file that the processes share; before depalma is imported."""
    with (directory / "days").open("r+b") as file:
        days = memoryview(mmap.mmap(file.fileno(), 8)).cast("q")
    time.time = lambda: _real_time() - days[0] * DAY_S
    return days


def be_agents(directory: Path, program: str, *words: str) -> None:
    """Runs the real agent, or the simulated ones, on the shared calendar."""
    shift_clock(directory)
    sys.argv = [program, *words]
    if program == "real":
        from depalma import remote
        from depalma.agent.leftovers import retention

        retention._SWEEP_S, retention._SWEEP_SHARE = 2.0, 0.2
        remote.main()
    else:
        import agents

        from depalma.model import Report
        from depalma.model.protocols import agents as protocol

        class QuickAgent(agents.Agent):
            def take(self, frame: protocol.ToAgent) -> None:
                if not isinstance(frame, protocol.Assign):
                    return super().take(frame)
                end = {"exit_code": 0, "started_at": time.time(), "finished_at": time.time()}
                reports = (Report(task.job, task.task, task.attempt, "succeeded", **end) for task in frame.tasks)
                return self._say(protocol.Reports(tuple(reports)))

        agents.Agent = QuickAgent
        agents.main()


class Lab:
    """The work of the days."""

    def __init__(self, directory: Path, master: Master, jobs_a_day: int) -> None:
        self.folder, self.master, self.jobs_a_day = directory, master, jobs_a_day
        self.url = master.config.url(master.config.masters[0])
        self.began_at = _real_time()

    async def day(self, number: int) -> None:
        """Runs the jobs of a day, and what is due in it."""
        from depalma.master.leader.retention import JobRetention
        from depalma.master.state.commands import SubmitJob
        from depalma.master.state.commands.base import Origin

        master, first = self.master, self.master.state.next_job
        await self._change_code(number)
        specs = [await self._spec(number, first + place) for place in range(self.jobs_a_day)]
        origins = [Origin(spec.user, False, "shared", "10.0.0.7") for spec in specs]
        commands = [SubmitJob(uuid.uuid4().hex, spec, time.time()) for spec in specs]
        await asyncio.gather(*map(master.execute, commands, origins, strict=False))
        await self._be_clients(first)
        async with asyncio.timeout(600):
            for job in map(master.state.jobs.__getitem__, range(first, master.state.next_job)):
                while not job.is_final:  # noqa: ASYNC110
                    await asyncio.sleep(0.02)
                assert job.state() == "succeeded", job.spec
        await JobRetention(master).trim()
        self._skip_samples(32, DAY_S)
        self._date_output()

    async def _spec(self, day: int, job: int) -> JobSpec:
        """Of the real agent's jobs, a third call a function, the others print; every tenth has 20 KB of input."""
        from depalma.model import JobSpec, Payload

        common = {"name": f"run-{job}", "user": f"user{day % USERS}", "tags": (f"sweep-{day}",)}
        argv = ("echo", "--seed", str(job))
        if job % HOSTS:
            return JobSpec(kind="command", argv=argv, group="simulated", code_index=0, **common)
        if job // HOSTS % 10 == 0:
            data = Payload(digest=await self.master.blobs.put_bytes(os.urandom(20_000)), size_bytes=20_000)
            return JobSpec(kind="command", argv=("wc",), stdin=data, on_host="real", **common)
        if job // HOSTS % 3 == 0:
            return JobSpec(kind="function", function="os:getpid", on_host="real", code_index=0, **common)
        return JobSpec(kind="command", argv=argv, on_host="real", **common)

    async def _change_code(self, day: int) -> None:
        from depalma.archive import pack
        from depalma.master.state.commands import AddCode

        source = self.folder / "model.py"
        source.write_text(f"DAY = {day}\n" + Path(__file__).read_text())
        name, kind, data = pack(source)
        digest = await self.master.blobs.put_bytes(data)
        await self.master.execute(AddCode("", name, kind, digest, len(data), "", time.time()))

    async def _be_clients(self, job: int) -> None:
        spec = {"kind": "command", "argv": ["true"], "on_host": "real"}
        writes = [("jobs", spec), ("hosts/s0/drain", {}), ("hosts/s0/undrain", {})]
        reads = [(path, None) for path in ("jobs?limit=20", f"jobs/{job}", "hosts", "overview")]
        headers = {"Authorization": f"Bearer {self.master.secrets.token}"}
        for path, body in (*writes, *reads):
            method = "GET" if body is None else "POST"
            async with aiohttp.request(method, f"{self.url}/v1/{path}", json=body, headers=headers) as answer:
                text = await answer.text()
                assert answer.ok, text

    def _skip_samples(self, step_s: int, for_s: int) -> None:
        from depalma.master.history.database import HistoryDatabase, HistoryRows

        now = int(time.time()) // step_s * step_s
        sums = [step_s * level for level in (1, 200, 1000, 240, HOSTS)]
        with closing(HistoryDatabase(self.folder / "m1" / HistoryDatabase.FILE)) as database:
            database.trim(now, self.master.config.settings.archive_days * DAY_S)
            moments = range(now - for_s, now, step_s)
            for start in range(0, len(moments), 3000):
                database.write(HistoryRows(samples=[(step_s, at, *sums, 1, 0) for at in moments[start : start + 3000]]))

    def _date_output(self) -> None:
        """The kernel has dated new files by the real calendar."""
        for entry in os.scandir(self.folder / "agent/output"):
            try:
                if entry.is_dir() and entry.stat().st_mtime >= self.began_at:
                    for path in (*Path(entry).iterdir(), entry):
                        os.utime(path, (time.time(), time.time()))
            except FileNotFoundError:
                continue

    async def measure(self, agent: psutil.Process) -> dict[str, float]:
        """Lets master and agent tidy up, and returns their sizes."""
        master = self.master
        self._skip_samples(1, 2 * DAY_S)
        await master.audit.compare()
        for _ in range(2):  # the first finds what nothing references, the second deletes it
            await master._blob_upkeep.round()
            await asyncio.sleep(2.5)
        await master.backups.save()
        assert not master.backup_view().problem, master.backup_view()
        disk = {"log": "raft", "blobs": "blobs", "archive": "jobs.*", "history": "history.*", "audit": "audit"}
        seen: set[int] = set()
        sizes = {
            "master_memory": psutil.Process().memory_info().rss,
            **{name: disk_bytes(self.folder / "m1", pattern, seen) for name, pattern in disk.items()},
            "backups": disk_bytes(self.folder / "m1", "backups", seen),
            "agent_memory": agent.memory_info().rss,
            "helpers_memory": sum(child.memory_info().rss for child in agent.children(recursive=True)),
            **{f"agent_{name}": disk_bytes(self.folder / "agent", name, seen) for name in ("output", "blobs", "code")},
            "agent_rest": disk_bytes(self.folder / "agent", "*", seen),
        }
        return {
            "jobs": master.state.next_job - 1,
            "jobs_in_memory": len(master.state.jobs),
            **{f"{name}_mib": round(size / 2**20, 1) for name, size in sizes.items()},
            "master_objects": sys.getallocatedblocks(),
            "descriptors": psutil.Process().num_fds() + agent.num_fds(),
            "master_cpu_s": round(time.process_time()),
        }


def disk_bytes(directory: Path, pattern: str, seen: set[int]) -> int:
    """Returns the blocks that files take, without the inodes that were `seen` before."""
    paths = [str(path) for path in directory.glob(pattern)] or [os.devnull]
    listing = subprocess.run(["find", *paths, "-printf", "%i %b\n"], capture_output=True, check=False).stdout
    blocks = {int(inode): int(count) for inode, count in map(bytes.split, listing.splitlines())}
    total = 512 * sum(count for inode, count in blocks.items() if inode not in seen)
    seen.update(blocks)
    return total


def make_master(directory: Path) -> Master:
    """Writes cluster file and secrets. Leases are long, and the simulated agents need not follow the code log."""
    from depalma.common import config
    from depalma.common.security import secret_files
    from depalma.deploy.local.directory import free_ports
    from depalma.master.daemon import Master, spare_old_objects

    port, raft_port = free_ports(2)
    hosts = [{"name": f"s{number}", "slots": 100, "groups": ["simulated"]} for number in range(HOSTS - 1)]
    lab = {
        "masters": [{"id": "m1", "host": "127.0.0.1", "port": port, "raft_port": raft_port, "dir": f"{directory}/m1"}],
        "hosts": [*hosts, {"name": "real", "slots": 4, "dir": f"{directory}/agent"}],
        "settings": {"lease_s": 600, "heartbeat_s": 2, "code_lag_s": 1e9, "code_kick_s": 1e9, "backup_every_s": 0},
    }
    (directory / "lab.yaml").write_bytes(msgspec.yaml.encode(lab))
    secret_files.prepare(directory / "secrets", "depalma", ["m1"])
    spare_old_objects()
    master = Master(config.load(directory / "lab.yaml"), config.load_secrets(directory / "secrets", "m1"), "m1")
    master._blob_upkeep._grace_s = 2.0
    return master


def start_agents(lab: Lab) -> list[psutil.Popen]:
    """Returns the process of the real agent, and that of the others."""
    real = ["real", "--config", f"{lab.folder}/lab.yaml", "--name", "real", "--log-level", "warning"]
    simulated = ["simulated", lab.url, f"{lab.folder}/secrets/agent.token", str(HOSTS - 1)]
    start = [sys.executable, __file__, "agents", str(lab.folder)]
    return [
        psutil.Popen(start + words, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) for words in (real, simulated)
    ]


async def run(folder: Path, options: argparse.Namespace) -> None:
    """Prints a line for each measurement."""
    days_ago = shift_clock(folder)
    from tests.support.one_master import eventually

    days_ago[0] = options.days + 1
    master = make_master(folder)
    await master.start()
    await eventually(lambda: len(master.state.hosts) == HOSTS)
    await master.history.read(lambda database: None)
    lab = Lab(folder, master, options.jobs_a_day)
    agents = start_agents(lab)
    try:
        await eventually(lambda: len(master.sessions.by_host) == HOSTS, 120)
        for day in range(1, options.days + 1):
            days_ago[0] -= 1
            await lab.day(day)
            if day % options.every == 0:
                print(json.dumps({"day": day, **await lab.measure(agents[0])}), flush=True)
        print(json.dumps({"master_objects_in_cycles": gc.collect()}))
    finally:
        for agent in agents:
            agent.terminate()
            await asyncio.to_thread(agent.communicate)
        await master.stop()


def main() -> None:
    """Runs the year."""
    if sys.argv[1:2] == ["agents"]:
        be_agents(Path(sys.argv[2]), *sys.argv[3:])
        return
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=int, default=420)
    parser.add_argument("--jobs-a-day", type=int, default=2740)
    parser.add_argument("--every", type=int, default=60, help="days between two measurements")
    parser.add_argument("--dir", help="for the files, some 2 GB; the default is the temporary directory")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="year-", dir=options.dir) as directory:
        Path(directory, "days").write_bytes(bytes(8))
        asyncio.run(run(Path(directory), options))


if __name__ == "__main__":
    main()
