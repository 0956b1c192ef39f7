"""Plants a marker in every field of a job, and searches everything that a master sends for it, as each caller.

The fields come from the types and the routes from the router, so new ones are covered without a line here.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import test_utils, web
from msgspec import inspect
from msgspec.structs import replace

from depalma.common.config import Settings
from depalma.common.security.tokens import task_token
from depalma.master.api.route import Route
from depalma.master.api.routes import snapshot
from depalma.master.backup import snapshot_inspection
from depalma.master.backup.secrets_removal import remove_secrets
from depalma.master.backup.snapshot_inspection import load
from depalma.master.backup.spans import Span
from depalma.master.leader import mail
from depalma.master.leader.webhook_delivery import WebhookDelivery
from depalma.master.state import commands as c
from depalma.master.state.commands.base import Origin
from depalma.master.state.commands.code import FailQueuedTasks
from depalma.master.web.app import ROUTES
from depalma.master.web.watchers import MAX_WATCHES
from depalma.model import JobSpec, Payload, ProcessView
from depalma.model.api.visibility import Audience
from depalma.model.attempts.pilots import CallCounts
from depalma.model.data.job_paths import SlurmScript
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.jobs import merged_dependencies
from depalma.model.submission.mail import MAIL_WEBHOOK
from tests.unit.api.conftest import SECRETS, Agent, Bench, wait_until
from tests.unit.api.markers import Markers
from tests.watching import watching

EVERYBODY, READERS, OWNER, NOBODY = Audience
#: The texts that viewers see. They are repeated here, so that a wrong line in the table of audiences fails a test.
PUBLIC_TEXTS = {
    "name", "user", "tags", "group", "on_host", "python", "labels", "prefer", "resources", "limits", "warn_signal",
    "ports", "share", "readers", "gpu_model", "alternatives.resources", "alternatives.gpu_model",
    "graph.name", "graph.step",
}  # fmt: skip
#: Without these demands, a marked job can run on the host of the test.
ANY_HOST: dict[str, Any] = {
    "group": "", "on_host": "", "python": "", "labels": (), "resources": None, "limits": None, "gpu_model": "",
    "alternatives": (),
}  # fmt: skip
STEPS = "/v1/origin/steps"
#: The values of query parameters that make a route tell more.
WIDER_QUERY = {"all": "1", "archive": "1", "unfinished": "1", "cpus": "2"}


class Scene:
    """A cluster in which one user has marked schedules, and marked jobs in each state that has sentences of its own."""

    def __init__(self, bench: Bench) -> None:
        self.bench, self.master = bench, bench.master
        self.markers = Markers()
        self.spec: JobSpec = self.markers.filled(inspect.type_info(JobSpec), "spec")
        self.tokens = {"shared token": SECRETS.token}
        self.jobs: dict[str, int] = {}  #: by their situation
        self._origin = Origin(self.spec.user, True, "token", "127.0.0.1", "", "")

    async def add_callers(self) -> None:
        roles = {"owner": "user", "reader": "user", "colleague": "user", "viewer": "viewer", "administrator": "admin"}
        names = {"owner": self.spec.user, "reader": self.spec.readers[0]}
        for who, role in roles.items():
            name = names.get(who, who)
            self.tokens[who] = (await self.bench.post("/v1/users", {"name": name, "role": role}, 201))["token"]
        # The token of an administrator's task has only the role of a user.
        held = {"kind": "command", "argv": ["true"], "hold": True}
        created = await self.bench.post("/v1/jobs", held, 201, headers=self.headers("administrator"))
        job = self.master.state.jobs[created["id"]]
        self.tokens["foreign task"] = task_token(SECRETS.raft_secret, job.id, job.submitted_at)

    async def add_work(self, agent: Agent) -> None:
        spec, plant, apply = self.spec, self.markers.plant, self.master.apply
        # Views show these paths to readers, and a mail has to name its recipient.
        here = replace(spec.submit_directory, path=plant("submit directory", READERS), hosts=())
        script = SlurmScript(plant("script", READERS), plant("directory of the script", READERS))
        spec = replace(spec, submit_directory=here, slurm_script=script, mail_type=("all",), mail_user=())
        own, spec = spec.each_file, replace(spec, each_file=None, pilots_of="")
        # Some fields exclude each other, so it takes three specifications to use them all.
        command = replace(spec, function="", function_pickle=None, project=replace(spec.project, environment=None))
        call = replace(spec, kind="function", argv=(), stdin=None, image=None, entrypoint=None)
        call = replace(call, project=replace(spec.project, interpreter=""))
        variants = (command, replace(call, function=""), replace(call, function_pickle=None))
        for number, variant in enumerate(variants):
            at = time.time()
            apply(
                c.AddSchedule("", f"s{number}", replace(variant, after=(), graph=None, by=""), "@daily", "UTC", at, at),
                self._origin,
            )
        self._submit("dependent", replace(variants[-1], after=merged_dependencies(list(spec.after))))

        runnable = replace(command, after=(), **ANY_HOST)
        error = f"{plant('traceback', READERS)}\nError: {plant('error', READERS)}"
        self._submit("queued", runnable)
        self._submit("with found files", replace(runnable, cwd="", each_file=own, hold=True))
        self._submit("with sent files", replace(runnable, cwd="", each_file=replace(own, pattern=""), hold=True))
        await self._lose_data(runnable)
        self.bench.assign(self._submit("fetching data", runnable), 0)
        numbers: Any = dict.fromkeys(("pid", "ppid", "cpu_percent", "rss_bytes", "threads", "elapsed_s"), 1)
        task, process = f"{self.jobs['fetching data']}.0", plant("process", READERS)
        agent.processes = (ProcessView(task=task, host="h1", user="u", state="S", command=process, **numbers),)
        agent.output, agent.ended = plant("output", READERS).encode(), True
        apply(FailQueuedTasks((self._submit("failed in the queue", runnable),), error, time.time()))
        self._fail("retried", replace(runnable, retries=1), error)
        self._fail("gang", replace(runnable, count=2, gang=2, retries=1, arguments=None, prune=""), error)
        self._fail("failed", runnable, error)
        self._fail_call("failed call", plant("error", READERS))
        archived = self._fail("archived", runnable, error), self._fail_call("archived call", plant("error", READERS))
        await self.master.archive.keep(archived)
        apply(c.ForgetJobs(archived, time.time()))

    def _fail_call(self, situation: str, error: str) -> int:
        spec = JobSpec(kind="function", function="m:f", open=True, user=self.spec.user, pilots_of=self.spec.pilots_of)
        job = self._submit(situation, spec)
        self.bench.assign(job, 0)
        self.bench.finish(job, 0, calls=CallCounts(0, 1, (error,)))
        self.master.apply(c.CloseJob("", job, time.time(), CallCounts(0, 1, (error,), is_final=True)))
        return job

    def _submit(self, situation: str, spec: JobSpec) -> int:
        self.jobs[situation] = self.master.apply(c.SubmitJob("", spec, time.time()), self._origin).value
        return self.jobs[situation]

    async def _lose_data(self, spec: JobSpec) -> None:
        job, digest = self.master.state.jobs[self._submit("missing data", spec)], spec.data[0].tree.digest
        missing = self.master.sessions.review.missing_data
        missing._wait(job, 0, digest, await missing._name(job, 0, digest))

    def _fail(self, situation: str, spec: JobSpec, error: str) -> int:
        job, plant = self._submit(situation, spec), self.markers.plant
        if spec.gang:
            self.master.apply(c.AssignGang(1, (("h1", "h1-1", ((job, 0, 1), (job, 1, 1))),), time.time()))
            self.bench._attempts[job, 0] = 1
        else:
            self.bench.assign(job, 0)
        self.bench.start(job, 0)
        session = (plant("program of exec", READERS), plant("argument of exec", NOBODY))
        self.master.apply(c.ExecTask("", job, 0, session, time.time()), self._origin)
        self.bench.finish(
            job, 0, outcome="failed", exit_code=1, error=error,
            result=Payload(inline=plant("result", READERS).encode()),
            warnings=(plant("warning", READERS),),
            values=((plant("reported value", READERS), 1.0),),
            directory=DirectoryReport(in_submit_dir=True, files=1, names=(plant("leftover file", READERS),)),
        )  # fmt: skip
        return job

    def headers(self, who: str) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.tokens[who]}"}

    def paths(self, route: Route, situation: str = "") -> Iterator[str]:
        """Yields the paths of a route for the job in one situation, or for all marked jobs."""
        jobs = [self.jobs[situation]] if situation else list(self.jobs.values())
        if route.path.startswith(("/v1/origin", "/v1/job-endings")):
            yield from (f"{route.path}?jobs={job}" for job in jobs)
        values = WIDER_QUERY | {"at": str(time.time()), "host": "h1"} if "at" in route.query else WIDER_QUERY
        query = "&".join(f"{name}={value}" for name, value in values.items() if name in route.query)
        for job in jobs if "{job}" in route.path or "{task}" in route.path else jobs[:1]:
            places = {"job": job, "task": f"{job}.0", "digest": "0" * 64, "host": "h1", "schedule": "s0"}
            path = route.path.format_map(defaultdict(lambda: "1", places))
            yield from (path, f"{path}?{query}") if query else (path,)

    async def ask(self, who: str, route: Route, path: str) -> bytes:
        """Returns the headers and the body of a response, which may be a refusal."""
        body = self._body(route) if route.body else None
        url, headers = self.bench.url + path, self.headers(who)
        async with self.bench.http.request(route.method, url, json=body, headers=headers) as response:
            data = await response.read()
        assert response.status != 500, (who, path, data)
        if response.ok and route.returns is not None and data:
            msgspec.json.decode(data, type=route.returns)  # Clients can decode what stands in for hidden fields.
        return str(response.headers).encode() + data

    def _body(self, route: Route) -> dict[str, Any]:
        """Returns a request that refers to the marked jobs, as far as the route's body can."""
        live = [job for job in self.jobs.values() if job in self.master.state.jobs]
        if route.path == "/v1/results":
            return {"cursors": dict.fromkeys(live, 0), "follow": False}
        if route.path in ("/v1/jobs", "/v1/trials"):
            return {"kind": "command", "argv": ["true"], "after": [{"job": job} for job in live]}
        return {} if "{" in route.path else {"jobs": live}

    async def read_everything(self, who: str, situation: str = "") -> dict[str, bytes]:
        """Returns all that a caller can read, by where it came from. Snapshots have a test of their own."""
        routes = [route for route in ROUTES if route.method == "GET" and route not in snapshot.ROUTES]
        reads = {path: route for route in routes for path in self.paths(route, situation)}
        responses = await asyncio.gather(*(self.ask(who, route, path) for path, route in reads.items()))
        answers = dict(zip(reads, responses, strict=True))
        headers = self.headers(who) | {"Accept": "application/x-ndjson"}
        count = self.master.state.events.next_index - 1
        for path in ("/v1/events?after=0", "/v1/events?after=0&follow=1"):
            async with self.bench.http.get(self.bench.url + path, headers=headers) as stream:
                answers[path] = b"".join([await stream.content.readline() for _ in range(count)])
        return answers

    def leaks(self, answers: dict[str, bytes], audience: Audience) -> dict[str, set[str]]:
        """Returns the markers that an audience should not have got, by where they were found."""
        allowed = self.markers.meant_for(audience)
        return {where: found for where, data in answers.items() if (found := self.markers.found_in(data) - allowed)}


@pytest.fixture
def settings(request: pytest.FixtureRequest) -> Settings:
    others = getattr(request, "param", "default")
    return Settings() if others == "default" else Settings(others=others)


@pytest.fixture
async def webhook_bodies(bench: Bench) -> AsyncIterator[list[bytes]]:
    """Adds the webhook `all`, and collects what is delivered to it."""
    bodies = []

    async def receive(request: web.BaseRequest) -> web.Response:
        bodies.append(await request.read())
        return web.Response()

    async with test_utils.RawTestServer(receive) as server:
        await bench.post("/v1/webhooks", {"name": "all", "url": str(server.make_url("/")), "kinds": ["*"]}, 201)
        yield bodies


@pytest.fixture
async def scene(
    bench: Bench, agent: Agent, webhook_bodies: list[bytes], patience: None, monkeypatch: pytest.MonkeyPatch
) -> Scene:
    monkeypatch.setattr(
        "depalma.master.api.views.progress._ANSWER_S", 0.01
    )  # This agent has no curves, and never answers.
    bench.master.apply(c.QueueMail(time.time()))
    made = Scene(bench)
    await made.add_callers()
    await made.add_work(agent)
    return made


async def test_only_the_known_texts_of_a_job_are_public(scene: Scene) -> None:
    assert scene.markers.meant_for(EVERYBODY) == {f"spec.{path}" for path in PUBLIC_TEXTS}
    assert scene.markers.meant_for(OWNER).isdisjoint({"spec.env.value", "spec.image.platforms.env.value"})
    private = ("spec.env", "spec.stdin", "spec.inputs", "spec.arguments", "spec.function_pickle")
    assert [path for path in scene.markers.meant_for(READERS) if path.startswith(private)] == []


@pytest.mark.parametrize(
    ("who", "settings", "audience"),
    [
        ("viewer", "change", EVERYBODY),
        ("colleague", "default", EVERYBODY),
        ("reader", "default", READERS),
        ("colleague", "read", READERS),
        ("colleague", "change", READERS),
        ("foreign task", "default", EVERYBODY),
        ("owner", "default", OWNER),
        ("administrator", "default", OWNER),
        ("shared token", "default", OWNER),
    ],
    indirect=["settings"],
)
async def test_all_routes_together_show_exactly_what_is_meant_for_a_caller(
    scene: Scene, who: str, audience: Audience, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "depalma")
    answers = await scene.read_everything(who)
    for route in ROUTES:
        for path in scene.paths(route, "fetching data") if route.method != "GET" else ():
            answers[f"{route.method} {path}"] = await scene.ask(who, route, path)
    if who == "reader":  # The marked jobs are steps of a graph, whose readers get its local inputs.
        of_steps = {path: answers.pop(path) for path in [*answers] if path.startswith(STEPS)}
        assert scene.leaks(of_steps, OWNER) == {}
    assert scene.leaks(answers, audience) == {}
    assert scene.markers.found_in(b"".join(answers.values())) == scene.markers.meant_for(audience)
    assert scene.leaks({"metrics": answers["/metrics"]}, EVERYBODY) == {}
    assert scene.leaks({"audit log": answers["/v1/audit"]}, READERS) == {}
    assert scene.leaks({"log of the master": caplog.text.encode()}, OWNER) == {}


async def test_each_route_shows_the_owner_as_much_as_an_administrator(scene: Scene) -> None:
    """By default, only the owner's answers are filtered job by job."""
    for route in ROUTES:
        for path in scene.paths(route, "failed") if route.method == "GET" and "user" in route.permission.roles else ():
            expected = scene.markers.found_in(await scene.ask("administrator", route, path))
            expected -= {"spec.readers"} if path == "/v1/users" else set()  # It is a user of the scene.
            assert scene.markers.found_in(await scene.ask("owner", route, path)) >= expected, path


@pytest.mark.parametrize(("settings", "audience"), [("default", EVERYBODY), ("read", READERS)], indirect=["settings"])
async def test_watchers_of_one_view_get_only_what_is_meant_for_each(scene: Scene, audience: Audience) -> None:
    """The master computes a view once for several sockets, so the owner watches first."""
    audiences = {"owner": OWNER, "reader": READERS, "colleague": audience, "viewer": EVERYBODY}
    others = [f"/v1/jobs/{scene.jobs[name]}" for name in ("dependent", "with found files", "with sent files")]
    routes = [route for route in ROUTES if route.method == "GET" and route.returns is not None]
    paths = [*others, f"{others[-1]}/folders", *(path for route in routes for path in scene.paths(route, "failed"))]
    paths.append(f"/v1/origin?jobs={scene.jobs['with found files']}")
    views: dict[str, dict[str, bytes]] = defaultdict(dict)
    for start in range(0, len(paths), MAX_WATCHES):
        some = paths[start : start + MAX_WATCHES]
        async with AsyncExitStack() as sockets:
            for who in audiences:
                page = await sockets.enter_async_context(watching(scene.bench.url, scene.tokens[who]))
                views[who] |= {path: msgspec.json.encode(await page.watch(path)) for path in some}
    views["reader"] = {path: view for path, view in views["reader"].items() if not path.startswith(STEPS)}
    for who, allowed in audiences.items():
        assert scene.leaks(views[who], allowed) == {}, who
        assert scene.markers.meant_for(allowed) - scene.markers.found_in(b"".join(views[who].values())) <= {"result"}


@pytest.mark.parametrize("who", ["viewer", "colleague", "owner"])
async def test_a_search_matches_no_hidden_field(scene: Scene, who: str) -> None:
    """Otherwise the number of matches would confirm a guess."""
    matching = set()
    for path, text in scene.markers.texts.items():
        if (await scene.bench.get(f"/v1/search/jobs?archive=1&q={text}", headers=scene.headers(who)))["total"]:
            matching.add(path)
    commands = {"spec.line", "spec.function"} if who == "owner" else set()
    assert matching == {"spec.name", "spec.user", "spec.tags", *commands}


async def test_webhooks_and_mail_tell_no_more_than_readers_see(scene: Scene, webhook_bodies: list[bytes]) -> None:
    outboxes = scene.master.state.webhooks.outboxes
    count = len(list(outboxes["all"].after(0, 1000)))
    delivery = asyncio.create_task(WebhookDelivery(scene.master, "all", lambda note: None).run())
    try:
        await wait_until(lambda: len(webhook_bodies) == count)
    finally:
        delivery.cancel()
        await asyncio.wait([delivery])
    mails = [await mail._message(scene.master, *entry) for entry in outboxes[MAIL_WEBHOOK].after(0, 1000)]
    sent = {
        "webhook": b"".join(webhook_bodies),
        "mail": "".join(f"{message.items()}{message.get_content()}" for message in mails).encode(),
    }
    assert scene.leaks(sent, READERS) == {}
    for data in sent.values():
        assert {"spec.name", "traceback"} <= scene.markers.found_in(data)


async def test_a_snapshot_for_others_has_only_what_viewers_see(scene: Scene, tmp_path: Path) -> None:
    file = tmp_path / "saved"
    async with scene.bench.http.get(f"{scene.bench.url}/v1/snapshot") as response:
        file.write_bytes(await response.read())
    assert "spec.env.value" in scene.markers.found_in(b"".join(load(file).machine.snapshot()))
    jobs = snapshot_inspection.inspect(Span.whole(file), {}).jobs
    remove_secrets(file)
    assert snapshot_inspection.inspect(Span.whole(file), {}).jobs == jobs
    assert scene.markers.found_in(b"".join(load(file).machine.snapshot())) == scene.markers.meant_for(EVERYBODY)


@pytest.mark.parametrize("who", ["viewer", "owner"])
async def test_why_a_host_was_kicked_out_is_only_for_those_who_read_all_jobs(scene: Scene, who: str) -> None:
    """The reason quotes an administrator's command, and is repeated wherever a job waits for that host."""
    reason = scene.markers.plant("output of a command in the code log", NOBODY)
    await scene.bench.post("/v1/code/run", {"argv": ["echo", reason]}, 201)
    scene.master.apply(c.LagCode("h1", "h1-1", 0, reason, True, time.time()))
    answers = await scene.read_everything(who, "queued")
    trial = {"kind": "command", "argv": ["true"]}
    answers["trial"] = str(await scene.bench.post("/v1/trials", trial, headers=scene.headers("owner"))).encode()
    assert scene.leaks(answers, OWNER) == {}
    assert reason in str(await scene.bench.get(f"/v1/jobs/{scene.jobs['queued']}/explain"))
