"""Several users on real masters and an agent: with Python, the command line, and the client of the first release."""

from __future__ import annotations

import csv
import hashlib
import http.client
import json
import shutil
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from depalma import Client, DepalmaError, LocalCluster, Rejected
from depalma.client.http.transport import Request
from depalma.ctl.main import cli
from depalma.master.audit.files import AuditFiles
from depalma.master.state.audit import AuditEntry
from tests.support.rejections import rejected
from tests.system.calm import START_S, STEADY

Wait = Callable[..., Any]
SECRET, WORDS = "secret-of-the-environment", "words-of-the-command"
#: What Bob tries with the Python client of any release. Job 1, schedule s, host h1 and helpers.py are Ann's.
TRIES = """
from depalma import Rejected

def refused(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except Rejected as error:
        return error.code == "not_authorised"

assert refused(bob.job(1).cancel) and refused(bob.job(1).logs) and refused(bob.run_in, 1, ["env"])
assert refused(bob.command, ["true"], priority=1) and refused(bob.add_code, helpers)
assert refused(bob.set_share, "bob", 9) and refused(bob.drain_host, "h1") and refused(bob.remove_schedule, "s")
assert "(hidden)" in str(bob.jobs()) and "-of-the-" not in str((bob.jobs(), bob.schedules()))
"""


@dataclass
class Lab:
    cluster: LocalCluster
    folder: Path
    tokens: dict[str, str]

    def client(self, who: str) -> Client:
        return Client(self.cluster.masters, token=self.tokens[who])

    def variables(self, who: str) -> dict[str, str]:
        return {"DEPALMA_MASTERS": ",".join(self.cluster.masters), "DEPALMA_TOKEN": self.tokens[who]}

    def ctl(self, who: str, words: str, code: int = 0) -> Result:
        done = CliRunner().invoke(cli, ["--timeout", "60", *words.split()], env=self.variables(who))
        assert done.exit_code == code, (words, done.output)
        return done

    def add(self, name: str, options: str = "") -> None:
        self.tokens[name] = self.ctl("shared", f"user add {name} {options}").stdout.removesuffix("\n")

    def send(self, who: str, master: str, request: str, **headers: str) -> http.client.HTTPResponse:
        """Asks one master, from another address than that of the masters."""
        address = self.cluster.masters[int(master[1:]) - 1].partition("://")[2]
        connection = http.client.HTTPConnection(address, timeout=60, source_address=("127.0.0.9", 0))
        headers |= {"Authorization": f"Bearer {self.tokens[who]}", "Connection": "close"}
        method, path = request.split()
        connection.request(method, path, headers=headers)
        return connection.getresponse()

    def ask(self, who: str, master: str, request: str) -> Any:
        with self.send(who, master, request) as answer:
            return json.load(answer)

    def follower(self) -> str:
        return "m2" if self.cluster.leader() == "m1" else "m1"


@pytest.fixture(scope="module")
def lab(start_cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    with start_cluster(masters=3, agents=1, slots=2, settings={**STEADY, "others": "list"}, start_s=START_S) as cluster:
        made = Lab(cluster, tmp_path_factory.mktemp("lab"), {"shared": Path(cluster.token_file).read_text().strip()})
        (made.folder / "helpers.py").write_text("")
        made.add("ann")
        made.add("bob")
        made.ctl("shared", "host set h1 --person ann")
        made.ctl("shared", "order limit user bob 0")
        made.ctl("ann", f"submit --wait --env DB={SECRET} -- echo {WORDS}")
        made.ctl("ann", f"cron add s @yearly --env DB={SECRET} -- echo {WORDS}")
        made.ctl("ann", f"code add {made.folder}/helpers.py")
        yield made
        logs = "".join(cluster.log(name) for name in ("m1", "m2", "m3", "h1"))
        assert [text for text in (SECRET, "Traceback", *made.tokens.values()) if text in logs] == []


def test_bob_with_python(lab: Lab) -> None:
    with lab.client("bob") as bob:
        exec(TRIES, {"bob": bob, "helpers": lab.folder / "helpers.py"})
        with pytest.raises(Rejected, match="submits only as bob"):
            bob.command(["true"], user="ann")
        assert "user bob" in " ".join(bob.command(["true"]).explain())


def test_bob_at_the_command_line(lab: Lab) -> None:
    for words in (
        "cancel 1", "set 1 --name mine", "logs 1", "submit --user ann -- true", "submit --priority 1 -- true",
        f"code add {lab.folder}/helpers.py", "order share bob 9", "order quota user bob slots=99", "host drain h1",
        "host pause h1 --remote", "host set h1 --owner idle_s=1", "host set h1 --person bob", "cron rm s",
        "events --audit",
        "user token bob", "user revoke ann", f"snapshot save {lab.folder}/all",
    ):  # fmt: skip
        assert len(lab.ctl("bob", words, 5).stderr.splitlines()) == 1, words
    for words in ("jobs -o json", "show 1", "cron show s -o json"):
        assert "-of-the-" not in lab.ctl("bob", words).output
        shown = lab.ctl("ann", words).output
        assert (WORDS in shown, SECRET in shown) == (True, False)


def test_the_life_of_a_user(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    with lab.client("shared") as admin:
        made = admin.add_user("cy", role="viewer", valid_s=86_400)
        assert made.token not in repr(made)
        lab.tokens["cy"] = made.token
        assert lab.ctl("cy", "whoami").stderr.startswith("warning: your token expires at ")
        with lab.client("cy") as cy:
            assert (cy.whoami().role, admin.set_user("cy", role="user").role, cy.whoami().role) == (
                "viewer",
                "user",
                "user",
            )
            assert [user.tokens[0].used_at is not None for user in cy.users()] == [True]
        assert caplog.text.count("your token expires") == 1
        assert made.id in lab.ctl("shared", "user ls").stdout
        assert admin.revoke_tokens("cy", admin.add_token("cy").id) != [made.id]
        lab.ctl("shared", "user set cy --role admin --for ann")
        lab.tokens["cy"] = lab.ctl("cy", "user token cy --valid 0.001").stdout.strip()
        assert "the token expired at " in lab.ctl("cy", "whoami", 5).stderr
        lab.ctl("shared", "user remove cy")
        with rejected("unknown_user"):
            admin.remove_user("cy")


def test_ann_rules_her_workstation(lab: Lab, wait_until: Wait) -> None:
    with lab.client("ann") as ann:
        for words in ("drain h1", "undrain h1", "set h1 --owner suspend_s=0", "pause h1 --remote --for 1h"):
            lab.ctl("ann", f"host {words}")
        assert "paused by ann" in wait_until(lambda: ann.host("h1"), lambda host: host.state == "owner").reason
        ann.unpause_host("h1")
        assert ann.submit(pow, 2, 3).result(60) == 8
    lab.ctl("ann", "host set h1 --slots 99", 5)


def test_revoking_ends_shells_and_streams_also_on_a_master_that_was_away(lab: Lab, wait_until: Wait) -> None:
    lab.add("eve")
    away = lab.follower()
    with ExitStack() as stack:
        eve, admin = stack.enter_context(lab.client("eve")), stack.enter_context(lab.client("shared"))
        threads = stack.enter_context(ThreadPoolExecutor(1))
        future = eve.submit(time.sleep, 600)
        job = wait_until(lambda: admin.jobs(user="eve"), lambda jobs: jobs and jobs[0].started_at)[0].id
        stack.callback(admin.job(job).cancel)
        shell = threads.submit(eve.run_in, job, ["sleep", "601"])
        wait_until(lambda: shell.done() or "sleep 601" in str(admin.get("/v1/ps")))
        assert not shell.done(), shell.result()
        digest = hashlib.sha256(data := bytes(16 << 20)).hexdigest()
        eve._core.connections.call(Request("PUT", f"/v1/blobs/{digest}", data))  # she may read only her own
        streams = [
            stack.enter_context(lab.send("eve", master, request, Accept="application/x-ndjson"))
            for master in ("m1", "m2", "m3")
            for request in ("GET /v1/events?follow=1&consistency=stale", f"GET /v1/blobs/{digest}")
        ]
        assert {stream.status for stream in streams} == {200}
        lab.cluster.pause(away)
        try:
            admin.revoke_tokens("eve")
            lab.tokens["new"] = admin.add_token("eve").token
        finally:
            lab.cluster.resume(away)
        first = wait_until(lambda: lab.ask("new", away, "GET /v1/masters"), lambda got: got.get("status") != 503)
        assert "masters" in first
        for stream in streams:
            with pytest.raises((http.client.IncompleteRead, ConnectionError)):
                stream.read()
        assert isinstance(shell.exception(60), DepalmaError)
        assert "the token is not valid" in str(future.exception(60))
        wait_until(lambda: "sleep 601" not in str(admin.get("/v1/ps")))
        assert [(one.person, one.target) for one in admin.audit(action="task.exec")][:1] == [("eve", f"{job}.0")]


def test_the_record_has_the_clients_address_and_outlives_a_masters_files(lab: Lab, wait_until: Wait) -> None:
    follower = lab.follower()
    lab.ask("ann", follower, "POST /v1/hosts/h1/undrain")
    lab.ctl("shared", f"snapshot save {lab.folder}/others --for-others")
    rows = list(csv.DictReader(lab.ctl("shared", "events --audit --since 7d -o csv").stdout.splitlines()))
    assert [(row["proven"], row["address"], row["action"]) for row in rows[-2:]] == [
        ("yes", "127.0.0.9", "host.undrain"), ("no", "127.0.0.1", "snapshot.save"),
    ]  # fmt: skip
    assert "-of-the-" not in lab.ctl("shared", "events --audit -o wide").stdout

    # One follower has an entry that is older than the log; the other loses its files, and gets all back.
    (other,) = {"m1", "m2", "m3"} - {follower, lab.cluster.leader()}
    lab.cluster.kill(other)
    AuditFiles(lab.cluster.directory / other / "audit").add([AuditEntry(1, time.time(), "ann", True, *"abcde")])
    lab.cluster.restart(other)
    lab.cluster.kill(follower)
    shutil.rmtree(lab.cluster.directory / follower / "audit", ignore_errors=True)
    lab.cluster.restart(follower)
    wanted = [1, *(int(row["index"]) for row in rows)]
    wait_until(
        lambda: [entry["index"] for entry in lab.ask("shared", follower, "GET /v1/audit?consistency=stale")["entries"]],
        lambda found: found == wanted,
    )
