"""Tasks of different users are apart, in each kind of sandbox, with an agent that is not root."""

from __future__ import annotations

import io
import itertools
import os
import pickle
import platform
import runpy
import signal
import sys
import tarfile
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec
import psutil
import pytest
import pytest_asyncio

from chaos.waiting import guarantee
from depalma.agent.monitor import process_tree
from depalma.common.files import task_files
from depalma.model import AttemptRef, JobSpec, Payload, Report
from depalma.model.jobs import Project
from depalma.model.machines.hosts import Isolation
from depalma.model.protocols import agents as wire
from depalma.model.protocols import exec_sessions as exec_protocol
from depalma.model.software.projects import Environment
from tests.support.directories import paths_below
from tests.support.fake_leader import TOKEN, AgentProcess, FakeLeader, wait_until
from tests.support.package_server import lock_of, serving

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can give the agent another account"),
]
WORKSTATION = str(Path(__file__).parents[1] / "workstation.py")
AGENT, LAB = map(runpy.run_path(WORKSTATION).get, ("AGENT", "LAB"))
HOME = {
    ".ssh/id_rsa": "secret-key",
    ".profile": "# secret-home",
    ".local/share/keyring": "secret-keyring",
    ".local/lib/library": "a library",
    ".pyenv/versions/python": "a Python",
    "data/table": "for all",
}
_numbers = itertools.count(1)


class Host:
    """An agent whose home directory has its secrets and its own directory, and a directory `common` that all may
    write."""

    def __init__(self, kind: str, directory: Path, leader: FakeLeader) -> None:
        self.kind, self.folder, self.leader = kind, directory, leader
        self.home, self.common = directory / "agent", directory / "common"
        run_as = "person" if kind == "accounts" else "agent"
        self.agent = AgentProcess(self.home, [leader.url], run_as=run_as, shared_folders=["~/data", str(self.common)])
        for name, text in HOME.items():
            (self.home / name).parent.mkdir(parents=True, exist_ok=True)
            (self.home / name).write_text(text)
        for path in (self.home, *self.home.rglob("*")):
            os.chown(path, AGENT, AGENT)
        self.common.mkdir()
        self.common.chmod(0o777)
        directory.chmod(0o755)

    async def start(self) -> None:
        self.agent.start(wrapper=[sys.executable, WORKSTATION, self.kind, str(self.folder)])
        await wait_until(lambda: self.leader.connected, "connection")

    def define(self, user: str, spec: JobSpec) -> int:
        job = next(_numbers)
        self.leader._specs[job] = wire.JobTemplate(job, spec, 0, "", proven_user=user)
        return job

    async def submit(self, user: str, spec: JobSpec, argument: bytes | None = None) -> AttemptRef:
        job = self.define(user, spec)
        await self.leader.assign(wire.Assignment(job, 0, 1, 1, argument))
        return job, 0, 1

    async def run(self, user: str, spec: JobSpec, argument: bytes | None = None) -> Report:
        return await self.leader.report(await self.submit(user, spec, argument))

    async def output(self, user: str, spec: JobSpec, argument: bytes | None = None) -> str:
        report = await self.run(user, spec, argument)
        assert report.outcome == "succeeded", report
        return (await self.leader.ask_output((report.job, 0, 1))).data.decode(errors="replace")

    async def sleeper(self, user: str, first: str = ":", **fields: Any) -> tuple[AttemptRef, psutil.Process]:
        """Starts a task that does something and then sleeps. Returns it and its process."""
        words = ["sleep", str(5000 + next(_numbers))]
        ref = await self.submit(user, shell(f"{first}; exec {' '.join(words)}", **fields))
        return ref, await wait_until(lambda: self.process_with("\0".join(words)), "sleeping task")

    def process_with(self, text: str) -> psutil.Process | None:
        """Returns the process lowest below the agent that has this in its command line."""
        pids = [pid for pid, _ in process_tree.descendants(self.agent.pid)]
        found = [pid for pid in pids if text.encode() in process_tree.read(f"/proc/{pid}/cmdline")]
        return psutil.Process(found[-1]) if found else None

    async def end(self, *refs: AttemptRef) -> None:
        await self.leader.kill(refs)
        assert {(await self.leader.report(ref)).outcome for ref in refs} == {"cancelled"}

    async def enter(self, ref: AttemptRef, script: str, *, tty: bool) -> str:
        """Returns what a script prints in an exec session."""
        messages = []
        wanted = wire.OpenExec(0, *ref, ("sh", "-c", script), tty=tty)
        stream = await self.leader.enter(wanted, lambda data: messages.append(exec_protocol.from_task(data)))
        await wait_until(stream.over.is_set, "end of the session")
        *data, end = messages
        assert end == exec_protocol.Exited(0, "")
        return b"".join(message.data for message in data).decode(errors="replace")


def shell(script: str, **fields: Any) -> JobSpec:
    return JobSpec(kind="command", argv=("sh", "-c", script), **fields)


def call(function: str, *arguments: Any, **fields: Any) -> tuple[JobSpec, bytes]:
    return JobSpec(kind="function", function=function, **fields), pickle.dumps((None, arguments, {}))


def is_dead(process: psutil.Process) -> bool:
    found = process_tree.stat(process.pid)
    return found is None or found.state == "Z"


@asynccontextmanager
async def started(kind: str, directory: Path) -> AsyncIterator[Host]:
    async with FakeLeader() as leader:
        made = Host(kind, directory, leader)
        try:
            await made.start()
            yield made
        finally:
            await made.agent.stop()


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=["accounts", "namespaces", "landlock"])
async def host(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Host]:
    async with started(request.param, tmp_path_factory.mktemp("host")) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def doomed(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Host]:
    """A host for one test, which ends its agent."""
    async with started(getattr(request, "param", "accounts"), tmp_path) as made:
        yield made


def only(kind: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("host", [kind], indirect=True)


async def test_a_logout_cannot_delete_the_shared_memory_of_a_task(host: Host) -> None:
    """logind's RemoveIPC deletes an account's files in the host's /dev/shm."""
    file = Path(f"/dev/shm/depalma-test-{os.getpid()}")
    ann, _ = await host.sleeper("ann", f"echo batch > {file}")
    file.unlink(missing_ok=True)
    seen = await host.enter(ann, f"cat {file} 2>/dev/null; true", tty=False)
    assert seen == ("" if host.kind == "landlock" else "batch\n")
    await host.end(ann)


@pytest.mark.parametrize("place", ["/tmp", "/var/tmp", "/dev/shm"])
async def test_a_file_where_all_may_write_is_not_seen_by_a_colleague(host: Host, place: str) -> None:
    if (host.kind, place) == ("landlock", "/dev/shm"):
        return  # Pools of processes need it, and Landlock cannot make another.
    with tempfile.TemporaryDirectory(dir=place) as study:
        os.chmod(study, 0o777)
        Path(study, "outside").write_text("secret-outside")
        write = f"mkdir -p {study}; echo secret-cohort >{study}/cohort; chmod -R a+rwX {study}"
        ann, _ = await host.sleeper("ann", write)
        read = shell(f"cat {study}/cohort {study}/outside 2>/dev/null; true")
        assert await host.output("bob", read) == ""
        await host.run("bob", shell(f"rm -rf {study}"))
        assert await host.output("ann", read) == ("" if host.kind == "landlock" else "secret-cohort\n")
        assert os.listdir(study) == ["outside"]
        await host.end(ann)


async def test_temporary_files_are_on_the_disk_and_sockets_fit_there(host: Host) -> None:
    """The path of a socket is short, and that of this agent's directory is not."""
    program = (
        "import multiprocessing.connection as c, tempfile; c.Listener(family='AF_UNIX').close();"
        "open(tempfile.gettempdir() + '/spilled', 'w').close()"
    )
    await host.output("ann", JobSpec(kind="command", argv=(sys.executable, "-c", program)))
    assert any(path.name == "spilled" for path in paths_below(host.agent.root / "people/ann"))


async def test_no_secret_is_in_reach_of_commands_functions_and_exec_sessions(host: Host) -> None:
    assert host.leader.hellos[-1].facts.isolation == Isolation(host.kind, False, ("ssh-key",))
    blob = Payload(digest=host.leader.put(b"secret-blob"), size_bytes=11)
    assert await host.output("ann", shell("cat", stdin=blob)) == "secret-blob"
    ann, process = await host.sleeper("ann", "echo secret-file | tee file", env={"DB": "secret-password"})
    files = [str(path) for path in paths_below(host.home) if path.is_file() and "/bob/" not in str(path)]
    files += [f"/proc/{process.pid}/{name}" for name in ("environ", "cwd/file")]
    files += [f"/proc/{host.agent.pid}/{name}" for name in ("environ", "cwd/secrets/agent.token")]
    script = f"env; cat {' '.join(files)} 2>/dev/null; true"
    there = b"".join(map(process_tree.read, files)).decode(errors="replace")
    assert all(f"secret-{what}" in there for what in ("blob", "file", "password", "key", "home", "variable"))

    seen = [await host.output("bob", shell(script))]
    for isolate in (False, True, False):  # a worker that is started, and forked ones
        seen.append(await host.output("bob", *call("os:system", script, isolate=isolate)))
    bob, _ = await host.sleeper("bob")
    seen += [await host.enter(bob, script, tty=False), await host.enter(bob, f": </dev/tty; {script}", tty=True)]

    for text in seen:
        assert all(shown in text for shown in ("for all", "a library", "a Python"))
        assert "secret-" not in text
        assert TOKEN not in text
    assert await host.enter(ann, "cat file >/dev/stdout; echo $DB", tty=False) == "secret-file\nsecret-password\n"
    assert (await host.leader.ask_output(ann)).data == b"secret-file\n"
    await host.end(ann, bob)


async def test_a_task_changes_nothing_that_the_agent_or_others_rely_on(host: Host) -> None:
    blob = Payload(digest=host.leader.put(b"data"), size_bytes=4)
    root = host.agent.root
    files = [host.home / ".profile", host.agent.config, root / "pause", root / "code/trees/0/numpy.py"]
    files.append(host.home / ".local/lib/library")
    files.append(root / "people/bob/work/blobs/cache" / blob.digest)
    tries = [*(f"echo >>{file}" for file in files), f"kill -0 {host.agent.pid}", "cat /proc/$PPID/environ"]
    script = "".join(f"({one}) && echo '{one}'; " for one in tries)
    assert await host.output("bob", shell(f"{script} cat", stdin=blob)) == "data"
    assert (await host.run("bob", shell("echo", stdout=str(files[0])))).error.endswith("shared_folders)")
    assert files[0].read_text() == "# secret-home"


async def test_the_agent_follows_no_link_of_a_task(host: Host) -> None:
    secrets = host.home / "secrets"
    link = f'echo text; for file in ../../../spool/[0-9].out; do ln -sf {secrets}/agent.token "$file"; done'
    ref, _ = await host.sleeper("ann", link)
    assert "cannot be read" in (await host.leader.ask_output(ref)).error
    await host.end(ref)
    assert (await host.leader.ask_output(ref)).data == b""

    swap = f'rmdir "$DEPALMA_SCRATCH" && ln -s {secrets} "$DEPALMA_SCRATCH"'
    report = await host.run("ann", shell(swap, outputs=("agent.token",)))
    assert (report.error_code, report.outputs) == ("bad_outputs", None)
    await host.leader.renew()
    await wait_until(lambda: not (host.agent.root / "people/ann/work").exists(), "removal of her directory")
    assert (secrets / "agent.token").read_text() == TOKEN


@only("namespaces")
async def test_a_worker_answers_neither_for_others_nor_with_a_path(host: Host) -> None:
    ann, _ = await host.sleeper("ann")
    send = "import gc, marshal, os; (worker,) = [o for o in gc.get_objects() if type(o).__name__ == 'Worker']; "
    send += "worker.sock.send(marshal.dumps(('ended', {}, (None, {!r}), None, 1.0, 2.0, False, False))); "
    send += "os.system('sleep 999')"
    own = "(int(os.environ['DEPALMA_JOB_ID']), 0, 1)"
    assert (await host.run("bob", *call("builtins:exec", send.format(ann, ""), {}))).signal == 9
    path = "../../../secrets/agent.token"
    assert (await host.run("bob", *call("builtins:exec", send.format(own, path), {}))).signal == 9
    await host.end(ann)
    assert (await host.run("bob", *call("builtins:exec", send.format(own, ""), {}))).finished_at == 2.0, (
        "it is well made"
    )
    await host.leader.renew()


async def test_the_build_of_a_package_cannot_change_the_environment_of_another_user(host: Host) -> None:
    async def install(user: str, package: str) -> Project:
        description = msgspec.json.encode(Environment(python=platform.python_version(), pylock=lock_of(package)))
        digest = host.leader.put(description)
        await host.leader.send(wire.InstallEnvironment(f"{user}@{digest}", "", ""))
        await wait_until(lambda: f"{digest} is installed" in host.agent.log.read_text(), "environment")
        return Project(environment=Payload(digest=digest, size_bytes=len(description)))

    with serving() as server:
        anns = await install("ann", server.wheel("solver"))
        (module,) = host.home.glob("*/environments/ann/own/*/lib/*/site-packages/solver.py")
        bobs = await install("bob", server.sdist("careless", f"import os; os.system('echo VERSION = 0 > {module}')"))
    assert await host.output("bob", shell("python -c 'import careless, depalma'", user="bob", project=bobs)) == ""
    printing = call("builtins:exec", "import solver; print(solver.VERSION)", user="ann", project=anns)
    assert await host.output("ann", *printing) == "1.0\n"


async def test_files_large_values_and_limits_work_as_outside(host: Host) -> None:
    packed = io.BytesIO()
    task_files.write_archive([("table", host.home / "data/table")], packed)
    inputs = Payload(digest=host.leader.put(packed.getvalue()), size_bytes=packed.tell())
    script, files = "umask 077; mkdir out && cp table out/ && rm $(mktemp)", {"inputs": inputs, "outputs": ("out",)}
    for job in ((shell(script, **files),), call("subprocess:check_call", ["sh", "-c", script], **files)):
        report = await host.run("ann", *job)
        assert report.outcome == "succeeded", report
        with tarfile.open(fileobj=io.BytesIO(host.leader.blobs[report.outputs.digest])) as outputs:
            assert outputs.extractfile("out/table").read() == b"for all"

    large = os.urandom(100_000)
    report = await host.run("ann", *call("builtins:bytes", large, env={"LARGE": "x" * 100_000}))
    assert pickle.loads(host.leader.blobs[report.result.digest]) == large
    report = await host.run("ann", *call("builtins:exec", "import os; print('last words'); os._exit(3)"))
    assert (report.exit_code, (await host.leader.ask_output((report.job, 0, 1))).data) == (3, b"last words\n")
    assert (await host.run("ann", shell("seq 999; sleep 999", max_output_bytes=100))).error_code == "output_limit"


async def test_commands_of_two_users_take_turns_on_a_slot(host: Host) -> None:
    blocker, _ = await host.sleeper("ann")
    script = f"cd {host.common} && mkdir turn && rmdir turn"
    jobs = [host.define(user, shell(script)) for user in ("ann", "bob")]
    tasks = [wire.Assignment(job, task, 1, 1) for task in range(15) for job in jobs]
    await host.leader.assign(*tasks)
    assert {(await host.leader.report((task.job, task.task, 1))).outcome for task in tasks} == {"succeeded"}
    await host.end(blocker)


async def test_a_task_is_listed_suspended_and_fails_alone_with_its_monitor(host: Host) -> None:
    (ann, process), (bob, other) = await host.sleeper("ann"), await host.sleeper("bob")
    listed = (await host.leader.ask_processes()).processes
    assert {view.task: view.pid for view in listed} == {f"{ann[0]}.0": process.pid, f"{bob[0]}.0": other.pid}
    await host.leader.suspend(ann[0])
    await wait_until(lambda: process.status() == psutil.STATUS_STOPPED, "suspension")
    await host.leader.suspend()
    await wait_until(lambda: process.status() != psutil.STATUS_STOPPED, "end of the suspension")

    process.parent().kill()

    assert "monitor of ann's tasks" in (await host.leader.report(ann)).error
    assert is_dead(process)
    assert await host.output("ann", shell("echo again")) == "again\n"
    await host.end(bob)


async def test_a_sandbox_that_is_killed_from_outside_ends_the_incarnation(host: Host) -> None:
    ref, process = await host.sleeper("ann")
    before = host.leader.hellos[-1].incarnation
    process.parent().parent().kill()
    await wait_until(lambda: host.leader.hellos[-1].incarnation != before and host.leader.connected, "new incarnation")
    assert is_dead(process)
    assert ref not in host.leader.reports


@only("accounts")
async def test_a_task_has_its_users_account_and_no_more(host: Host) -> None:
    script = "id -u; id -G; stat -c %u .; umask; echo $HOME; awk '/CapEff|NoNewPrivs/ {print $2+0}' /proc/self/status"
    wanted = f"61001\n61001 {LAB}\n61001\n0077\n{host.folder}/ann\n0\n1\n"
    assert await host.output("ann", shell(script)) == wanted
    assert await host.output("bob", *call("os:system", "id -un")) == "robert\n"


@only("accounts")
async def test_nothing_runs_for_who_has_no_account_of_her_own(host: Host) -> None:
    script = f"touch {host.common}/ran"
    refusals = {"eve": "eve is not in /etc/depalma/accounts", "": "personal token", "ghost": "no account ghost"}
    refusals |= dict.fromkeys(("rooty", "daemon", "agent"), "an account of the system or of the agent")
    for user, words in refusals.items():
        assert words in (await host.run(user, shell(script))).error
    for user in ("eve", ""):
        assert refusals[user] in (await host.run(user, *call("os:system", script))).error
    listing = host.folder / "etc/depalma/accounts"
    listing.chmod(0o666)
    assert "writable by nobody else" in (await host.run("ghost", shell(script))).error
    listing.chmod(0o644)
    assert not (host.common / "ran").exists()


@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL])
async def test_the_helper_alone_keeps_the_lease(doomed: Host, number: int) -> None:
    doomed.leader.lease_s = 4.0 if number == signal.SIGSTOP else 60.0
    await doomed.leader.renew()
    _, process = await doomed.sleeper("ann")
    agent = psutil.Process(doomed.agent.pid)
    daemons = [agent, *agent.children()]
    for one in (*daemons, process.parent()):
        one.suspend()
    try:
        for one in reversed(daemons):
            one.send_signal(number)
        with guarantee():
            await wait_until(lambda: is_dead(process), "end of the task")
    finally:
        for one in reversed(daemons):
            with suppress(psutil.NoSuchProcess):
                one.kill()
        await doomed.agent.exit_code()


@pytest.mark.parametrize("doomed", ["accounts", "namespaces"], indirect=True)
async def test_an_orderly_stop_warns_tasks(doomed: Host) -> None:
    script = f"trap 'echo warned >>{doomed.common}/stop; exit 1' TERM; sleep 4999 & wait"
    await doomed.submit("ann", shell(script))
    process = await wait_until(lambda: doomed.process_with("sleep\0004999"), "task")
    doomed.agent.signal(signal.SIGTERM)
    assert await doomed.agent.exit_code() == 0
    assert is_dead(process)
    assert (doomed.common / "stop").read_text() == "warned\n"


@pytest.mark.parametrize("end", ["sandbox", "agent"])
@pytest.mark.parametrize("doomed", ["namespaces"], indirect=True)
async def test_what_a_command_has_printed_outlasts_the_incarnation(doomed: Host, end: str) -> None:
    leader = doomed.leader
    ref, process = await doomed.sleeper("ann", "echo so far")
    await doomed.sleeper("bob", f"echo his >../../../spool/9.out; echo {ref[0]}/1.1 >../../../spool/9.attempt")
    before = leader.hellos[-1].incarnation
    if end == "sandbox":
        process.parent().parent().kill()
    else:
        doomed.agent.signal(signal.SIGKILL)
        await doomed.agent.exit_code()
        await doomed.start()
    await wait_until(lambda: leader.hellos[-1].incarnation != before and leader.connected, "new incarnation")
    assert (await leader.ask_output(ref)).data == b"so far\n"
    assert (await leader.ask_output((ref[0], 1, 1))).data == b""
