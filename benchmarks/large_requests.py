#!/usr/bin/env python3
"""The longest stretch for which each large request holds a master's event loop.

    benchmarks/large_requests.py [--scale 1] [--hosts 100] [--only chain bodies ...]

One real master runs in this process. Times are processor time of all its threads, since each may hold the
interpreter; other programs count little. Prints a JSON line for each step of each shape, and one for the slowest read
of the state that the step leaves.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import io
import json
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import aiohttp  # bin/quickstart makes a .venv with it
import msgspec

from depalma.master.api.route import Mode
from depalma.master.daemon import Master, spare_old_objects
from depalma.master.state import commands as c
from depalma.master.web.app import ROUTES
from depalma.model import Dependency

sys.path.append(str(Path(__file__).resolve().parents[1]))
from tests.support.large_commands import AT, SHAPES, Shape, post_for, spec
from tests.support.one_master import FACTS, agent, running_master

NOTABLE_S = 0.1
LARGE_HOST = msgspec.structs.replace(FACTS, memory_bytes=1 << 30)
#: What makes a read as large as it may be.
QUERIES = {
    "/v1/jobs": ["limit=10000&all=1", "name=" + "*a" * 1000, "name=" + "[" * 2500],
    "/v1/accounting": ["unfinished=1", "user=nobody"],
    "/v1/jobs/{job}/tasks": ["limit=10000", "state=blocked"],
    "/v1/jobs/{job}/map": ["cells=10000"],
    "/v1/jobs/{job}/timeline": ["bins=4000"],
    "/v1/search/jobs": ["q=true&sort=name&offset=90000&archive=1"],
    "/v1/queue": ["offset=90000"],
    "/v1/events": ["limit=10000&after={event}"],
    "/v1/audit": ["limit=10000"],
}


class Run:
    """A master, a client of it, and the measurements so far."""

    def __init__(self, name: str, master: Master, http: aiohttp.ClientSession) -> None:
        self.name = name
        self.master = master
        self.http = http
        self.longest_s: dict[str, float] = {}
        self.total_s: dict[str, float] = {}

    @contextlib.asynccontextmanager
    async def measuring(self, what: str) -> AsyncIterator[None]:
        """Notes the longest time that a timer has to wait for its turn."""

        async def watch() -> None:
            while True:
                before = time.process_time()
                await asyncio.sleep(0.001)
                self.longest_s[what] = max(self.longest_s.get(what, 0.0), time.process_time() - before)

        watcher, began = asyncio.create_task(watch()), time.process_time()
        await asyncio.sleep(0)
        yield
        await asyncio.sleep(0.003)
        watcher.cancel()
        self.total_s[what] = self.total_s.get(what, 0.0) + time.process_time() - began

    def report(self) -> None:
        """Prints the slowest of what was measured since the last report, and all that took notably long."""
        worst_s = max(self.longest_s.values(), default=0.0)
        for what, longest_s in self.longest_s.items():
            if longest_s >= min(worst_s, NOTABLE_S):
                figures = {"longest_ms": round(1000 * longest_s), "total_s": round(self.total_s[what], 2)}
                print(json.dumps({"benchmark": self.name, "what": what[:60], **figures}), flush=True)
        self.longest_s, self.total_s = {}, {}

    async def request(self, what: str, method: str, path: str, body: object = None) -> bytes:
        """Measures a request, and returns its answer."""
        data = None if body is None else io.BytesIO(msgspec.json.encode(body))
        gc.collect(1)  # or the master would pay for a look at the client's new objects
        async with self.measuring(what), self.http.request(method, path, data=data) as answer:
            assert answer.status != 500, path
            return await answer.read()

    async def command(self, what: str, command: c.AnyLogCommand) -> Any:
        """Measures a command, by way of its route if it has one. Returns the ids of new jobs."""
        if not what:
            return (await self.master.execute(command)).value
        post = post_for(command)
        if post is None:
            async with self.measuring(what):
                return (await self.master.execute(command)).value
        answer = json.loads(await self.request(what, "POST", post.path, post.body))
        assert "detail" not in answer, answer
        return tuple(answer.get("ids", ()))

    async def read_everything(self) -> None:
        """Measures every read of the whole cluster, and of its first, second and last job."""
        state = self.master.state
        for job in sorted({1, 2, state.next_job - 1}):
            for path in _reads(job, max(0, state.events.next_index - 20_000)):
                await self.request(f"GET {path}", "GET", path)
            count = state.jobs[job].total if job in state.jobs else 1
            for tried in (
                spec(on_host="", count=10**6, priority=-(10**6)),
                spec(Dependency(job, each=True), count=count),
            ):
                await self.request("POST /v1/trials", "POST", "/v1/trials", tried)
        self.report()


def _reads(job: int, event: int) -> Iterator[str]:
    for route in ROUTES:
        asks_agents = route.path in ("/v1/ps", "/v1/slurm")
        if (route.mode is Mode.READ or route.path == "/metrics") and not asks_agents:
            path = route.path.replace("{job}", str(job)).replace("{task}", f"{job}.0")
            if "{" not in path and (job == 1 or path != route.path):
                yield from (f"{path}?{query.format(event=event)}" for query in QUERIES.get(route.path, [""]))


async def play(run: Run, shape: Shape, scale: float) -> None:
    """Measures the commands of a shape, the reads after each step, and the archiving of what has ended."""
    commands, answer, step = shape(scale), None, ""
    while True:
        try:
            what, command = commands.send(answer)
        except StopIteration:
            break
        if what and step and what != step:
            run.report()
            await run.read_everything()
        step = what or step
        answer = await run.command(what, command)
    run.report()
    await run.read_everything()
    ended = [job.id for job in run.master.state.jobs.values() if job.is_final]
    async with run.measuring("archive and forget"):
        await run.master.archive.keep(ended)
        await run.master.execute(c.ForgetJobs(tuple(ended), AT))
    run.report()
    await run.read_everything()


def _filled(kind: Any, size_bytes: int) -> Iterator[object]:
    """Yields values of a type, in each of which one text, list or map takes about so many bytes."""
    types = msgspec.inspect
    if isinstance(kind, types.UnionType):
        for each in kind.types:
            yield from _filled(each, size_bytes)
    elif isinstance(kind, types.StrType):
        yield "ü" * (size_bytes // 2)
    elif isinstance(kind, types.VarTupleType | types.ListType):
        item = _smallest(kind.item_type)
        yield [item] * (size_bytes // (1 + len(json.dumps(item))))
    elif isinstance(kind, types.DictType):
        yield dict.fromkeys(map(str, range(1, size_bytes // 13)), _smallest(kind.value_type))
    elif isinstance(kind, types.StructType):
        for field in kind.fields:
            yield from ({**_smallest(kind), field.encode_name: value} for value in _filled(field.type, size_bytes))


def _smallest(kind: Any) -> Any:
    types = msgspec.inspect
    if isinstance(kind, types.StructType):
        needed = [field for field in kind.fields if field.required or field.name == "argv"]
        return {field.encode_name: _smallest(field.type) for field in needed}
    if isinstance(kind, types.LiteralType):
        return kind.values[0]
    if isinstance(kind, types.VarTupleType | types.ListType):
        return [_smallest(kind.item_type)]
    return {types.IntType: 1, types.FloatType: 1, types.DictType: {}}.get(type(kind), "a")


async def bodies(run: Run, scale: float) -> None:
    """Fills each field of each body in turn, up to the limit of a body. Nearly all of these are refused."""
    names = {"job": 1, "host": "h1", "group": "g", "user": "u", "webhook": "w", "kind": "tag", "name": "n"}
    for route in ROUTES:
        # Left out: what would make the master call another address.
        if route.body is None or route.mode is not Mode.WRITE or route.path.startswith("/v1/masters"):
            continue
        for body in _filled(msgspec.inspect.type_info(route.body.type), int(8_000_000 * scale)):
            await run.request(f"{route.method} {route.path}", route.method, route.path.format_map(names), body)
        run.report()


async def lists(run: Run, scale: float) -> None:
    """Reads as many schedules, limits, quotas and shares as there may be, and follows 100,000 jobs."""
    for number in range(int(10_000 * scale)):
        name = f"n{number}"
        await asyncio.gather(
            run.master.execute(c.AddSchedule("", name, spec(), "* * * * *", "UTC", AT, AT)),
            run.master.execute(c.SetLimit("", "tag", name, 1, AT)),
            run.master.execute(c.SetQuota("", "user", name, {"slots": 1}, AT)),
            run.master.execute(c.SetShare("", name, 2, AT)),
        )
    await run.read_everything()
    for cron in ("* * 30 2 *", "* * 29 2 *", "* * 25-31 3,10 *"):
        body = {"name": "rare", "cron": cron, "zone": "Europe/Berlin", "job": spec()}
        await run.request(f"schedule {cron}", "POST", "/v1/schedules", body)
    run.report()
    cursors = {str(job + 1): 0 for job in range(int(100_000 * scale))}
    await run.request("POST /v1/results", "POST", "/v1/results", {"session": "", "cursors": cursors, "follow": False})
    run.report()


async def measure(name: str, scale: float, hosts: int) -> None:
    """Runs one part against a new master with so many idle agents."""
    async with contextlib.AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        master = await stack.enter_async_context(running_master(directory, lease_s=3600))
        for number in range(hosts):
            await master.execute(c.AddHost("", f"idle{number}", (), {"room": str(number)}, 0, 0, 0, time.time()))
            await stack.enter_async_context(agent(master, host=f"idle{number}", facts=LARGE_HOST))
        headers = {"Authorization": f"Bearer {master.secrets.token}"}
        http = aiohttp.ClientSession(master.config.url(master.config.masters[0]), headers=headers)
        run = Run(name, master, await stack.enter_async_context(http))
        shapes = {shape.__name__: shape for shape in SHAPES}
        if name in shapes:
            await play(run, shapes[name], scale)
        else:
            await {"bodies": bodies, "lists": lists}[name](run, scale)


def main() -> None:
    """Runs the parts that were asked for."""
    names = [*(shape.__name__ for shape in SHAPES), "bodies", "lists"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=1.0, help="1: at the stated limits")
    parser.add_argument("--hosts", type=int, default=100)
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    arguments = parser.parse_args()
    spare_old_objects()
    for name in arguments.only:
        asyncio.run(measure(name, arguments.scale, arguments.hosts))
        gc.collect()


if __name__ == "__main__":
    main()
