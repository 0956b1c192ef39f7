"""What a real agent does when users enter running tasks: streams, terminals, surroundings, and the end of it all."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import cloudpickle
import psutil
import pytest

from depalma.model import JobSpec, Payload
from depalma.model.protocols import exec_sessions as talk
from depalma.model.protocols.agents import Assignment, OpenExec
from depalma.model.protocols.exec_sessions import (
    MAX_DATA_BYTES,
    TERMINAL_WINDOW_BYTES,
    WINDOW_BYTES,
    Credit,
    Data,
    End,
    Exited,
    Signal,
    Size,
)
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until

pytestmark = pytest.mark.asyncio(loop_scope="module")


class User:
    """Who visits a task, with no more of a program around him than the frames."""

    def __init__(self, leader: FakeLeader, *, reads: bool = True) -> None:
        self.leader = leader
        self.reads = reads
        self.credit = 0
        self.output = {1: b"", 2: b""}
        self.last: Exited | None = None

    async def enter(self, *argv: str, job: int = 1, task: int = 0, tty: bool = False) -> User:
        self.stream = await self.leader.enter(OpenExec(0, job, task, 1, argv, tty, 30, 90, "vt100"), self._take)
        return self

    def say(self, *messages: talk.FromUser) -> None:
        for message in messages:
            self.stream.send(talk.encode(message))

    def _take(self, data: memoryview) -> None:
        """Takes a message of the task, and says so, if he reads."""
        assert self.last is None
        match message := talk.from_task(data):
            case Data(stream=stream, data=output):
                self.output[stream] += output
                if self.reads:
                    self.say(Credit(len(output)))
            case Credit(size_bytes=size_bytes):
                self.credit += size_bytes
            case Exited():
                self.last = message

    async def over(self) -> tuple[int | None, str]:
        await wait_until(self.stream.over.is_set, f"end; {self.output[1][:300]!r}")
        assert self.last is not None, self.stream.reason
        return self.last.exit_code, self.last.error


@pytest.fixture(scope="module")
def agent_settings() -> dict[str, Any]:
    return {"slots": 1}


@pytest.fixture
def leader(renewed: FakeLeader) -> FakeLeader:
    return renewed


async def run(leader: FakeLeader, *argv: str, job: int = 1, until: Path | None = None, **spec: Any) -> None:
    """Has a task run, until it has made its file."""
    leader.job(job, JobSpec(kind="command", argv=argv, **spec))
    await leader.assign(Assignment(job, 0, 1, 1))
    await wait_until(until.exists if until else lambda: (job, 0, 1) in leader.started, "start of the task")


async def test_surroundings_are_those_of_the_task_and_streams_are_apart(leader: FakeLeader, tmp_path: Path) -> None:
    script = f"(pwd; env | sort) >{tmp_path}/surroundings; touch {tmp_path}/ready; exec sleep 3020"
    await run(leader, "sh", "-c", script, until=tmp_path / "ready", env={"COLOUR": "a b"}, gpus=1)
    told = (tmp_path / "surroundings").read_text()

    user = await User(leader).enter("sh", "-c", "pwd; env | sort; printf 'e\\0\\377' >&2; exit 3")

    assert await user.over() == (3, "")
    own = [line for line in user.output[1].decode().splitlines() if not line.startswith("DEPALMA_PROCESS=")]
    its = [line for line in told.splitlines() if not line.startswith("DEPALMA_PROCESS=")]
    its.remove("DEPALMA_REPORT_FD=3")  # That descriptor is open only in the task's own processes.
    assert own == its
    assert "COLOUR=a b" in own
    assert user.output[2] == b"e\0\xff"


async def test_five_megabytes_go_through_both_ways(leader: FakeLeader) -> None:
    await run(leader, "sleep", "3020")
    user = await User(leader).enter("cat")
    data = os.urandom(5 * 1024 * 1024)
    for start in range(0, len(data), MAX_DATA_BYTES):
        piece = data[start : start + MAX_DATA_BYTES]
        end = start + len(piece)
        await wait_until(lambda end=end: end - user.credit <= WINDOW_BYTES, "room")  # type: ignore[misc]
        user.say(Data(0, piece))
    user.say(End())

    assert await user.over() == (0, "")
    assert user.output[1] == data


async def test_who_does_not_read_holds_up_his_program_and_nothing_else(
    leader: FakeLeader, pair: tuple[FakeLeader, AgentProcess]
) -> None:
    await run(leader, "sleep", "3020")
    user = await User(leader, reads=False).enter("sh", "-c", "head -c 5000000 /dev/zero; echo done >&2")
    await wait_until(lambda: len(user.output[1]) == WINDOW_BYTES, "a full window")
    beats = len(leader.beats)
    await wait_until(lambda: len(leader.beats) >= beats + 3, "heartbeats")
    assert len(user.output[1]) == WINDOW_BYTES

    user.reads = True
    user.say(Credit(WINDOW_BYTES))
    assert await user.over() == (0, "")
    assert (len(user.output[1]), user.output[2]) == (5_000_000, b"done\n")


async def test_a_terminal(leader: FakeLeader, pair: tuple[FakeLeader, AgentProcess], tmp_path: Path) -> None:
    """In a home without settings: what those have a shell do at each prompt may take long, and Ctrl-C would end it."""
    await run(leader, "sleep", "3020", env={"SHELL": "/bin/bash", "PS1": "$ ", "HOME": str(tmp_path)})
    user = await User(leader).enter(tty=True)
    user.say(Data(0, b"stty size; echo $TERM; tty | cut -c-9\n"))
    await wait_until(lambda: b"30 90\r\nvt100\r\n/dev/pts/\r\n" in user.output[1], "answer")
    user.say(Size(40, 100), Data(0, b"stty size; sleep 3021\n"))
    await wait_until(lambda: b"40 100\r\n" in user.output[1], "other size")
    await wait_until(lambda: "sleep 3021" in pair[1].below(), "what Ctrl-C is to end")
    user.say(Data(0, b"\x03"), Data(0, b"echo a$?z\n"))
    await wait_until(lambda: b"a130z\r\n" in user.output[1], "what Ctrl-C did")
    user.say(Data(0, b"exit 3\n"))
    assert await user.over() == (3, "")
    assert user.output[2] == b""


async def test_what_is_said_to_a_terminal_whose_program_has_ended_is_harmless(
    leader: FakeLeader, pair: tuple[FakeLeader, AgentProcess]
) -> None:
    await run(leader, "sleep", "3020")
    count = str(TERMINAL_WINDOW_BYTES + 1000)
    user = await User(leader, reads=False).enter("head", "-c", count, "/dev/zero", tty=True)
    await wait_until(lambda: len(user.output[1]) == TERMINAL_WINDOW_BYTES, "a full window")
    await wait_until(nothing_of(pair[1], count), "end of the program")
    user.say(Size(40, 100), Data(0, b"x"), Signal("INT"), End(), Credit(TERMINAL_WINDOW_BYTES))
    assert await user.over() == (0, "")
    assert user.output[1].removesuffix(b"x") == bytes(int(count))  # the kernel's echo may come in time


async def test_a_shell_without_a_terminal_reads_its_input(leader: FakeLeader) -> None:
    await run(leader, "sleep", "3020", env={"SHELL": "/bin/bash"})
    user = await User(leader).enter()
    user.say(Data(0, b"echo $0\nexit 4\n"), End())
    assert await user.over() == (4, "")
    assert user.output[1] == b"/bin/sh\n"


async def test_signals(leader: FakeLeader) -> None:
    await run(leader, "sleep", "3020")
    user = await User(leader).enter("sh", "-c", "echo ready; exec sleep 3021")
    await wait_until(lambda: user.output[1], "start")
    user.say(Signal("INT"))
    assert await user.over() == (130, "")
    assert (1, 0, 1) not in leader.reports


def nothing_of(agent: AgentProcess, number: str) -> Callable[[], bool]:
    return lambda: not any(number in line for line in agent.below())


def descriptors(agent: AgentProcess) -> int:
    """Counts them without the table of mounts, which the agent opens when it first needs it, and keeps."""
    process = psutil.Process(agent.pid)
    tables = sum(file.path.endswith("/mountinfo") for file in process.open_files())
    return process.num_fds() - tables


async def test_who_goes_away_leaves_nothing_behind(
    leader: FakeLeader, pair: tuple[FakeLeader, AgentProcess], tmp_path: Path
) -> None:
    agent = pair[1]
    await run(leader, "sleep", "3020")
    handles = descriptors(agent)
    hides = "trap '' HUP TERM INT; setsid sleep 3022 & (setsid sleep 3022 &); echo ready; while :; do sleep 0.05; done"
    for tty in (False, True):
        user = await User(leader).enter("sh", "-c", hides, tty=tty)
        await wait_until(lambda user=user: user.output[1], "start")  # type: ignore[misc]
        user.stream.finish()
        await wait_until(nothing_of(agent, "3022"), "end")
        await wait_until(nothing_of(agent, "sleep 0.05"), "end")
    assert (1, 0, 1) not in leader.reports
    await wait_until(lambda: descriptors(agent) <= handles, "descriptors that are closed")


async def test_it_ends_with_the_attempt_and_says_so(leader: FakeLeader, pair: tuple[FakeLeader, AgentProcess]) -> None:
    await run(leader, "sleep", "3020", grace_s=5.0)
    user = await User(leader).enter("sh", "-c", "trap '' HUP TERM; echo ready; setsid sleep 3023 & sleep 3023")
    await wait_until(lambda: user.output[1], "start")

    await leader.kill([(1, 0, 1)])

    assert (await leader.report((1, 0, 1))).outcome == "cancelled"
    assert not [line for line in pair[1].below() if "3023" in line]
    assert await user.over() == (None, "attempt 1 of task 1.0 has ended, and what was run in it with it")


def visited(directory: str) -> list[str]:
    import os
    import time
    from pathlib import Path

    Path(directory, f"ready.{os.environ['DEPALMA_TASK_INDEX']}").touch()
    while not Path(directory, f"end.{os.environ['DEPALMA_TASK_INDEX']}").exists():
        time.sleep(0.01)
    return [os.getcwd(), *os.listdir("."), os.environ["COLOUR"], os.environ["DEPALMA_FENCE"]]


@pytest.mark.parametrize("limits", [{}, {"max_files": 99}], ids=["warm", "apart"])
async def test_of_a_function(leader_of_new_agent: FakeLeader, tmp_path: Path, limits: dict[str, Any]) -> None:
    """And the next task of the same worker begins without the visitor, in an empty directory."""
    leader = leader_of_new_agent
    cloudpickle.register_pickle_by_value(__import__(__name__, fromlist=["x"]))
    pickled = Payload(inline=cloudpickle.dumps(visited))
    leader.job(1, JobSpec(kind="function", function_pickle=pickled, env={"COLOUR": "red"}, **limits))
    argument = cloudpickle.dumps((None, (str(tmp_path),), {}))
    await leader.assign(*(Assignment(1, task, 1, 8 + task, argument) for task in range(2)))
    await wait_until((tmp_path / "ready.0").exists, "start")
    write = "echo x >>$DEPALMA_SCRATCH/x; echo x >>y"
    says = "pwd; echo $COLOUR $DEPALMA_FENCE; ulimit -n"
    user = await User(leader).enter("sh", "-c", f"trap '' HUP TERM; {write}; {says}; while :; do {write}; done")
    await wait_until(lambda: user.output[1].count(b"\n") == 3, "its words")

    (tmp_path / "end.0").touch()
    assert await user.over() == (None, "attempt 1 of task 1.0 has ended, and what was run in it with it")
    await wait_until((tmp_path / "ready.1").exists, "start of the next task")
    (tmp_path / "end.1").touch()

    reports = [await leader.report((1, task, 1)) for task in range(2)]
    assert all(report.result for report in reports), reports
    results = [cloudpickle.loads(report.result.inline) for report in reports]  # type: ignore[union-attr]
    directory, colour, files = user.output[1].decode().splitlines()
    assert results[0][0] == directory
    assert set(results[0][1:]) == {"x", "y", "red", "8"}
    assert colour == "red 8"
    assert (files == "99") == bool(limits)
    assert results[1] == [directory, "red", "9"]


async def test_a_file_written_after_the_end_of_a_function_does_not_reach_the_next(leader_of_new_agent, tmp_path):
    """A session may write, be killed and be forgotten before a slow worker looks for its marker."""
    leader = leader_of_new_agent
    cloudpickle.register_pickle_by_value(__import__(__name__, fromlist=["x"]))
    pickled = Payload(inline=cloudpickle.dumps(visited))
    leader.job(1, JobSpec(kind="function", function_pickle=pickled, env={"COLOUR": "red"}))
    argument = cloudpickle.dumps((None, (str(tmp_path),), {}))

    async def result_of(task):
        (tmp_path / f"end.{task}").touch()
        await leader.assign(Assignment(1, task, 1, 8 + task, argument))
        return cloudpickle.loads((await leader.report((1, task, 1))).result.inline)

    directory, *_ = await result_of(0)
    Path(directory, "late").touch()
    assert await result_of(1) == [directory, "red", "9"]


async def test_refusals(leader: FakeLeader) -> None:
    await run(leader, "sleep", "3020")
    assert await (await User(leader).enter("true", task=7)).over() == (
        None, "task 1.7 does not run any more, or not yet",
    )  # fmt: skip
    assert await (await User(leader).enter("nosuch")).over() == (127, "nosuch: command not found")
    await leader.suspend(1)
    assert (await (await User(leader).enter("true")).over())[1] == "task 1.0 stands still: its job is suspended"


@pytest.mark.parametrize(
    "hostile",
    [
        b"\xc1",
        talk.encode(Signal("KILL")),
        talk.encode(Credit(9)),
        talk.encode(Exited(0)),
        talk.encode(Data(0, b"x" * (MAX_DATA_BYTES + 2000))),
        *[[talk.encode(Data(0, b"x" * MAX_DATA_BYTES))] * 12],
        *[[talk.encode(Signal("USR2"))] * 200],
    ],
    ids=["no message", "kill", "credit", "over", "too long", "too much", "too many signals"],
)
async def test_who_breaks_the_rules_is_out_and_nobody_else(
    leader: FakeLeader, pair: tuple[FakeLeader, AgentProcess], hostile: bytes | list[bytes]
) -> None:
    await run(leader, "sleep", "3020")
    good, bad = await User(leader).enter("cat"), await User(leader).enter("sh", "-c", "trap '' USR2; sleep 3026; true")
    await wait_until(lambda: "sleep 3026" in pair[1].below(), "what ignores signals")
    for message in hostile if isinstance(hostile, list) else [hostile]:
        bad.stream.send(message)
    code, said = await bad.over()
    assert code is None
    assert said.startswith("what came from the user was refused: ")
    good.say(Data(0, b"still here"), End())
    assert await good.over() == (0, "")
    assert good.output[1] == b"still here"
    assert (1, 0, 1) not in leader.reports
