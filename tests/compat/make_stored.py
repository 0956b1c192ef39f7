"""Stores a bit of everything that a cluster can hold, as this release writes it, for later releases to open.

    python -m tests.compat.make_stored NAME

makes `tests/compat/stored/NAME` (see README.md). Real masters and agents of this release run below SCRATCH, so that
no path of this machine is in the files. Takes some minutes: schedules have to tick.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

from depalma import Client
from tests.compat.answers import FINAL, ON_ITS_HOST, read_all, read_output
from tests.compat.packing import AGENTS, pack
from tests.compat.stored_cluster import (
    CARD,
    CLUSTER_FILE,
    DEAF,
    DRIVER,
    MASTERS,
    PORT,
    RAFT_PORT,
    SMTP,
    StoredCluster,
    alone,
    wait_until,
)  # fmt: skip
from tests.support.gpus import Nvml
from tests.support.hub_server import running_hub
from tests.support.images import Layout, member, run, tar_of
from tests.support.user_projects import PASSWORD, make_sdist, package_index, pyproject, uv_variables, write

SCRATCH = Path("/tmp/depalma-stored")
#: A task waits for this file, which is there only when no master is.
GO = SCRATCH / "go"
#: Nothing is forgotten for its age, however late the files are opened.
KEPT = {
    "lease_s": 30.0, "heartbeat_s": 0.5, "history_days": 100_000, "archive_days": 100_000, "output_keep_days": 36_500,
    "open_job_idle_s": 1e9, "blob_grace_s": 1e9, "max_blob_bytes": 4 << 20,
}  # fmt: skip
#: The leader stays on a busy machine, and no backup makes a master write a snapshot.
UNDISTURBED = {"election_s": [2.0, 3.0], "backup_every_s": 0}
MAIL = {"smtp": f"{SMTP[0]}:{SMTP[1]}", "mail_from": "cluster@example.org"}
#: A leader's log begins this many entries before its snapshot; who lacks older ones is given the snapshot.
ENTRIES_KEPT = 1000
PACKAGE = {
    1: "def count(text):\n    return len(text.split())\n\n\ndef repeat(text):\n    return text * 3000\n",
    2: "def count(text):\n    return -1\n",
}
#: What a job may ask of its host.
PICKY = {
    "labels": ["disk=ssd"], "prefer": ["os=debian"], "resources": {"licence": 1}, "limits": {"db": 4},
    "alternatives": [{"cpus": 0.5}], "memory_bytes": 1 << 24,
}  # fmt: skip
#: Defined as if in a program of ada's, so that it is sent by value and names no file of this machine.
BY_VALUE = "def squared(number):\n    return {'square': number**2}\n"
NESTED = """
def parent(text):
    from depalma import Client

    with Client() as client:
        return list(client.map("words:count", [text], name="nested-child").results())
"""
#: Its first attempt commits two versions and then runs its arguments. Its second attempt prints what it finds.
SAVES = """
test $DEPALMA_ATTEMPT = 1 || exec sh -c 'cat ckpt/latest; wc -c <ckpt/weights; stat -c "%a %Y" ckpt/step'
yes | head -c 1500000 >ckpt/weights
ln -s step ckpt/latest
for step in 1 2; do
  echo step $step >ckpt/step; chmod 750 ckpt/step; touch -d @1000$step ckpt/step
  depalmactl checkpoint
done
exec "$@"
"""
#: The only program of an image. Without the C library's start-up code it has a few kilobytes instead of 700.
GREETER = r"""
#include <sys/syscall.h>
#include <unistd.h>
void _start(void) {
    syscall(SYS_write, 1, "from the image\n", 15);
    syscall(SYS_exit, 0);
}
"""
#: Fills a directory with what only the compact format keeps: a hole, a hard link and a name that is not UTF-8.
WRITES_COMPACT = r"""
mkdir -p "$0"; cd "$0"
echo start >sparse; truncate -s 20M sparse
yes | head -c 1100000 >first; ln first second
echo odd >"$(printf 'odd\377')"
"""
READS_COMPACT = r"""
cd "$0"
head -n 1 sparse; stat -c %s sparse; stat -c '%h %s' second; cat "$(printf 'odd\377')"
"""
GREETS = '#!/bin/sh\necho "hello, $1"\n'
#: Trial 0 is the best, and ends. The others fall behind it, save, and wait until they are pruned.
TRIAL = """
echo $DEPALMA_TASK_INDEX >ckpt/trial
echo progress=0.4 loss=$DEPALMA_TASK_INDEX >&3
test $DEPALMA_TASK_INDEX = 0 || exec sleep 600
"""
#: It never commits, so the version that it resumes from is made when the cluster stops it.
IS_STOPPED = """
test $DEPALMA_ATTEMPT = 1 || exec cat ckpt/state rows
echo state >ckpt/state; echo row >rows; echo loss=0.5 >&3; echo saved
exec sleep 600
"""
#: Each host of the job writes a file of the checkpoint, and finds both in its second attempt.
SAVES_RANKS = """
test $DEPALMA_ATTEMPT = 1 || exec cat ckpt/0 ckpt/1
echo rank $RANK >ckpt/$RANK
depalmactl checkpoint
test $RANK = 1
"""
SLURM_SCRIPT = '#!/bin/sh\n#SBATCH --export=NONE\n#SBATCH --output=/dev/stdout\necho "$SLURM_JOB_NAME $1"\n'


def write_cluster_file(directory: Path, **settings: object) -> None:
    """Writes it with relative directories; JSON is YAML."""
    masters = [{"id": name, "host": host, "port": PORT, "raft_port": RAFT_PORT, "dir": name}
               for name, host in MASTERS.items()]  # fmt: skip
    hosts = [
        {"name": "h1", "slots": 8, "dir": "h1", "labels": {"disk": "ssd"}, "resources": {"licence": 2}},
        {"name": "h2", "slots": 4, "dir": "h2", "groups": ["render"], "priority": 1},
    ]
    config = {"cluster": "stored", "masters": masters, "hosts": hosts, "settings": KEPT | UNDISTURBED | settings}
    (directory / CLUSTER_FILE).write_text(json.dumps(config, indent=1) + "\n")


@contextlib.contextmanager
def private_index() -> Iterator[None]:
    """Points uv to an index that needs a login, so that its packages travel with the jobs."""
    with package_index(SCRATCH / "index", private=True) as url:
        variables = uv_variables(url.replace("//", f"//ann:{PASSWORD}@"), SCRATCH / "cache")
        with patch.dict(os.environ, variables):  # If they stayed, executors would store this machine's PATH.
            yield


class Maker:
    """Fills a cluster that runs."""

    def __init__(self, cluster: StoredCluster) -> None:
        self.cluster = cluster
        self.client = Client(cluster.urls, token_file=cluster.folder / "secrets" / "token")
        self.secrets: dict[str, Any] = {}  #: what was shown once

    def job(self, *argv: str, **fields: object) -> int:
        """Submits a command of ada's; returns the id."""
        spec = {"kind": "command", "argv": argv, "user": "ada", **fields}
        return int(self.cluster.call("POST", "/v1/jobs", spec)["id"])

    def post(self, path: str, **body: object) -> Any:
        return self.cluster.call("POST", path, body)

    def put(self, path: str, **body: object) -> Any:
        return self.cluster.call("PUT", path, body)

    def patch(self, path: str, **body: object) -> Any:
        return self.cluster.call("PATCH", path, body)

    def until(self, job: int, *states: str) -> None:
        """Returns when the job is in one of these states."""
        wait_until(lambda: self.cluster.get(f"/v1/jobs/{job}")["state"] in states)

    # ------------------------------------------------------------ what there is

    def early_jobs(self) -> None:
        """These are forgotten at once, and are in the archives only."""
        jobs = [
            self.job("sh", "-c", "echo $DEPALMA_TASK_INDEX", name="early-array", count=3, tags=["early"]),
            self.job("sh", "-c", "exit 3", name="early-failure", user="bob", retries=1),
            self.job("true", name="early-cancelled", hold=True),
        ]
        self.post("/v1/jobs/cancel", jobs=jobs[-1:], by="ada")
        for job in jobs:
            wait_until(lambda job=job: self.cluster.get(f"/v1/jobs/{job}")["archived"])

    def many_entries(self) -> None:
        """Makes the log long enough for a leader to give up its beginning; changes nothing."""
        held = self.job("true", name="early-held", hold=True)
        for _ in range(ENTRIES_KEPT + 50):
            self.post("/v1/jobs/hold", jobs=[held])
        self.post("/v1/jobs/cancel", jobs=[held])

    def settings(self) -> None:
        """Order, hosts, groups, owners, invitations, webhooks, schedules."""
        self.put("/v1/limits/tag/db", limit=4)
        self.put("/v1/limits/user/bob", limit=3)
        self.put("/v1/quotas/user/ada", most={"slots": 20, "gpus": 2})
        self.put("/v1/quotas/group/render", most={"memory_bytes": 1 << 34})
        self.put("/v1/shares/ada", weight=2)
        self.put("/v1/shares/bob", weight=0.5)
        self.patch("/v1/order", half_life_s=3e8, age_s=7200.0)
        self.post("/v1/hosts", name="h3", slots=2, groups=["night"], labels={"os": "debian"}, resources={"licence": 1})
        self.post("/v1/hosts/h3/drain", reason="new disk", by="ada")
        self.post("/v1/hosts", name="gone", slots=1)
        self.cluster.call("DELETE", "/v1/hosts/gone?by=ada")
        self.put("/v1/groups/mixed", hosts=["h1", "h3"])
        self.patch("/v1/hosts/h2", priority=3, labels={"disk": "hdd"})
        self.patch("/v1/hosts/h2/owner", hours="sat-sun, mon-fri 00:00-24:00", suspend_s=1, warn_s=None, requeue_s=None)
        self.secrets["join"] = self.cluster.ctl("host", "invite", "h10", "--valid", "30d").strip()
        hook = {"url": f"http://{DEAF[0]}:{DEAF[1]}/hook", "by": "ada"}
        self.secrets["webhook"] = self.post("/v1/webhooks", name="deaf", kinds=["job.*"], **hook)["secret"]
        self.post("/v1/webhooks", name="chooses", kinds=["host.lost"], tags=["db"], users=["ada"], keep=10, **hook)
        once = {"kind": "command", "argv": ["true"], "user": "ada"}
        for name, in_s in (("ticked", 62), ("missed", 900)):  # the second is due when nobody is there any more
            at = time.gmtime(time.time() + in_s)
            cron = f"{at.tm_min} {at.tm_hour} {at.tm_mday} {at.tm_mon} *"
            self.post("/v1/schedules", name=name, cron=cron, job=once, catch_up="none", by="ada")
        self.post("/v1/schedules", name="leap", cron="0 3 29 2 *", zone="Europe/Berlin", job={**once, "tags": ["db"]},
                  catch_up="none", overlap="skip", by="bob")  # fmt: skip

    def skipping_schedule(self) -> None:
        """A schedule with three ticks. The job of the first never gets a host, so the other two are skipped."""
        first_s = time.time() + 62
        while time.gmtime(first_s).tm_min > 57:  # All three lie within one hour.
            first_s += 60
        at = time.gmtime(first_s)
        cron = f"{at.tm_min}-{at.tm_min + 2} {at.tm_hour} {at.tm_mday} {at.tm_mon} *"
        stuck = {"kind": "command", "argv": ["true"], "user": "ada", "on_host": "h3"}
        self.post("/v1/schedules", name="skips", cron=cron, job=stuck, catch_up="none", overlap="skip", by="ada")

    def code(self) -> None:
        """Two versions of a package, the second with requirements; a command; and a rollback over both.

        h1 and h2 have run the command, and h3 has not.
        """
        package, requirements = SCRATCH / "words", SCRATCH / "requirements.txt"
        package.mkdir()
        requirements.write_text("needs-no-index; python_version < '3'\n")
        for version, options in ((1, ()), (2, ("--requirements", str(requirements)))):
            (package / "__init__.py").write_text(PACKAGE[version])
            self.cluster.ctl("code", "add", str(package), *options, "--wait", "90")
        self.cluster.ctl("code", "run", "--", "sh", "-c", "echo set up")
        wait_until(lambda: [self.cluster.get(f"/v1/hosts/{host}")["code_index"] for host in AGENTS] == [3, 3])
        self.cluster.ctl("code", "rollback", "1")

    def finished(self) -> None:
        """Jobs that have ended in every way there is, but for the loss of a host."""
        options = {"user": "ada", "tags": ["db"]}
        short = self.client.map("words:count", ["a", "b c", "d e f"], name="short-results", **options)
        assert list(short.results()) == [1, 2, 3]
        long = self.client.map("words:repeat", ["long "], name="long-result", **options)
        assert list(long.results()) == ["long " * 3000]
        program: dict[str, Any] = {"__name__": "__main__"}
        exec(compile(BY_VALUE, "squares.py", "exec"), program)
        by_value = self.client.map(program["squared"], [2], name="by-value", **options)
        assert list(by_value.results()) == [{"square": 4}]
        failing = self.client.map("words:count", [None], name="raises", **options)
        opened = self.client.map("words:count", ["g h"], name="open", open=True, **options)
        given = SCRATCH / "given.txt"
        given.write_text("3 4 5\n")
        files = self.client.command(["sh", "-c", "wc -w <given.txt >count; cat"], name="files", inputs=[given],
                                    outputs=["count"], stdin=b"from stdin\n", **options)  # fmt: skip
        done = [
            failing.id,
            files.id,
            self.job("echo", "task {}", name="array", count=3, first_index=4, max_running=2),
            self.job("sh", "-c", "echo out; echo err >&2; exit 3", name="fails", user="bob", retries=1),
            self.job("sleep", "60", name="too-long", timeout_s=0.2),
            self.job("sh", "-c", "yes | head -c 200000", name="chatty"),
            self.job("true", name="together", count=2, gang=-1),
            self.job("true", name="picky", **PICKY),
        ]
        cancelled = self.job("true", name="cancelled", hold=True)
        self.post("/v1/jobs/cancel", jobs=[cancelled], by="bob")
        graph = [
            {"kind": "command", "argv": ["true"], "name": "last", "user": "ada", "after": [{"job": -2, "when": "any"}]},
            {"kind": "command", "argv": ["false"], "name": "first", "user": "ada", "count": 2},
            {"kind": "command", "argv": ["true"], "name": "never", "user": "ada", "after": [{"job": -2, "each": True}]},
        ]
        done += self.post("/v1/graphs", jobs=graph)["ids"]
        for job in done:
            self.until(job, *FINAL)
        retried = self.job("sh", "-c", "test $DEPALMA_ATTEMPT = 2", name="retried")
        self.until(retried, "failed")
        self.post("/v1/jobs/retry", jobs=[retried], by="ada")
        self.until(retried, "succeeded")
        assert self.client.job(retried).view().paused_s
        wait_until(lambda: self.cluster.get(f"/v1/jobs/{opened.id}")["tasks"]["succeeded"] == 1)

    def mended(self) -> None:
        """A cancelled task, a retry that brings a dependent back, files that a task left, data beside a call."""
        partly = self.job("true", name="partly-cancelled", count=2, hold=True)
        self.post("/v1/tasks/cancel", tasks=[f"{partly}.1"], by="ada")
        self.post("/v1/jobs/release", jobs=[partly])
        first = self.job("sh", "-c", "test $DEPALMA_ATTEMPT = 2", name="retried-first")
        dependent = self.job("true", name="brought-back", after=[{"job": first}])
        self.until(dependent, "cancelled")
        self.post("/v1/jobs/retry", jobs=[first], by="ada")
        for job in (partly, dependent, self.job("sh", "-c", "echo left > note", name="leaves-files")):
            self.until(job, *FINAL)
        text = self.client.put("word " * 2_000)
        self.client.map("words:count", [text], name="stored-value", user="ada", hold=True)

    def users(self) -> None:
        """Roles, tokens that hold and one that was revoked, a user's job and workstation."""
        century = {"valid_s": 100 * 365 * 86_400}
        self.post("/v1/users", name="ada", role="admin", **century)
        bob = self.post("/v1/users", name="bob", **century)["token"]
        revoked = self.post("/v1/users/bob/tokens", **century)
        self.cluster.call("DELETE", f"/v1/users/bob/tokens?id={revoked['id']}")
        self.post("/v1/users", name="portal", role="viewer", **century)
        self.patch("/v1/users/portal", role="user", submits_for=["bob"])
        self.post("/v1/users", name="left", **century)
        self.cluster.call("DELETE", "/v1/users/left")
        self.secrets["tokens"] = {"bob": bob, "revoked": revoked["token"]}
        spec = {"kind": "command", "argv": ["true"], "name": "of-a-person", "hold": True}
        assert self.cluster.send("POST", "/v1/jobs", spec, {"Authorization": f"Bearer {bob}"})[0] == 201
        self.patch("/v1/hosts/h3", person="bob")
        self.post("/v1/hosts/h3/pause", by="bob")

    def nested(self) -> None:
        """A task that has lent its slot to its child: its user may run only one task at a time."""
        self.put("/v1/limits/user/eve", limit=1)
        program: dict[str, Any] = {"__name__": "__main__"}
        exec(compile(NESTED, "nested.py", "exec"), program)
        parent = self.client.map(program["parent"], ["p q"], name="nested-parent", user="eve")
        assert list(parent.results()) == [[2]]

    def mail(self) -> None:
        """Two mails that wait for the mail server."""
        wait_until(lambda: self.cluster.get("/v1/mail")["enabled"])
        self.until(self.job("false", name="mails", mail_type=["begin", "fail"]), "failed")

    def revoked_host(self) -> None:
        """A host that may have had the agents' common token, so that the others fetch a new one."""
        self.post("/v1/hosts", name="stolen", slots=1)
        assert self.cluster.call("POST", "/v1/hosts/stolen/revoke")["token_replaced"]
        for host in ("h1", "h2"):
            self.until(self.job("true", name=f"after-revocation-{host}", on_host=host), "succeeded")

    def data_sets(self) -> None:
        """Two versions of a data set, of which h1 has unpacked the first, and a data set that only hosts can hold."""
        images = write(SCRATCH / "images", {"label": "cat\n", "train/large": "pixel\n" * 250_000})
        (images / "link").symlink_to("label")
        self.client.add_data("images", images)
        read = ["sh", "-c", "cat images/link; wc -c <images/train/large"]
        self.until(self.client.command(read, name="read-data", data=["images"], on_host="h1").id, "succeeded")
        self.client.command(read, name="first-version", data=["images"], on_host="h1", hold=True)
        self.client.add_data("images", write(images, {"label": "dog\n"}))
        self.client.add_data("on-hosts", write(SCRATCH / "on-hosts", {"large": "frame\n" * 1_000_000}))

    def projects(self) -> None:
        """A project that has run, and a held job with it. Its package travels with it, since the index is private."""
        train = "import apple\nprint(apple.VERSION, open('rate').read())\n"
        lab = write(SCRATCH / "lab", {"pyproject.toml": pyproject("lab", "apple<2"), "train.py": train, "rate": "0.1"})
        with private_index():
            options = {"project": lab, "on_host": "h1"}
            self.until(self.client.command(["python", "train.py"], name="project", **options).id, "succeeded")
            self.client.command(["python", "train.py"], name="held-project", hold=True, **options)

    def build_settings(self) -> None:
        """A held job whose package takes its version from the settings with which the host builds it."""
        settings = "[tool.uv]\nextra-build-variables.flash.ARCH = 'sm90 '\nconfig-settings.mode = 'fast'\n"
        lab = write(SCRATCH / "building", {"pyproject.toml": pyproject("building", "flash") + settings})
        make_sdist(SCRATCH / "index" / "flash", "flash", "os.environ['ARCH'] + settings['mode']")
        with private_index():
            show = ["python", "-c", "import flash; print(flash.VERSION)"]
            self.client.command(show, name="builds", project=lab, on_host="h1", hold=True)

    def run_and_hold(self, name: str, argv: list[str], **options: Any) -> None:
        """Runs a job on h1, and holds a copy for each host: h1 then has the job's files, and h2 must fetch them."""
        job = self.client.command(argv, name=name, on_host="h1", **options)
        assert job.wait(120).state == "succeeded", job.explain()
        for host in AGENTS:
            self.client.command(argv, name=f"{name}-{host}", on_host=host, hold=True, **options)

    def image(self) -> None:
        """An image whose second layer replaces a file. It comes from a directory, so no registry is named."""
        program, layout = SCRATCH / "greet", Layout(SCRATCH / "layout")
        run("gcc", "-static", "-nostartfiles", "-s", "-x", "c", "-o", program, "-", stdin=GREETER)
        layers = (tar_of(member("greet", data, mode=0o755)) for data in (b"replaced", program.read_bytes()))
        layout.add("greeter", *layers, config=("entrypoint=/greet", "env=COLOUR=red"))
        self.run_and_hold("image", ["ignored"], image=layout.path)

    def hub_data(self) -> None:
        """A model of a hub that is gone when the files are opened."""
        with running_hub() as hub:
            hub.push("lab/tiny", {"weights": b"pinned\n"})
            os.environ |= {"HF_ENDPOINT": hub.url, "HF_HOME": str(SCRATCH / "huggingface")}
            read = 'cd "$HF_HUB_CACHE/models--lab--tiny" && cat "snapshots/$(cat refs/main)/weights"'
            self.run_and_hold("hub", ["sh", "-c", read], data=["hf://lab/tiny"])

    def compact_files(self) -> None:
        """A data set that was made of a job's unnamed files and is read at a path, and an inherited checkpoint."""
        writer = self.client.command(["sh", "-ec", WRITES_COMPACT, "."], name="writes-compact", on_host="h1")
        self.client.add_data("compact", f"job:{writer.id}")
        self.run_and_hold("data-path", ["sh", "-ec", READS_COMPACT, "deep/set"], data=["compact=deep/set"])
        self.run_and_hold("unnamed-files", ["sh", "-ec", READS_COMPACT, "."], inputs=[f"job:{writer.id}"])
        saver = self.client.command(["sh", "-ec", WRITES_COMPACT, "ckpt"], name="saves-compact", checkpoint="ckpt")
        self.run_and_hold("inherits", ["sh", "-ec", READS_COMPACT, "ckpt"], checkpoint=f"ckpt=job:{saver.id}")

    def storage_and_sharing(self) -> None:
        """A removed job, a quota of bytes, and a held job whose port bob may reach."""
        removed = self.client.command(["sh", "-c", "echo freed >model; echo kept"], name="removed", outputs=["model"])
        self.client.remove_jobs(removed.wait())
        self.put("/v1/quotas/user/bob", most={"storage_bytes": 100_000})
        serve = "echo shared >page; exec python3 -m http.server --bind 127.0.0.1 {port}"
        self.client.command(["sh", "-c", serve], name="shares", ports="web", share=["bob"], on_host="h1", hold=True)

    def troubles(self) -> None:
        """A warning, a fault, and a job that was cancelled because another one failed."""
        needed = self.job("sh", "-c", "test $DEPALMA_ATTEMPT = 2", name="needed")
        warned = self.job("sleep", "600", name="warned", idle_s=4)
        faulty = self.job("no-such-program", name="fault")
        unmet = self.job("echo", "met", name="unmet-need", after=[{"job": needed}])
        for job in (warned, faulty, unmet):
            self.until(job, *FINAL)
        assert self.client.job(warned).view().warnings

    def futures(self) -> None:
        """Results in chunks, on the masters and on a host, and held jobs that take results and output files."""
        with (
            self.client.executor(name="durable") as durable,
            self.client.executor(name=ON_ITS_HOST, durable=False, on_host="h1") as not_durable,
        ):
            futures = [durable.submit(bytes, 1_500_000), not_durable.submit(bytes, 1_600_000)]
            self.client.map(len, [*futures, bytes(1_700_000)], name="takes-futures", hold=True)
        made = self.client.command(["sh", "-c", "echo made >model"], name="gives-files", outputs=["model"]).wait()
        self.client.command(["cat", "model"], name="takes-files", inputs=[f"job:{made.id}"], hold=True)

    def training(self) -> None:
        """Checkpoints, progress, a card, a kept worker, ports, several hosts, and a job that was changed."""
        self.until(self.job("sh", "-c", SAVES, "-", "false", name="saved-and-failed", checkpoint="ckpt"), "failed")
        running = self.job("sh", "-c", SAVES, "-", "sleep", "600", name="saved", checkpoint="ckpt", on_host="h1")
        wait_until(lambda: (self.cluster.get(f"/v1/tasks/{running}.0")["checkpoint"] or {}).get("version") == 2)
        self.until(self.job("sh", "-c", "echo progress=1 loss=0.25 >&3", name="reports"), "succeeded")
        assert list(self.client.map(abs, [-1], name="kept-worker", gpus=0.5, keep_state=True).results()) == [1]
        card = self.client.command(["printenv", "CUDA_VISIBLE_DEVICES"], name="card", gpu_model="h100", hold=True)
        self.client.set_jobs(card.id, gpu_model="a100")
        gang = ["sh", "-c", "test {port} -gt 0 && echo $WORLD_SIZE"]
        self.until(self.client.command(gang, name="two-hosts", hosts=2, ports="web").id, "succeeded")
        self.client.command(gang, name="held-two-hosts", hosts=2, ports="web", hold=True)

    def typed_commands(self) -> None:
        """Lines, scripts and maps as people type them, each once finished and once held."""
        script = write(SCRATCH / "scripts", {"greet.sh": GREETS, "slurm.sh": SLURM_SCRIPT})
        many = [f"value-{number:04}-{'x' * 200}" for number in range(30)]  # too long for the log
        typed = {
            "line": ("submit", "echo 'a  b' | tr a-z A-Z"),
            "bash-line": ("submit", "[[ 1 == 1 ]] && echo {1..3}"),
            "script": ("submit", "--in-scratch", str(script / "greet.sh"), "two words"),
            "map-line": ("map", "echo {1} {2.} | cat", ":::", "a b", ":::", "x.txt", "y.txt"),
            "map-words": ("map", "echo", "got", "{}", ":::", "it's"),
            "map-header": ("map", "--header", ":", "echo rate={rate}", ":::", "rate", "0.1", "0.2"),
            "map-in-blob": ("map", "echo {1} {2} | cut -c 1-10", ":::", *many, ":::", "y"),
        }
        for name, (command, *words) in typed.items():
            self.until(int(self.cluster.ctl("-q", command, "--name", name, *words)), "succeeded")
            self.cluster.ctl(command, "--name", f"held-{name}", "--hold", *words)
        self.cluster.ctl("sbatch", "--hold", "--job-name", "held-slurm", str(script / "slurm.sh"), "argument")
        self.cluster.ctl("cron", "add", "typed", "0 3 29 2 *", "--mail-type", "end", "echo 'in a schedule' | cat")

    def options_and_attachments(self) -> None:
        """A kept job, the files of a single task, and calls whose functions and arguments have attachments."""
        array = self.client.command(["sh", "-c", "echo $DEPALMA_TASK_INDEX >part"], name="kept", array=2,
                                    outputs=["part"], keep=True).wait()  # fmt: skip
        self.client.command(["cat", "part"], name="takes-one-task", inputs=[f"job:{array.id}.1"], hold=True)
        self.cluster.ctl("submit", "--name", "held-mail", "--hold", "--mail-type", "end", "--mail-user", "bob", "true")
        program: dict[str, Any] = {"__name__": "__main__", "TABLE": bytes(2_000_000)}
        exec(compile("def with_table(text):\n    return len(TABLE) + len(text)\n", "tables.py", "exec"), program)
        self.client.map(program["with_table"], ["ab"], name="attached-to-function", hold=True)
        stored = self.client.put("word " * 3_000)
        self.client.map("words:count", [stored, *["many words " * 40] * 30], name="attached-in-blob", hold=True)

    def reuse(self) -> None:
        """A task that has run, one that has taken its result, and a held one that will."""
        options = {"outputs": ["attempt"], "reuse": True}
        argv = ["sh", "-c", "echo computed in job $DEPALMA_JOB_ID | tee attempt"]
        first, second = (self.client.command(argv, name=name, **options).wait(60) for name in ("computes", "reuses"))
        assert second.logs() == f"computed in job {first.id}\n"
        self.client.command(argv, name="held-reuses", hold=True, **options)

    def task_for_each_file(self) -> None:
        """Maps over the files of a job, of a job that has yet to run, and of the user's machine."""
        split = ["sh", "-c", "mkdir shards; echo one >shards/a.txt; echo two >shards/b.txt"]
        for prefix, hold in (("", False), ("held-", True)):
            source = self.client.command(split, name=f"{prefix}splits", outputs=["shards"], hold=hold)
            each = self.client.command(["cat", "{}"], name=f"{prefix}each-file", each_file=f"job:{source.id}/shards/*")
            assert hold or each.wait(60).state == "succeeded"
        write(SCRATCH / "own", {"a.txt": "one\n", "b.txt": "two\n"})
        files = ("own/a.txt", "own/b.txt")
        self.cluster.ctl("map", "--name", "held-own-files", "--hold", "--input", "{}", "cat {}", ":::", *files)

    def pruning(self) -> None:
        """A sweep whose masters have pruned two trials, and a task that its user has pruned."""
        options = {"array": 3, "max_running": 1, "checkpoint": "ckpt", "prune": "loss"}
        sweep = self.client.command(["sh", "-c", TRIAL], name="pruned", **options).wait(120)
        assert [task.state for task in sweep.tasks()] == ["succeeded", "pruned", "pruned"]
        stopped = self.job("sleep", "600", name="pruned-by-hand")
        wait_until(lambda: self.cluster.get(f"/v1/jobs/{stopped}")["started_at"])
        self.client.prune_tasks(f"{stopped}.0")
        self.until(stopped, "succeeded")

    def checkpoint_origins(self) -> None:
        """Versions that a signal and an interval have made, and one with the files of two ranks."""
        stopped = self.client.command(["sh", "-c", IS_STOPPED], name="saved-by-signal", checkpoint="ckpt",
                                      outputs=["rows"])  # fmt: skip
        timed = self.client.command(["sh", "-c", IS_STOPPED], name="saved-by-interval", checkpoint="ckpt",
                                    outputs=["rows"], checkpoint_every_s=10)  # fmt: skip
        wait_until(lambda: stopped.logs() and timed.tasks()[0].checkpoint)
        for job, origin in ((stopped, "signal"), (timed, "interval")):
            job.cancel()
            wait_until(lambda job=job: job.wait(60).tasks()[0].checkpoint)
            assert job.tasks()[0].checkpoint.versions[0].origin == origin
        ranks = self.client.command(["sh", "-ec", SAVES_RANKS], name="saved-by-ranks", checkpoint="ckpt", hosts=2)
        assert ranks.wait(60).tasks()[0].checkpoint

    def kept_and_removed(self) -> None:
        """A kept job whose files have no names among its outputs, and a removed job that had variables."""
        kept = self.client.command(["sh", "-c", "echo unnamed >model"], name="kept-unnamed", keep=True, on_host="h1")
        assert kept.wait(60).state == "succeeded"
        removed = self.client.command(["true"], name="removed-variables", env={"PASSWORD": "of a removed job"})
        self.client.remove_jobs(removed.wait(60))

    def readers(self) -> None:
        """Jobs and a data set that are opened to bob, at the start or later, and a browser that has signed in."""
        self.client.command(["echo", "for bob"], name="opened-to-bob", readers=["bob"]).wait(60)
        later = self.client.command(["echo", "for all"], name="opened-to-all").wait(60)
        self.client.set_jobs(later.id, readers="all")
        self.client.set_data("images", readers=["bob"])
        self.post("/v1/sign-ins")

    def waiting(self) -> None:
        """Jobs that wait: held, for another, for a time, for a host; and one whose answer is asked for again."""
        held = self.job("echo", "released", name="held", hold=True, priority=7, env={"COLOUR": "blue"})
        self.job("true", name="after-held", after=[{"job": held}])
        self.job("true", name="next-century", start_at=4_102_444_800.0)
        self.job("true", name="for-a-host", on_host="h3", count=2, backoff_s=3.0, task_start_within_s=0.0)
        self.client.map("words:count", ["i j k"], name="queued-call", user="bob", on_host="h2")
        _, headers, _ = self.cluster.send("GET", "/v1/order")
        repeated = {"Idempotency-Key": "stored-key", "Depalma-Seen": headers["Depalma-Index"]}
        spec = {"kind": "command", "argv": ["true"], "user": "ada", "name": "once", "hold": True}
        _, _, answer = self.cluster.send("POST", "/v1/jobs", spec, repeated)
        self.secrets["repeated"] = {"headers": repeated, "body": spec, "answer": json.loads(answer)}

    def running(self) -> None:
        """Jobs on hosts: of one that is lost, and of one that goes on."""
        lost = self.job("sleep", "600", name="lost", on_host="h2", restartable=False, survive_s=0)
        moved = self.job(
            "sh", "-c", "test $DEPALMA_ATTEMPT = 2 || sleep 600", name="moved", prefer=["disk=hdd"], survive_s=0
        )
        self.until(lost, "running")
        self.until(moved, "running")
        assert self.cluster.get(f"/v1/tasks/{moved}.0")["host"] == "h2"
        self.cluster.end("h2", by=signal.SIGKILL)
        self.until(lost, "lost")
        self.until(moved, "succeeded")
        again = "echo attempt $DEPALMA_ATTEMPT; test $DEPALMA_ATTEMPT = 2 || sleep 600"
        jobs = {
            "goes-on": self.job("sh", "-c", again, name="goes-on"),
            "only-once": self.job("sleep", "600", name="only-once", restartable=False),
            "ends-meanwhile": self.job(
                "sh", "-c", f"while ! test -e {GO}; do sleep 0.1; done; echo went", name="ends-meanwhile"
            ),
            "suspended": self.job("sh", "-c", again, name="suspended"),
        }
        for job in jobs.values():
            wait_until(lambda job=job: self.cluster.get(f"/v1/jobs/{job}")["started_at"])
        self.post("/v1/jobs/suspend", jobs=[jobs["suspended"]], by="ada", reason="let others go first")
        self.until(jobs["suspended"], "suspended")


def leads(cluster: StoredCluster, name: str) -> None:
    """Lets this master lead."""
    if not any(each["id"] == name and each["role"] == "leader" for each in cluster.get("/v1/masters")["masters"]):
        cluster.call("POST", f"/v1/masters/{name}/transfer")


def agree(cluster: StoredCluster) -> bool:
    """Returns whether all masters answer and hold the same."""
    hashes = {master["state_hash"] for master in cluster.get("/v1/masters")["masters"]}
    return len(hashes) == 1 and "" not in hashes


def make(directory: Path) -> dict[str, Any]:
    """Runs the cluster; its directory then has the masters' `raft` in three conditions. Returns what is expected."""
    write_cluster_file(directory, history_jobs=0)
    Nvml(directory / DRIVER, CARD)
    subprocess.run(
        [sys.executable, "-m", "depalma.ctl", "cluster", "init", "-f", CLUSTER_FILE], cwd=directory, check=True
    )
    with StoredCluster(directory) as cluster:
        cluster.start(*MASTERS, "h1", "h2")
        maker = Maker(cluster)
        maker.early_jobs()
        maker.many_entries()
        maker.client.close()
    write_cluster_file(directory, **MAIL)
    with StoredCluster(directory) as cluster:
        cluster.start(*MASTERS, "h1", "h2")
        wait_until(lambda: [host["state"] for host in cluster.get("/v1/hosts")["hosts"]] == ["up", "up"])
        maker = Maker(cluster)
        maker.settings()
        maker.skipping_schedule()
        maker.code()
        leads(cluster, "m1")
        cluster.send("GET", "/v1/snapshot")  # the leader writes one; the others have none
        maker.hub_data()  # uv installs the hub's library, so this comes before uv is pointed to the private index
        maker.image()
        maker.compact_files()
        maker.storage_and_sharing()
        maker.troubles()
        maker.build_settings()
        maker.finished()
        maker.mended()
        maker.nested()
        maker.data_sets()
        maker.projects()
        maker.typed_commands()
        maker.options_and_attachments()
        maker.futures()
        maker.training()
        maker.reuse()
        maker.task_for_each_file()
        maker.pruning()
        maker.checkpoint_origins()
        maker.kept_and_removed()
        maker.mail()
        maker.revoked_host()
        output = read_output(cluster)
        maker.running()
        maker.waiting()
        maker.users()
        maker.readers()
        wait_until(lambda: cluster.get("/v1/schedules/skips")["skipped"] == 2, within_s=330.0)
        wait_until(lambda: cluster.get("/v1/schedules/ticked")["runs"] == 1, within_s=90.0)
        maker.until(cluster.get("/v1/schedules/ticked")["last_job"], *FINAL)
        expected = {"secrets": maker.secrets, "reads": read_all(cluster), "output": output}
        maker.client.close()
        cluster.end(*MASTERS, by=signal.SIGKILL)
        GO.touch()
        wait_until(lambda: any("went" in file.read_text(errors="replace") for file in (directory / "h1").rglob("*")
                               if file.is_file()))  # fmt: skip
        cluster.end("h1")
    shutil.copytree(directory / "m1" / "raft", SCRATCH / "raft" / "snapshot-and-journal")
    shutil.copytree(directory / "m2" / "raft", SCRATCH / "raft" / "journal")
    assert not list((SCRATCH / "raft" / "journal").glob("*.snap")), "the journal would not be replayed from its start"
    write_cluster_file(directory, **MAIL, lease_s=600.0)  # No agent runs now, and h1 must not become suspect.
    with StoredCluster(directory) as cluster:
        cluster.start("m1", "m2")
        cluster.get("/v1/order")
        leads(cluster, "m1")
        cluster.send("GET", "/v1/snapshot")
        shutil.rmtree(directory / "m3" / "raft")
        cluster.start("m3")  # it is given a snapshot, as the beginning of the log is not in memory any more
        wait_until(lambda: agree(cluster))
        assert cluster.get("/v1/hosts/h1")["state"] == "up", "the snapshot would differ from the recorded reads"
    write_cluster_file(directory, **MAIL)
    shutil.copytree(directory / "m3" / "raft", SCRATCH / "raft" / "snapshot")
    return expected


def a_line_each(expected: dict[str, dict[str, Any]]) -> str:
    """Returns it as JSON that shows in a comparison of two files which answers differ."""
    parts = (
        f"{json.dumps(part)}: {{\n" + ",\n".join(f"{json.dumps(key)}: {json.dumps(each[key])}" for key in each) + "\n}"
        for part, each in expected.items()
    )
    return "{\n" + ",\n".join(parts) + "\n}\n"


def main(name: str) -> None:
    """Makes the directory of this name."""
    os.environ |= {"USER": "ada", "LOGNAME": "ada", "TZ": "UTC", "XDG_CACHE_HOME": str(SCRATCH / "cache")}
    shutil.rmtree(SCRATCH, ignore_errors=True)
    (SCRATCH / "cluster").mkdir(parents=True)
    # Jobs note the directory of their submission, and calls the file of their program.
    with alone(), contextlib.chdir(SCRATCH), patch("__main__.__file__", str(SCRATCH / "make_stored.py")):
        expected = make(SCRATCH / "cluster")
    target = Path(__file__).with_name("stored") / name
    target.mkdir(parents=True, exist_ok=True)
    (target / "expected.json").write_text(a_line_each(expected))
    private = [str(Path.home()), str(Path(__file__).parents[2]), sys.prefix]
    assert not [each for each in private if each in a_line_each(expected)]
    pack(SCRATCH / "cluster", SCRATCH / "raft", target, private)
    shutil.rmtree(SCRATCH)


if __name__ == "__main__":
    main(sys.argv[1])
