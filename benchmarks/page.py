#!/usr/bin/env python3
"""How the web UI feels, and what it costs the leader: a real headless Chromium, three masters, two real agents and
a thousand simulated ones (`agents.py`). Needs the extra `browser`, Chromium, and 2 GB of disk.

    benchmarks/page.py                    everything, about ten minutes
    benchmarks/page.py --scale 0.02       fewer hosts, tasks, bytes and seconds: to try it
    benchmarks/page.py --only cold,drag   some of: cold, output, crowd, million, change, drag, tabs, day, failover

Prints a JSON line a measure. Times in the browser are taken by the page's own clock.

- `crowd`: fifty real tabs would take the cores that the cluster needs. So one tab shows which views each page watches,
  and fifty sockets of fifty users watch those, spread over the masters. They are read after a turn, since
  unpacking is the work of the users' machines. Turns with the sockets and without them alternate (`turns.py`); each
  has 10 s, in which even the slowest view is computed. What a call costs a worker tells the speed of the machine.
- `day`: what the socket brought in some seconds is played again and again. First all 345,600 ticks of a day, of which
  the tab draws one in 250; then with every tick drawn, for `--day-s` seconds. That takes about half an hour for a whole
  day: `--only day --day-s 7200`.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
import zlib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import cycle, pairwise
from operator import truediv
from pathlib import Path
from typing import Any

import aiohttp  # bin/quickstart makes a .venv with it, bin/test adds the extra `browser`
import psutil
from playwright.sync_api import Browser, Page
from run import machine, say, wait_for
from scale import NOOP, Caller, cpu_s, pid_of
from turns import plain_ratio, rates_of_turn, ratio_at_equal_speed

from depalma import LocalCluster
from depalma.agent.monitor.process_tree import descendants
from depalma.common.config import Settings

sys.path.append(str(Path(__file__).resolve().parents[1]))
from tests.browser.driver import COMPLETE, READY, call, chromium, sign_in, visit

MB = 1_000_000
TICKS_A_DAY = 4 * 86_400
#: Notes when each selector in `awaited` first matches.
STOPWATCH = """
window.awaited = new Set([%s]); window.seenAt = {};
new MutationObserver(() => {
  for (const selector of awaited)
    if (document.querySelector(selector)) { seenAt[selector] = Date.now() / 1000; awaited.delete(selector); }
}).observe(document, {subtree: true, childList: true, attributes: true});
"""
#: Keeps the socket in the tab, where it can be seen, and notes what passes.
OWN_SOCKET = """
delete window.SharedWorker;
window.received = []; window.paths = new Set();
window.WebSocket = class extends WebSocket {
  constructor(url) {
    super(url); window.socket = this;
    this.addEventListener("message", (event) => {
      if (event.isTrusted) window.replaying ? event.stopImmediatePropagation() : received.push(event.data);
    });
  }
  send(text) {
    const {watch, unwatch} = JSON.parse(text);
    watch ? paths.add(watch) : paths.delete(unwatch);
    super.send(text);
  }
};
"""
REPLAY = """async ([seconds, most, drawEvery]) => {
  window.replaying = true;
  const {port1, port2} = new MessageChannel(), end = performance.now() + 1000 * seconds;
  let ticks = 0;
  while (performance.now() < end && ticks < most)
    for (const data of received) {
      socket.dispatchEvent(new MessageEvent("message", {data}));
      if (++ticks % drawEvery) continue;
      for (const hop of ["to the tab", "its receipt"])  // or the hub would leave ticks out
        await new Promise((go) => { port1.onmessage = go; port2.postMessage(0); });
    }
  return ticks;
}"""
SHOWN = f".shell {READY}"


class Lab:
    """The cluster and the browser; what a measure needs of them is made when it first asks."""

    def __init__(self, cluster: LocalCluster, browser: Browser, options: argparse.Namespace, ends: ExitStack) -> None:
        self.cluster, self.browser, self.options, self._ends = cluster, browser, options, ends
        self.token = Path(cluster.token_file).read_text().strip()
        self.url = Caller(cluster).url.geturl()
        self.ask("PUT", "/v1/groups/real", {"hosts": ["h1", "h2"]})
        self._load = self._million = 0

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """Returns the leader's answer."""
        return call(self.url, self.token, method, path, body)

    def scaled(self, number: int, least: int = 1) -> int:
        """Returns a size for this run."""
        return max(least, round(number * self.options.scale))

    def submit(self, line: str = "true", **spec: Any) -> int:
        """Returns the id of a new job."""
        return int(self.ask("POST", "/v1/jobs", {"kind": "command", "argv": ["sh", "-c", line], **spec})["id"])

    def done(self, job: int) -> int:
        """Returns how many tasks of a job have succeeded."""
        return int(self.ask("GET", f"/v1/jobs/{job}")["tasks"]["succeeded"])

    def load(self) -> int:
        """Returns the job that keeps 1,000 hosts of two slots busy with tasks of 10 s: 200 a second."""
        if not self._load:
            count, caller = self.scaled(1_000), Caller(self.cluster)
            for number in range(count):
                caller.ask("/v1/hosts", {"name": f"s{number}", "groups": ["simulated"]})
            token = self.cluster.directory / "secrets" / "agent.token"
            command = [
                sys.executable,
                Path(__file__).with_name("agents.py"),
                self.url,
                token,
                str(count),
                "--spread=.9",
            ]
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            self._ends.callback(
                self._ends.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, **quiet)).kill
            )
            self._load = self.submit(count=200_000, group="simulated", name="load")
            while self.done(self._load) < count:
                time.sleep(0.25)
        return self._load

    def million(self) -> int:
        """Returns a job of a million calls on the real agents."""
        if not self._million:
            self._million = self.submit(**NOOP, argv=[], count=self.scaled(1_000_000), group="real")
        return self._million

    @contextmanager
    def tab(self, view: str | None = None, *, own_socket: bool = False) -> Iterator[Page]:
        """Opens a tab with an empty cache, signed in at a view if one is given."""
        with self.browser.new_context(viewport={"width": 1440, "height": 900}) as context:
            context.add_init_script(STOPWATCH % json.dumps(SHOWN) + OWN_SOCKET * own_socket)
            page = context.new_page()
            if view is not None:
                sign_in(page, self.url, self.token, view)
                page.locator(COMPLETE).wait_for()
            yield page


def seen_at(page: Page, selector: str) -> float:
    """Returns when an awaited selector first matched."""
    return float(wait_for(lambda: page.evaluate("selector => seenAt[selector]", selector), bool))


def ms_until(page: Page, selector: str, act: Callable[[], object]) -> float:
    """Returns how long after the start of an action something was on the page."""
    page.evaluate("selector => { delete seenAt[selector]; awaited.add(selector) }", selector)
    began = time.time()
    act()
    return 1000 * (seen_at(page, selector) - began)


def p95(values: Sequence[float]) -> float:
    """Returns the 95th percentile."""
    return statistics.quantiles(values, n=20, method="inclusive")[-1]


def heap_mb(page: Page) -> float:
    """Returns what the tab's scripts and elements hold, after collecting garbage."""
    tools = page.context.new_cdp_session(page)
    tools.send("HeapProfiler.collectGarbage")
    used = tools.send("Runtime.getHeapUsage")
    tools.detach()
    return sum(used.get(part, 0) for part in ("usedSize", "embedderHeapUsedSize", "backingStorageSize")) / MB


def opening(lab: Lab, name: str, view: str) -> None:
    """Loads a view with an empty cache: once for the time, once with the socket in sight for the bytes."""
    with lab.tab(view) as page:
        say(f"{name}_shown", 1000 * seen_at(page, SHOWN) - page.evaluate("performance.timeOrigin"), "ms")
        processes = lab.browser.new_browser_cdp_session().send("SystemInfo.getProcessInfo")["processInfo"]
        own = max(psutil.Process(each["id"]).memory_full_info().uss for each in processes if each["type"] == "renderer")
        say(f"{name}_memory", own / MB, "MB", heap=round(heap_mb(page), 1))
    with lab.tab(view, own_socket=True) as page:
        files = page.evaluate("performance.getEntries().reduce((sum, each) => sum + (each.transferSize ?? 0), 0)")
        data = len(zlib.compress(page.evaluate("received.join('')").encode(), 1))
        say(f"{name}_transferred", (files + data) / 1000, "KB", socket_kb=data / 1000)


def cold(lab: Lab) -> None:
    """The first view."""
    lab.load()
    opening(lab, "cold", "/")


def output(lab: Lab) -> None:
    """The end of 2 GB, and a search whose only hit is in the last line."""
    size_bytes, line = lab.scaled(2_000 * MB), "epoch 17 step 123456 loss 0.012345 rate 3e-4 memory 11.2 GB"
    end = "echo; echo out of memory; echo last step, last GB"
    job = lab.submit(f"yes '{line}' | head -c {size_bytes}; {end}", group="real")
    lab.ask("GET", f"/v1/jobs/{job}?until=final&wait=80s")
    os.sync()  # the masters share the disk with this host, and would wait behind its output
    assert lab.ask("GET", f"/v1/tasks/{job}.0/output")["size_bytes"] > size_bytes
    with lab.tab("/schedules") as page:
        shown = ms_until(page, f"{READY} [data-output] *", lambda: visit(page, f"/tasks/{job}.0"))
        assert "last step" in page.text_content("[data-output]")
        say("output_end_shown", shown, "ms", size_mb=size_bytes / MB)
        # The second text has only letters that are in every line, so no part of the file is ruled out quickly; the
        # third also one that is a capital there, so all of the file is put into lower case.
        for kind, text in (("", "out of memory"), ("_common", "last step"), ("_capitals", "last gb")):
            name = f"output_first_hit{kind}"
            page.fill("[data-output-search]", "")
            page.locator("[data-hit]").wait_for(state="detached")
            say(name, ms_until(page, "[data-hit]", partial(page.fill, "[data-output-search]", text)), "ms")


@contextmanager
def sockets(tabs: Sequence[tuple[str, str, list[str]]], rates: list[float]) -> Iterator[None]:
    """Keeps sockets open, each given by master, token and paths; adds their KB/s on the wire to `rates`."""
    settled, over = threading.Event(), threading.Event()

    def received(each: aiohttp.ClientWebSocketResponse) -> int:
        info = each.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 136)
        return int(struct.unpack_from("Q", info, 128)[0])  # tcpi_bytes_received

    async def read(each: aiohttp.ClientWebSocketResponse) -> None:
        async for frame in each:
            assert '"type":"problem"' not in frame.data, frame.data

    async def watch() -> None:
        async with aiohttp.ClientSession() as http, asyncio.TaskGroup() as group:
            opened = await asyncio.gather(*(http.ws_connect(f"{url}/v1/watch", compress=15) for url, _, _ in tabs))
            for each, (_, token, paths) in zip(opened, tabs, strict=True):
                for message in ({"token": token}, *({"watch": path} for path in paths)):
                    await each.send_json(message)
                group.create_task(read(each))
            await asyncio.sleep(2)  # until each view was computed twice, and its cost is known
            began, before = time.monotonic(), list(map(received, opened))
            settled.set()
            over.wait()  # stops this loop
            took_s, after = time.monotonic() - began, list(map(received, opened))
            rates.extend((last - first) / 1000 / took_s for first, last in zip(before, after, strict=True))
            await asyncio.sleep(0.05)
            await asyncio.gather(*(each.close() for each in opened))

    with ThreadPoolExecutor(1) as thread:
        watching = thread.submit(asyncio.run, watch())
        watching.add_done_callback(lambda _: settled.set())
        settled.wait()
        try:
            yield
        finally:
            over.set()
        watching.result()


def workers_cpu_s(cluster: LocalCluster) -> float:
    """Returns the processor time of all that the real agents have started, also of what has ended."""
    total_s = 0.0
    for agent in (each for each in cluster.processes if each.role == "agent"):
        for pid, _ in descendants(agent.pid):
            with suppress(psutil.NoSuchProcess):
                total_s += sum(psutil.Process(pid).cpu_times()[:4])
    return total_s


def crowd(lab: Lab) -> None:
    """Fifty tabs: the leader's processor and the calls a second, without them and with them in turns."""
    job, leader = lab.load(), pid_of(lab.cluster, lab.cluster.leader())
    watched = []
    with lab.tab("/queue", own_socket=True) as page:
        for view in (
            "/",
            "/jobs",
            f"/jobs/{job}",
            "/",
            "/hosts",
            f"/jobs/{job}/why",
            "/queue",
            "/",
            "/time",
            "/masters",
        ):
            visit(page, view)
            page.wait_for_timeout(100)
            watched.append(page.evaluate("[...paths]"))
    tokens = [lab.ask("POST", "/v1/users", {"name": f"person{number}"})["token"] for number in range(50)]
    tabs = list(zip(cycle(lab.cluster.masters), tokens, cycle(watched)))
    rates: list[float] = []

    def in_turns(count: int, *counters: Callable[[], float]) -> Iterator[Sequence[float]]:
        take = partial(rates_of_turn, lab.cluster, counters, lab.scaled(10))
        turns = [take()]
        for _ in range(lab.scaled(count, 3)):
            with sockets(tabs, rates):
                turns.append(take())
            turns.append(take())
        return zip(*turns, strict=True)

    (points,) = in_turns(3, lambda: 100 * cpu_s(leader))
    without, with_tabs = statistics.mean(points[::2]), statistics.mean(points[1::2])
    tasks = lab.ask("GET", "/v1/summary")["finished_per_s"]
    say("crowd_leader_cpu", with_tabs - without, "points", without=round(without, 1), tasks_per_s=tasks)
    say("crowd_busiest_tab", max(rates), "KB/s", mean=round(statistics.mean(rates), 2))
    # The later jobs take over if the first ends too early.
    jobs = [lab.million(), *(lab.submit(**NOOP, argv=[], count=5_000_000, group="real", priority=-1) for _ in range(2))]
    wait_for(lambda: lab.done(jobs[0]), lambda done: done >= lab.scaled(20_000))
    calls, working = in_turns(lab.options.turns, lambda: sum(map(lab.done, jobs)), partial(workers_cpu_s, lab.cluster))
    lab.ask("POST", "/v1/jobs/cancel", {"jobs": jobs[1:]})
    assert not lab.ask("GET", f"/v1/jobs/{job}")["finished_at"], "the load has ended meanwhile: take fewer turns"
    calls_per_s, costs = round(statistics.median(calls[::2])), list(map(truediv, working, calls, strict=False))
    for name, (ratio, error) in (("", plain_ratio(calls)), ("_at_equal_speed", ratio_at_equal_speed(calls, costs))):
        say(f"crowd_calls{name}", 100 * ratio, "%", error=round(100 * error, 1), calls_per_s=calls_per_s)


def million(lab: Lab) -> None:
    """A finished job of a million tasks, which nobody has looked at before."""
    wait_for(lambda: lab.ask("GET", f"/v1/jobs/{lab.million()}?until=final&wait=60s")["finished_at"], bool, 600)
    opening(lab, "million", f"/jobs/{lab.million()}")


def next_row(lab: Lab) -> str:
    """Returns the selector of the job that will be submitted next."""
    return f'[data-job="{lab.ask("GET", "/v1/jobs/last")["id"] + 1}"]'


def change(lab: Lab) -> None:
    """From sending a job to its row, on a page of a follower."""
    lab.load()
    with lab.tab() as page:
        sign_in(page, next(url for url in lab.cluster.masters if url != lab.url), lab.token, "/jobs")
        for name, view in (("change_seen_p95", "/jobs"), ("change_seen_in_overview_p95", "/")):
            visit(page, view)
            took = []
            for _ in range(lab.scaled(25, 5)):
                time.sleep(random.random() / 4)
                took.append(ms_until(page, next_row(lab), lambda: lab.submit(hold=True)))
            say(name, p95(took), "ms", n=len(took))


def drag(lab: Lab) -> None:
    """Frames while the strip of the past is dragged."""
    lab.load()
    with lab.tab("/time") as page:
        box = page.locator("[data-strip]").bounding_box()
        right, middle = box["x"] + box["width"] - 2, box["y"] + box["height"] / 2
        page.mouse.move(right, middle)
        page.mouse.down()
        page.evaluate(
            "window.drawn = []; requestAnimationFrame(function f(at) {drawn.push(at); requestAnimationFrame(f)})"
        )
        for target in (box["x"], right):
            page.mouse.move(target, middle, steps=60)
        frames = [after - before for before, after in pairwise(page.evaluate("drawn"))]
    # The page's clock has steps of 0.1 ms; a frame that is missed takes 33 ms.
    on_time = 100 * sum(frame < 17 for frame in frames) / len(frames)
    say("drag_frames_on_time", on_time, "%", p95_ms=round(p95(frames), 1), n=len(frames))


def tabs(lab: Lab) -> None:
    """Twenty tabs of one browser, each of which must show a new job."""
    lab.submit(hold=True, name="tabs")
    with lab.tab("/jobs?q=tabs") as first:
        pages = [first, *(first.context.new_page() for _ in range(lab.scaled(20, 3) - 1))]
        row = next_row(lab)
        for page in pages:
            page.goto(f"{lab.url}/ui/jobs?q=tabs")
            seen_at(page, SHOWN)
            page.evaluate("selector => { awaited.add(selector) }", row)
        began = time.time()
        lab.submit(hold=True, name="tabs")
        took = [seen_at(page, row) - began for page in pages]
    say("tabs_live", len(took), "tabs", slowest_ms=round(1000 * max(took)))


def day(lab: Lab) -> None:
    """The overview of a busy cluster, left open."""
    lab.load()
    with lab.tab("/", own_socket=True) as page:
        page.wait_for_timeout(3_000)
        page.evaluate(REPLAY, [lab.scaled(5), TICKS_A_DAY, 1])  # until the compiler has done its work
        for name, seconds, every in (("day_growth", 120, 250), ("day_growth_all_drawn", lab.options.day_s, 1)):
            before = heap_mb(page)
            ticks = page.evaluate(REPLAY, [lab.scaled(seconds), TICKS_A_DAY, every])
            say(name, heap_mb(page) - before, "MB", ticks=ticks, part_of_a_day=round(ticks / TICKS_A_DAY, 3))


def failover(lab: Lab) -> None:
    """SIGKILL of the leader that served the page, while somebody types."""
    leader, lab.url = lab.cluster.leader(), Caller(lab.cluster).url.geturl()
    with lab.tab("/jobs") as page:
        page.get_by_role("searchbox").first.fill("half a thou")
        page.evaluate("""() => {
          const root = document.documentElement, note = () => seenAt[root.dataset.live] ??= Date.now() / 1000;
          new MutationObserver(() => (seenAt.false || root.dataset.live == "false") && note())
            .observe(root, {attributes: true});
        }""")
        killed = time.time()
        lab.cluster.kill(leader)
        say("failover_marked", 1000 * (seen_at(page, "false") - killed), "ms")
        kept = page.get_by_role("searchbox").first.input_value() == "half a thou"
        say("failover_live_after_kill", 1000 * (seen_at(page, "true") - killed), "ms", typed_is_kept=kept)


MEASURES = {each.__name__: each for each in (output, cold, crowd, million, change, drag, tabs, day, failover)}


def main() -> int:
    """Runs the measures. Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(MEASURES), help="which measures")
    parser.add_argument("--scale", type=float, default=1.0, help="the part of the full size")
    parser.add_argument("--day-s", type=int, default=15, help="most seconds for the day")
    parser.add_argument("--turns", type=int, default=8, help="turns with the crowd, for the calls a second")
    parser.add_argument("--dir", type=Path, help="where the cluster's files go")
    options = parser.parse_args()
    if unknown := set(options.only.split(",")) - MEASURES.keys():
        parser.error(f"--only: {', '.join(sorted(unknown))} given; allowed: {', '.join(MEASURES)}")
    settings = {"output_limit_bytes": 4_000 * MB, "lease_s": Settings().lease_s, "heartbeat_s": Settings().heartbeat_s}
    settings["others"] = "read"  # the crowd watches the output of one user's jobs
    settings["election_s"] = [2.0, 3.0]  # the browser takes both cores at times; a killed leader is noticed at once
    with ExitStack() as ends:
        directory = Path(ends.enter_context(tempfile.TemporaryDirectory(prefix="depalma-page-", dir=options.dir)))
        print(json.dumps(machine(directory)), flush=True)
        cluster = ends.enter_context(
            LocalCluster(masters=3, agents=2, slots=1, directory=directory / "c", settings=settings)
        )
        lab = Lab(cluster, ends.enter_context(chromium()), options, ends)
        for name, measure in MEASURES.items():
            if name in options.only.split(","):
                measure(lab)
    return 0


if __name__ == "__main__":
    sys.exit(main())
