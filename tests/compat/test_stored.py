"""What a released version has stored opens whole, and work goes on. README.md says how the files came about."""

from __future__ import annotations

import hashlib
import hmac
import json
import os
import platform
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, JobHandle
from depalma.deploy.local.forked_daemons import DaemonForkServer
from depalma.errors import HostMismatch, Rejected
from depalma.master.history.database import STEPS
from depalma.model.machines.hosts import Isolation
from tests.compat.answers import FINAL, ON_ITS_HOST, answer, differences, settled
from tests.compat.command_surface import run
from tests.compat.packing import AGENTS, CONDITIONS, unpack
from tests.compat.stored_cluster import (
    CALM,
    CARD,
    CLUSTER_FILE,
    DRIVER,
    MASTERS,
    SMTP,
    StoredCluster,
    alone,
    wait_until,
)
from tests.mail_server import running_mail_server
from tests.support.gpus import Nvml
from tests.support.user_projects import write

STORED = sorted(folder for folder in Path(__file__).with_name("stored").iterdir() if folder.is_dir())
#: What a task prints about a sparse file, a hard link and a file with an odd name.
COMPACT_FILES = f"start\n{20 << 20}\n2 1100000\nodd\n"
#: What the first task of each typed command prints.
TYPED = {
    "line": "A  B\n", "bash-line": "1 2 3\n", "script": "hello, two words\n", "map-line": "a b x\n",
    "map-words": "got it's\n", "map-header": "rate=0.1\n", "map-in-blob": "value-0000\n",
}  # fmt: skip


def test_there_is_something_stored() -> None:
    """The tests below would pass on an empty list."""
    assert STORED


@pytest.fixture
def opened(
    stored: Path, condition: str, tmp_path: Path, fork_server: DaemonForkServer
) -> Iterator[tuple[StoredCluster, dict[str, Any]]]:
    """Today's masters on the files of a release, and what must be there. No agent runs."""
    unpack(stored, condition, tmp_path)
    file = tmp_path / CLUSTER_FILE
    config = json.loads(file.read_text())
    upgraded = {"smtp_tls": False}  # as the changelog says for a mail server without TLS
    file.write_text(json.dumps(config | {"settings": config["settings"] | CALM | upgraded}))
    code, said = run(["cluster", "init", "-f", str(file), "--renew"])  # certificates end after two years
    assert code == 0, said
    with alone(), StoredCluster(tmp_path, fork_server) as cluster:
        cluster.start(*MASTERS)
        yield cluster, json.loads((stored / "expected.json").read_text())


@pytest.mark.timeout(240)
@pytest.mark.parametrize("condition", CONDITIONS)
@pytest.mark.parametrize("stored", STORED, ids=lambda path: path.name)
def test_all_that_was_stored_is_there_and_work_goes_on(
    stored: Path, condition: str, opened: tuple[StoredCluster, dict[str, Any]]
) -> None:
    cluster, expected = opened
    reads, secrets = expected["reads"], expected["secrets"]
    ids = {job["name"]: job["id"] for job in reads["/v1/jobs?all=1&limit=1000"]["body"]["jobs"]}
    wait_until(lambda: not cluster.get("/v1/audit", limit=1)["notes"])  # the masters compare their records first
    all_is_there(cluster, reads)
    assert len(logs(cluster, ids["chatty"])) == 65_536  # the masters keep the end of it, the agent all
    a_repeated_request_is_known(cluster, **secrets["repeated"])
    if "tokens" in secrets:
        tokens_are_known(cluster, **secrets["tokens"])
    # The agents' directories are the same whatever the condition of the masters' log.
    if condition == "journal":
        work_goes_on(cluster, expected, ids)
    the_outbox_is_delivered(cluster, secrets["webhook"])
    schedules_can_be_changed(cluster)
    if "mails" in ids:
        the_waiting_mail_is_sent(cluster)
        assert cluster.get("/v1/trust")["revoked"] == ["stolen"]


def work_goes_on(cluster: StoredCluster, expected: dict[str, Any], ids: dict[str, int]) -> None:
    secrets, python = expected["secrets"], expected["reads"]["/v1/hosts"]["body"]["hosts"][0]["python"]
    if "card" in ids:
        Nvml(cluster.folder / DRIVER, CARD)
    cluster.start(*AGENTS)
    # The stored state already calls h1 up. Only the age of its heartbeat shows that the new agent has connected.
    wait_until(
        lambda: cluster.get("/v1/hosts")["hosts"][:2],
        lambda hosts: all(host["state"] == "up" and host["last_seen_s"] is not None for host in hosts),
    )
    all_is_there(cluster, expected["output"])
    what_ran_ends_honestly(cluster, ids)
    what_waited_runs(cluster, ids, python)
    with Client(cluster.urls, token_file=cluster.folder / "secrets" / "token") as client:
        if "saved" in ids:
            checkpoints_are_resumed(client, ids, cluster.folder)
            data_sets_are_usable(client, ids, cluster.folder)
            held_jobs_get_what_they_asked_for(client, ids, python)
        if "held-line" in ids:
            typed_commands_and_attachments_run(client, ids, python)
        if "reuses" in ids:
            reused_results_open_and_files_get_their_tasks(client, ids)
            checkpoints_of_each_origin_are_there(client, ids, cluster.folder)
            kept = client.command(["cat", "model"], inputs=[f"job:{ids['kept-unnamed']}"], on_host="h2")
            assert printed_by(kept) == "unnamed\n"
            bob_reads_what_was_opened(cluster, ids, secrets["tokens"]["bob"])
        if "image" in ids:
            models_images_and_compact_files_reach_both_hosts(client, ids)
            ended_jobs_keep_their_fate(client, ids)
            bob_has_his_quota_and_the_shared_port(cluster, client.job(ids["shares"]), secrets["tokens"]["bob"])
    an_invitation_is_known(cluster, secrets["join"])


def all_is_there(cluster: StoredCluster, reads: dict[str, Any]) -> None:
    if "/v1/schedules" in reads:
        _forget_what_is_due(reads["/v1/schedules"])
    reads = {path: settled(path, before) for path, before in reads.items() if not _has_expired(path, before)}
    for path in filter(_is_thinned, reads):
        reads[path]["body"].pop("queued", None)
    with ThreadPoolExecutor(4) as readers:
        answers = readers.map(lambda path: answer(cluster, path), reads)
        found = [each for path, now in zip(reads, answers, strict=True) for each in differences(reads[path], now, path)]
    assert not found, f"{len(found)} differences:\n  " + "\n  ".join(found[:30])


def _has_expired(path: str, before: dict[str, Any]) -> bool:
    """The audit log is kept for a year, and no setting changes that."""
    return path.startswith("/v1/audit") and before["body"]["entries"][0]["at"] < time.time() - 365 * 86_400


def _is_thinned(path: str) -> bool:
    """After two days, the history has the length of the queue only as a mean over longer steps."""
    at = path.partition("/v1/history/moment?at=")[2]
    return bool(at) and float(at) < time.time() - 0.9 * STEPS[1]


def _forget_what_is_due(before: dict[str, Any]) -> None:
    """A schedule whose time has come since then goes on at once."""
    for schedule in before["body"]["schedules"]:
        if schedule["next_at"] < time.time():
            for moved in ("next_at", "last_at", "last_job", "runs", "skipped"):
                del schedule[moved]


def a_repeated_request_is_known(cluster: StoredCluster, headers: dict[str, str], body: Any, answer: Any) -> None:
    """It is not done again: the answer is that of the first, or that it is forgotten."""
    status, _, data = cluster.send("POST", "/v1/jobs", body, headers)
    now = json.loads(data)
    assert now == answer if status < 300 else now["code"] == "request_forgotten", now


def until_final(cluster: StoredCluster, job: int) -> Any:
    """Returns the first task of a job that has ended."""
    return wait_until(lambda: (task := cluster.get(f"/v1/tasks/{job}.0"))["state"] in FINAL and task)


def logs(cluster: StoredCluster, job: int) -> str:
    return str(cluster.send("GET", f"/v1/tasks/{job}.0/logs")[2].decode())


def what_ran_ends_honestly(cluster: StoredCluster, ids: dict[str, int]) -> None:
    """The agent tells what became of its tasks while no master was there."""
    task = until_final(cluster, ids["ends-meanwhile"])
    assert (task["state"], task["attempt"]) == ("succeeded", 1)
    assert logs(cluster, task["job"]) == "went\n"
    task = until_final(cluster, ids["only-once"])
    assert (task["state"], task["attempt"]) == ("lost", 1)
    task = until_final(cluster, ids["goes-on"])
    assert (task["state"], task["attempt"]) == ("succeeded", 2)
    assert logs(cluster, task["job"]) == "attempt 2\n"
    assert cluster.get(f"/v1/jobs/{ids['suspended']}")["state"] == "suspended"
    cluster.call("POST", "/v1/jobs/resume", {"jobs": [ids["suspended"]]})
    assert until_final(cluster, ids["suspended"])["state"] == "succeeded"


def what_waited_runs(cluster: StoredCluster, ids: dict[str, int], python: str) -> None:
    """Queued, held and open jobs go on, with the code that they were submitted with; so does a new one."""
    with Client(cluster.urls, token_file=cluster.folder / "secrets" / "token") as client:
        assert list(client.job(ids["queued-call"]).results()) == [3]
        cluster.call("POST", "/v1/jobs/release", {"jobs": [ids["held"]]})
        assert until_final(cluster, ids["held"])["state"] == "succeeded"
        assert until_final(cluster, ids["after-held"])["state"] == "succeeded"
        opened = client.job(ids["open"])
        opened.add(["l m n o"])
        opened.close()
        if sys.version.startswith(f"{python}."):
            assert list(opened.results()) == [2, 4]
        else:  # an open job is bound to the Python of the client that made it
            results = opened.results()
            assert next(results) == 2
            with pytest.raises(HostMismatch):
                next(results)
        if "stored-value" in ids:
            client.job(ids["stored-value"]).release()
            assert list(client.job(ids["stored-value"]).results()) == [2_000]
        new = client.command(["echo", "new"])
        assert new.id > max(ids.values())
        assert new.wait(60).exit_code == 0
        assert new.logs() == "new\n"


def printed_by(job: JobHandle) -> str:
    """Releases a job if it is held, and returns the output of its first task once the job has succeeded."""
    if job.view().state == "held":
        job.release()
    assert job.wait(60).state == "succeeded", job.explain()
    return job.logs(0)


def checkpoints_are_resumed(client: Client, ids: dict[str, int], directory: Path) -> None:
    """One task ran when the cluster was stopped, and the other had failed."""
    failed = client.job(ids["saved-and-failed"])
    assert (failed.checkpoint(directory / "fetched-checkpoint") / "latest").read_text() == "step 2\n"
    failed.retry()
    for name in ("saved", "saved-and-failed"):
        assert printed_by(client.job(ids[name])) == "step 2\n1500000\n750 10002\n"


def data_sets_are_usable(client: Client, ids: dict[str, int], directory: Path) -> None:
    assert printed_by(client.job(ids["first-version"])) == "cat\n1500000\n"
    client.get_data("images", fetched := directory / "fetched-images")
    assert (fetched / "link").read_text() == "dog\n"
    (fetched / "label").write_text("owl\n")
    assert client.add_data("images", fetched).version == 3
    read = "cat images/link; cat images/train/large on-hosts/large | wc -c"
    assert printed_by(client.command(["sh", "-c", read], data=["images", "on-hosts"], on_host="h1")) == "owl\n7500000\n"


def held_jobs_get_what_they_asked_for(client: Client, ids: dict[str, int], python: str) -> None:
    assert printed_by(client.job(ids["card"])) == "0\n"
    assert printed_by(client.job(ids["held-two-hosts"])) == "2\n"
    assert printed_by(client.job(ids["takes-files"])) == "made\n"
    assert list(client.job(ids[ON_ITS_HOST]).results()) == [bytes(1_600_000)]
    if sys.version.startswith(f"{python}."):  # projects and pickled calls are bound to a version of Python
        assert printed_by(client.job(ids["held-project"])) == "1.0 0.1\n"
        assert printed_by(client.submit_like(ids["project"])) == "1.0 0.1\n"
        client.job(ids["takes-futures"]).release()
        assert list(client.job(ids["takes-futures"]).results()) == [1_500_000, 1_600_000, 1_700_000]
        if "builds" in ids:
            assert printed_by(client.job(ids["builds"])) == "sm90 fast\n"


def typed_commands_and_attachments_run(client: Client, ids: dict[str, int], python: str) -> None:
    """Their stored forms have changed since. Each runs as it was held, and as a copy of its finished twin."""
    for name, printed in TYPED.items():
        assert printed_by(client.job(ids[f"held-{name}"])) == printed, name
        assert printed_by(client.submit_like(ids[name])) == printed, name
    assert printed_by(client.job(ids["takes-one-task"])) == "1\n"
    slurm = client.job(ids["held-slurm"])
    if "reuses" in ids:  # Since 0.7 its directory is fixed at submission, and that one is gone.
        slurm.release()
        assert slurm.wait(60).state == "failed"
        assert "depalma-stored" in slurm.tasks()[0].error
    else:
        printed_by(slurm)
    calls = {"attached-in-blob": [3_000, *[80] * 30]}
    if sys.version.startswith(f"{python}."):
        calls["attached-to-function"] = [2_000_002]
    for name, results in calls.items():
        client.job(ids[name]).release()
        assert list(client.job(ids[name]).wait(60).results()) == results


def reused_results_open_and_files_get_their_tasks(client: Client, ids: dict[str, int]) -> None:
    """The tasks of 0.7 were not sealed, so their results open, but none is reused any more."""
    assert client.job(ids["reuses"]).logs() == f"computed in job {ids['computes']}\n"
    assert printed_by(client.job(ids["held-reuses"])) == f"computed in job {ids['held-reuses']}\n"
    client.job(ids["held-splits"]).release()
    for job in (client.job(ids["held-each-file"]), client.job(ids["held-own-files"])):
        assert (printed_by(job), job.logs(1)) == ("one\n", "two\n")


def checkpoints_of_each_origin_are_there(client: Client, ids: dict[str, int], directory: Path) -> None:
    """A resumed task also finds its named output, and the files of the other rank."""
    resumed = {"signal": "state\nrow\n", "interval": "state\nrow\n", "ranks": "rank 0\nrank 1\n"}
    for origin, printed in resumed.items():
        job = client.job(ids[f"saved-by-{origin}"])
        job.retry()
        assert printed_by(job) == printed, origin
    pruned = client.job(ids["pruned"]).checkpoint(directory / "fetched-trial", 2)
    assert (pruned / "trial").read_text() == "2\n"


def bob_reads_what_was_opened(cluster: StoredCluster, ids: dict[str, int], token: str) -> None:
    with Client(cluster.urls, token=token) as bob:
        assert [bob.job(ids[f"opened-to-{whom}"]).logs() for whom in ("bob", "all")] == ["for bob\n", "for all\n"]
        assert (bob.get_data("images", cluster.folder / "images-of-bob") / "label").exists()
        with pytest.raises(Rejected):
            bob.job(ids["computes"]).logs()


def models_images_and_compact_files_reach_both_hosts(client: Client, ids: dict[str, int]) -> None:
    """h1 has them as the release left them, and h2 has to fetch them. Neither the hub nor the image's source exists."""
    expected = {"hub": "pinned\n"} | dict.fromkeys(("data-path", "inherits"), COMPACT_FILES)
    # These are packed anew from h1's directory, in which `packing.py` has turned the hard link into a copy.
    expected["unnamed-files"] = COMPACT_FILES.replace("\n2 ", "\n1 ")
    has_namespaces = not Isolation(**client.get("/v1/hosts/h1")["isolation"]).denies_namespaces
    if has_namespaces and platform.machine() == "x86_64":  # for which the image's program was compiled
        expected["image"] = "from the image\n"
    for host in AGENTS:
        assert {name: printed_by(client.job(ids[f"{name}-{host}"])) for name in expected} == expected, host


def ended_jobs_keep_their_fate(client: Client, ids: dict[str, int]) -> None:
    """A removed job cannot run again. A job that was cancelled for another's failure comes back with its retry."""
    removed = client.job(ids["removed"])
    assert (removed.view().removed, removed.logs()) == (True, "kept\n")
    with pytest.raises(Rejected, match="removed"):
        client.submit_like(removed)
    client.job(ids["needed"]).retry()
    assert printed_by(client.job(ids["unmet-need"])) == "met\n"


def bob_has_his_quota_and_the_shared_port(cluster: StoredCluster, server: JobHandle, token: str) -> None:
    with Client(cluster.urls, token=token) as bob:
        with pytest.raises(Rejected, match="quota"):
            bob.add_data("too-large", write(cluster.folder / "too-large", {"file": os.urandom(200_000)}))
        server.release()
        with (
            bob.forward(server.id, timeout_s=60) as port,
            urllib.request.urlopen(f"{port.url}page", timeout=60) as page,
        ):
            assert page.read() == b"shared\n"
    server.cancel()


@contextmanager
def receiver(secret: str) -> Iterator[tuple[str, list[int]]]:
    """Yields the URL of a webhook's receiver, and the ids of what arrives there with a right signature."""
    ids: list[int] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            signed = self.headers["Depalma-Timestamp"].encode() + b"." + body
            right = "v1=" + hmac.new(secret.encode(), signed, hashlib.sha256).hexdigest()
            if self.headers["Depalma-Signature"] == right:
                ids.append(json.loads(body)["id"])
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            """Says nothing."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", ids
        finally:
            server.shutdown()
            thread.join()


def the_outbox_is_delivered(cluster: StoredCluster, secret: str) -> None:
    """All of it, in order, from the first id on."""
    last = cluster.get("/v1/webhooks/deaf")["last"]
    with receiver(secret) as (url, ids):
        cluster.call("PATCH", "/v1/webhooks/deaf", {"url": url, "by": "ada"})
        wait_until(lambda: cluster.get("/v1/webhooks/deaf")["waiting"] == 0)
        assert list(dict.fromkeys(ids))[:last] == list(range(1, last + 1))
        cluster.call("DELETE", "/v1/webhooks/deaf?by=ada")


def the_waiting_mail_is_sent(cluster: StoredCluster) -> None:
    with running_mail_server(SMTP) as server:
        cluster.call("POST", "/v1/webhooks/@mail/replay", {"from": 1})  # ends the pause before the next try
        wait_until(lambda: cluster.get("/v1/webhooks/@mail")["waiting"] == 0)
    sent = [(mail["To"], mail["Subject"].split()[-1]) for mail in server.mails.values()]
    assert sent == [("ada@example.org", "began"), ("ada@example.org", "failed")]


def schedules_can_be_changed(cluster: StoredCluster) -> None:
    cluster.call("DELETE", "/v1/schedules/leap")
    job = {"kind": "command", "argv": ["true"]}
    cluster.call("POST", "/v1/schedules", {"name": "new", "cron": "@yearly", "job": job})
    names = {each["name"] for each in cluster.get("/v1/schedules")["schedules"]}
    assert names - {"typed", "skips"} == {"missed", "new", "ticked"}


def tokens_are_known(cluster: StoredCluster, bob: str, revoked: str) -> None:
    _, _, data = cluster.send("GET", "/v1/whoami", headers={"Authorization": f"Bearer {bob}"})
    assert json.loads(data)["name"] == "bob"
    assert cluster.send("GET", "/v1/whoami", headers={"Authorization": f"Bearer {revoked}"})[0] == 401


def an_invitation_is_known(cluster: StoredCluster, text: str) -> None:
    """The string is good for a month; after that it is refused for its age, not as one that nobody knows."""
    home = {**os.environ, "HOME": str(cluster.folder / "home")}
    program = [sys.executable, "-m", "depalma.remote", "--join", text]
    with subprocess.Popen(program, env=home, stderr=subprocess.PIPE, text=True) as agent:
        assert agent.stderr is not None
        line = agent.stderr.readline()
        agent.terminate()
        agent.stderr.read()
    assert "joined cluster stored as host h10" in line or "expired" in line, line
