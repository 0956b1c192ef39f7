"""Queries to agents on behalf of users: processes, output, recent load. Nothing here is replicated."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress

from depalma.common.back_off import pauses
from depalma.consensus import NotLeader
from depalma.errors import Rejected
from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.kept_workers import idle_workers_of
from depalma.master.state.jobs import Job
from depalma.model import AttemptRef, LoadHistory, ProcessView
from depalma.model.attempts.kept_workers import END_SPARE_S, worker_owner
from depalma.model.data.checkpoints import Checkpoint
from depalma.model.data.job_paths import SubmitDirectory
from depalma.model.data.submit_directory import ANSWER_S
from depalma.model.output.lines import Search
from depalma.model.output.progress import AttemptCurves
from depalma.model.protocols.agents import (
    Answer,
    AskCurves,
    AskDirectory,
    AskInstalled,
    AskLoadHistory,
    AskOutput,
    AskProcesses,
    AskRankFiles,
    AskStamps,
    CurvesAnswer,
    DirectoryAnswer,
    EndPrivateWorkers,
    Installed,
    LoadHistoryAnswer,
    Output,
    PrivateWorkersEnded,
    Processes,
    Question,
    RankFilesAnswer,
    StampsAnswer,
)
from depalma.model.submission.reads import STAMP_BYTES, STAMP_WITHIN_S, ReadPath, split_stamps

#: The first and the longest pause between checks whether a host has connected. It grows, since a query may wait for a
#: thousand hosts.
_POLL_S = (0.01, 0.2)
#: Once a host has found a directory, the others get this long, so that one with a dead mount delays no submission much.
_STRAGGLERS_S = 2.0


class AgentQueries:
    """Asks all hosts at once, each with its own timeout, so that one that does not answer delays no other."""

    def __init__(self, context: LeaderContext, by_host: Mapping[str, AgentSession]) -> None:
        self._context = context
        self._by_host = by_host

    async def processes(self, job: int | None, timeout_s: float, host: str = "") -> tuple[list[ProcessView], list[str]]:
        """Returns the tasks' processes on one host or all, and the hosts that may have some and did not answer."""
        names = {host} if host else self._by_host.keys() | self._hosts_with_attempts(job)
        answers, missing = await self._ask_all(names, lambda number: AskProcesses(number, job), timeout_s)
        found = [view for answer in answers.values() if isinstance(answer, Processes) for view in answer.processes]
        return found, missing

    async def load_history(
        self, names: Iterable[str], last_s: float, timeout_s: float
    ) -> tuple[dict[str, LoadHistory], list[str]]:
        """Returns the load of the last seconds by host, and the hosts that did not answer in time."""
        answers, missing = await self._ask_all(names, lambda number: AskLoadHistory(number, last_s), timeout_s)
        return {
            host: answer.history for host, answer in answers.items() if isinstance(answer, LoadHistoryAnswer)
        }, missing

    async def installed(self, modules: tuple[str, ...], timeout_s: float) -> dict[str, str]:
        """Returns those of the modules that are installed on a host which answers in time, each with such a host."""
        names = self._by_host.keys() | {host.name for host in self._context.state.hosts.values() if host.state == "up"}
        answers, _ = await self._ask_all(names, lambda number: AskInstalled(number, modules), timeout_s)
        return {module: host for host, one in answers.items() if isinstance(one, Installed) for module in one.modules}

    async def shared_directory(
        self,
        names: Iterable[str],
        directory: SubmitDirectory,
        user: str,
        *,
        enough: Container[str],
        within_s: float = ANSWER_S,
    ) -> dict[str, bool]:
        """Returns by host whether a user's tasks find a directory there. Hosts that do not answer in time are left out.

        That time is shorter once one of the hosts `enough` has found it. Errors: NotLeader.
        """
        answers: dict[str, bool] = {}
        loop = asyncio.get_running_loop()

        async def ask(host: str) -> None:
            answer = await self._ask_host(host, lambda number: AskDirectory(number, directory, user), within_s)
            if isinstance(answer, DirectoryAnswer) and answer.is_shared is not None:
                answers[host] = answer.is_shared
                if answer.is_shared and host in enough and limit.when() is None:
                    limit.reschedule(loop.time() + _STRAGGLERS_S)

        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit:
                await asyncio.gather(*map(ask, names))
        if not self._context.leading:
            raise NotLeader(None)
        return answers

    def is_connected(self, host: str) -> bool:
        """Returns whether a host can be asked now."""
        return host in self._by_host

    async def stamps(self, host: str, paths: Sequence[ReadPath], user: str) -> dict[ReadPath, bytes]:
        """Returns the stamps of distinct paths on a host; none if it is not connected, or cannot tell."""
        session = self._by_host.get(host)
        answer = session and await self._ask(session, lambda at: AskStamps(at, tuple(paths), user), STAMP_WITHIN_S)
        if isinstance(answer, StampsAnswer) and len(answer.stamps) == STAMP_BYTES * len(paths):
            return dict(zip(paths, split_stamps(answer.stamps), strict=True))
        return {}

    async def end_workers(self, job: Job, names: Iterable[str], *, kill_late: bool) -> tuple[list[str], bool]:
        """Ends the idle workers of the executor, map or client that a job belongs to, on the named hosts.

        Returns a message for each host or worker for which an orderly exit is not confirmed, and whether a worker was
        killed because its exit took too long.
        """
        user, owner, hosts = job.spec.user, worker_owner(job.spec, job.id), sorted(set(names))

        def question(number: int) -> Question:
            return EndPrivateWorkers(number, user, owner, kill_late)

        timeout_s = job.spec.grace_s + END_SPARE_S
        answers = await asyncio.gather(*(self._ask_unless_lost(host, question, timeout_s) for host in hosts))
        lines, has_killed = [], False
        for host, answer in zip(hosts, answers, strict=True):
            if isinstance(answer, PrivateWorkersEnded):
                lines += [f"on {host}: {problem}" for problem in answer.problems]
                has_killed |= answer.has_killed
            else:
                lines.append(f"{host} has not answered" if self._is_alive(host) else f"{host} is not up")
        for command in idle_workers_of(self._context.state, user, owner, self._context.wall()):
            with suppress(Rejected):  # The host has been removed meanwhile.
                await self._context.execute(command)
        return lines, has_killed

    def _is_alive(self, name: str) -> bool:
        host = self._context.state.hosts.get(name)
        return host is not None and host.state in ("up", "suspect")

    async def _ask_unless_lost(self, host: str, question: Callable[[int], Question], timeout_s: float) -> Answer | None:
        """Asks one host, and stops waiting as soon as that is lost."""
        asking = asyncio.ensure_future(self._ask_host(host, question, timeout_s))
        try:
            while self._is_alive(host) and not asking.done():
                await asyncio.wait([asking], timeout=_POLL_S[1])
            return asking.result() if asking.done() else None
        finally:
            asking.cancel()

    async def curves(
        self, host: str, refs: tuple[AttemptRef, ...], timeout_s: float, name: str = ""
    ) -> tuple[AttemptCurves, ...]:
        """Asks a host for the main curves of attempts, or those of one name, by `refs`; none if it does not answer."""
        answer = await self._ask_host(host, lambda number: AskCurves(number, refs, name), timeout_s)
        return answer.curves if isinstance(answer, CurvesAnswer) else ()

    async def rank_files(
        self, host: str, ref: AttemptRef, rank: int, checkpoint: Checkpoint, timeout_s: float
    ) -> RankFilesAnswer | None:
        """Asks a host for the files of a rank that go with a checkpoint of rank 0; None without an answer."""
        end, poll_pauses = time.monotonic() + timeout_s, pauses(*_POLL_S)
        while (known := self._context.state.hosts.get(host)) and ref in known.attempts:
            answer = await self._ask_host(
                host, lambda number: AskRankFiles(number, ref, checkpoint), end - time.monotonic()
            )
            if not isinstance(answer, RankFilesAnswer):
                break
            if answer.is_running:
                return answer
            await asyncio.sleep(next(poll_pauses))
        return None

    async def output(
        self,
        host: str,
        ref: AttemptRef,
        stream: str,
        offset: int,
        limit_bytes: int,
        timeout_s: float,
        *,
        patient: bool = False,
        search: Search | None = None,
        count_lines: bool = False,
    ) -> Output | None:
        """Returns a piece of an attempt's output; None if the host does not answer in time.

        A host that is not connected gives None at once, unless `patient` says to wait for its connection.
        """

        def question(number: int) -> Question:
            return AskOutput(number, *ref, stream, offset, limit_bytes, search, count_lines)

        if patient:
            answer = await self._ask_host(host, question, timeout_s)
        else:
            session = self._by_host.get(host)
            answer = await self._ask(session, question, timeout_s) if session is not None else None
        return answer if isinstance(answer, Output) else None

    def _hosts_with_attempts(self, job: int | None) -> set[str]:
        hosts = self._context.state.hosts.values()
        if job is None:
            return {host.name for host in hosts if host.attempts}
        return {host.name for host in hosts if any(ref[0] == job for ref in host.attempts)}

    async def _ask_all(
        self, names: Iterable[str], question: Callable[[int], Question], timeout_s: float
    ) -> tuple[dict[str, Answer], list[str]]:
        """Asks hosts concurrently. Returns the answers by host, and the hosts that did not answer."""
        hosts = sorted(names)
        answers = await asyncio.gather(*(self._ask_host(host, question, timeout_s) for host in hosts))
        found = {host: answer for host, answer in zip(hosts, answers, strict=True) if answer is not None}
        return found, [host for host in hosts if host not in found]

    async def _ask_host(self, host: str, question: Callable[[int], Question], timeout_s: float) -> Answer | None:
        """Asks one host, and retries until the timeout while it is not connected to this leader.

        Returns None without an answer.
        """
        end, poll_pauses = time.monotonic() + timeout_s, pauses(*_POLL_S)
        while self._context.leading and (left_s := end - time.monotonic()) > 0:
            session = self._by_host.get(host)
            if session is not None:
                answer = await self._ask(session, question, left_s)
                if answer is not None:
                    return answer
            await asyncio.sleep(next(poll_pauses))
        return None

    async def _ask(self, session: AgentSession, question: Callable[[int], Question], timeout_s: float) -> Answer | None:
        """Asks over one connection; returns None after a timeout or a disconnect."""
        try:
            async with asyncio.timeout(timeout_s):
                return await session.ask(question)
        except TimeoutError, ConnectionError:
            return None
