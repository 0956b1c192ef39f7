"""Keeps this host's code in step with the code log: applies entries, reports problems, and repairs files."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from depalma.agent.code.environments import CommandFailed, EnvironmentFailed
from depalma.agent.code.log_replay import CodeLogReplay, EntryApplied, EntryFailed
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.needs import CodeNeed
from depalma.agent.directory.agent_directory import cut
from depalma.agent.host.host_facts import printable
from depalma.agent.host_commands import Interrupted
from depalma.agent.pace import until_wakeup_s
from depalma.errors import DepalmaError
from depalma.model.protocols.agents import CodeAcknowledged, CodeProblem, FromAgent
from depalma.model.software.code_tree import CodeEntry, sign

log = logging.getLogger(__name__)

_AGAIN_S = 1.0
_LONGEST_AGAIN_S = 300.0
_LOOK_S = 2.0
#: The share of time that looking at files may take at most.
_SHARE = 0.02


class CodeReconciler:
    """Reconciles the code of one agent. `send` drops frames while there is no leader."""

    def __init__(
        self,
        sync: CodeLogReplay,
        core: AgentCore,
        deliver: Callable[[ev.AnyEvent], None],
        send: Callable[[FromAgent], None],
        host: str,
        token: str,
        output_limit_bytes: int,
    ) -> None:
        self.sync = sync
        self._core = core
        self._deliver = deliver
        self._send = send
        self._host = host
        self.token = token
        self._output_limit_bytes = output_limit_bytes
        self._applying = False
        self._wake = asyncio.Event()
        self._reported: tuple[int, str] | None = None  #: the problem that this leader was told
        core.code_index = sync.directory.index

    def welcomed(self) -> None:
        """Wakes the retry loop for a new leader, and forgets what problem was reported, since that leader lacks it."""
        self._reported = None
        self._wake.set()

    async def apply(self, entries: tuple[CodeEntry, ...], *, again: bool) -> None:
        """Queues entries of the code log (the cluster's history of shipped code), and applies them on this host.

        If an earlier call is still applying, that call takes them over. With `again`, a host-wide command or an
        installation that has failed is retried.
        """
        contradiction = self.sync.take(entries, again=again)
        if contradiction:
            self._deliver(ev.CodeDiffers(contradiction))
            return
        self._wake.set()
        if self._applying:
            return
        self._applying = True
        try:
            await self._apply_all()
        finally:
            self._applying = False

    async def _apply_all(self) -> None:
        """Applies and acknowledges all queued entries.

        A failure is reported, and retried after a pause or a wake-up.
        """
        pause_s = _AGAIN_S
        while True:
            self._wake.clear()
            try:
                reached = await self.sync.apply()
                if not reached:
                    return
                pause_s = _AGAIN_S
                self._acknowledge(reached)
                continue
            except Interrupted as error:
                log.info("code log: %s", error)
            except CommandFailed as error:
                self._report(error.index, str(error), error.exit_code, error.output)
                pause_s = _LONGEST_AGAIN_S  # An earlier retry comes only if a user asks for it.
            except EntryFailed as error:
                self._report(error.index, str(error.cause or error), None, "")
                slow = isinstance(error.cause, EnvironmentFailed)
                pause_s = min(_LONGEST_AGAIN_S, pause_s * 2) if slow else _AGAIN_S
            except (DepalmaError, OSError, ValueError) as error:
                self._report(self.sync.directory.index + 1, str(error), None, "")
            try:
                async with asyncio.timeout(pause_s):
                    await self._wake.wait()
            except TimeoutError:
                continue

    def _report(self, index: int, reason: str, exit_code: int | None, output: str) -> None:
        """Logs a problem and reports it to the leader, once each."""
        if self._reported == (index, reason):
            return
        log.error("code log, entry %d: %s", index, reason)
        if self._core.connected:
            self._reported = (index, reason)
            self._send(CodeProblem(index, printable(reason), exit_code, printable(output)))

    def _acknowledge(self, reached: list[EntryApplied]) -> None:
        """Tells the core how far the code log is applied, and sends the leader a signed digest of each new tree."""
        self._reported = None
        self._deliver(ev.CodeReached(self.sync.directory.index))
        for each in reached:
            signature = sign(self.token, self._host, each.index, each.tree_digest)
            self._send(
                CodeAcknowledged(each.index, each.tree_digest, signature, each.exit_code, printable(each.output))
            )

    def reset_now(self) -> None:
        """Drops the queued entries when the code log is reset, since they belong to the old log."""
        self.sync.drop_coming()

    # ------------------------------------------------------------ repairs

    async def watch(self) -> None:
        """Periodically repairs changed code files, evicts unused trees and environments, and truncates logs."""
        pause_s, before_s = _LOOK_S, 0.0
        while True:
            await asyncio.sleep(pause_s - _LOOK_S + until_wakeup_s(_LOOK_S))
            loop = asyncio.get_running_loop()
            begin_s = loop.time()
            try:
                await self.sync.evict(self._in_use, lambda index: self._deliver(ev.Evicted(CodeNeed(index))))
                broken = await self.sync.repair(self._in_use())
            except (DepalmaError, OSError) as error:
                log.error("the code cannot be put right: %s", error)
                continue
            if broken:
                log.warning("files of the code were changed and are as they were again; trees %s", sorted(broken))
                self._deliver(ev.CodeRepaired(broken))
            await self._evict_environments()
            for printed in self.sync.directory.runs.glob("*.log"):
                cut(printed, self._output_limit_bytes)
            took_s = loop.time() - begin_s
            pause_s, before_s = pause_after(took_s, before_s), took_s

    def _in_use(self) -> frozenset[int]:
        """Returns the code log indices whose trees must stay: those of attempts and workers, and the newest."""
        used = {attempt.job.code_index for attempt in self._core.attempts.values()}
        used |= {worker.key.code_index for worker in self._core.executors.by_id.values() if worker.key}
        return frozenset(index for index in used | {self.sync.directory.index} if index > 0)

    async def _evict_environments(self) -> None:
        """Evicts old virtual environments, and tells the core which code indices must be prepared again."""
        if not self.sync.directory.index:
            return
        environments = self.sync.environments
        gone = await asyncio.to_thread(environments.evict, set(map(self.sync.environment_of, self._in_use())))
        if not gone:
            return
        log.info("environments removed: %s", ", ".join(sorted(path.name for path in gone)))
        for need in [need for need in self._core.needs if isinstance(need, CodeNeed)]:
            if self.sync.environment_of(need.index) in gone:
                self._deliver(ev.Evicted(need))
        await environments.prune()


def pause_after(took_s: float, before_s: float) -> float:
    """Returns the pause before the next check of the code files, so that checks take a small share of the time.

    `took_s` and `before_s` are the durations of the last two checks, and the shorter one counts. One long check may
    only mean a repair or a suspended machine, and a delay of two seconds would stop the checks for 100 s.
    """
    return max(_LOOK_S, min(took_s, before_s) / _SHARE)
