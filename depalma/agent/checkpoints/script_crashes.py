"""Follows the programs of commands with a checkpoint, so that a script cannot hide a crashed save."""

from __future__ import annotations

import asyncio
import logging
import signal
import time
from collections import deque
from collections.abc import Set
from contextlib import suppress

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.checkpoints.crash_watch import CrashWatch
from depalma.agent.checkpoints.directory import CheckpointDirectory, Sizes
from depalma.agent.checkpoints.program_history import ProgramHistory
from depalma.agent.checkpoints.programs import ADVICE_ON_FAILURE, Program, programs_among
from depalma.agent.checkpoints.spared_saves import Aftermath, cut_state_file
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import DOUBTFUL_CHECKPOINT, EARLIER_FAILURE, LocalAttempt, WarnUser
from depalma.agent.core.warnings import has_died_of_own_requeue
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor import process_roles, process_tree
from depalma.agent.runner import Runner
from depalma.agent.sampler import Sampler
from depalma.errors import CheckpointFailed
from depalma.model import AttemptRef

log = logging.getLogger(__name__)

#: The topic of warnings about a failure that came after the last write.
LATE_FAILURE = "late failure"
_HIDDEN_EXIT_CODE = "hidden exit code"
#: An account has 128 inotify instances by default, and its tasks may need some too.
_MOST_WATCHES = 64
_REMEMBERED_POLLS = 256
#: After a signal, programs are looked for this often and for this long, since the `cp` of a trap may fail at once.
_QUICK_LOOK_S, _QUICK_LOOKS_FOR_S = 0.05, 30.0


class CrashedSave(CheckpointFailed):
    """A commit is refused because a program may have left the files half written."""


class ScriptCrashes(AttemptListener):
    """Keeps a `CrashWatch` for each such command, and tells the monitor which program has heard `should_stop()`."""

    def __init__(self, core: AgentCore, runner: Runner, sampler: Sampler) -> None:
        self._core = core
        self._runner = runner
        self._sampler = sampler
        self._watches: dict[AttemptRef, CrashWatch] = {}
        self._pollers: dict[AttemptRef, deque[int]] = {}  #: the latest processes that have called `should_stop()`
        self._in_thread = asyncio.Lock()  #: A watch must not be closed while a thread adds directories to it.
        self._saving_until_s: dict[AttemptRef, float] = {}  #: the attempts that get quick looks
        self._has_saving = asyncio.Event()

    def _history(self, ref: AttemptRef) -> ProgramHistory:
        """Returns what is known of an attempt's programs by now, which is nothing if it is not watched."""
        return self._watches[ref].history() if ref in self._watches else ProgramHistory(followed=())

    def has_failures(self, ref: AttemptRef) -> bool:
        """Returns whether a program of an attempt has failed in a way that may concern its checkpoint."""
        history = self._history(ref)
        return bool(history.suspects() or history.late_failures() or history.cut_files())

    def has_failed_last(self, ref: AttemptRef) -> bool:
        """Returns whether a program of an attempt has failed, and its directory has not changed since."""
        return self._history(ref).has_failed_last()

    def warn_of_hidden_exit_code(self, attempt: LocalAttempt) -> None:
        """Warns an attempt that has succeeded although its program had asked to be run again."""
        if (watch := self._watches.get(attempt.ref)) is None:
            return
        watch.take_events()
        if program := watch.unfinished_program:
            text = (
                f"the work may be unfinished: {program.name} exited with the checkpoint exit code, but its "
                "script exited with 0; pass the code on, as `set -e -o pipefail` does"
            )
            self._runner.emit(WarnUser(attempt.ref, _HIDDEN_EXIT_CODE, text))

    def may_have_committed_crash(self, attempt: LocalAttempt) -> bool:
        """Returns whether some failed program has left no change that would cause another commit."""
        history = self._history(attempt.ref)
        # The host itself stops the programs of an attempt that it ends.
        has_late_failure = any(one.has_failed() or not attempt.is_being_ended for one in history.late_failures())
        return has_late_failure or history.has_accepted_suspect()

    def check(self, ref: AttemptRef, committed: Sizes, changed: Set[str], present: Sizes) -> None:
        """Raises CrashedSave if a crash may have left an attempt's directory half written; else warns of suspects.

        `committed` has the files of its last version, `changed` those written since, and `present` all that it has now.
        """
        history = self._history(ref)
        _check_stops(history, committed, present)
        for crash in history.crashes():
            aftermath = Aftermath(history, crash, committed, present)
            if aftermath.has_only_skipped_files() or aftermath.has_spared_warned_save(changed):
                continue
            # A child may be a mere helper with a log, so its crash must cost no file but its own.
            if not crash.is_child or (changed and changed <= crash.overwritten_files):
                raise CrashedSave(crash.problem())
        self.warn_of_suspects(ref)

    def check_in_time(self, attempt: LocalAttempt) -> None:
        """Raises CrashedSave if the end of its time to save has killed a program, and a trap has hidden that."""
        if not _has_heard_notice(attempt) or has_died_of_own_requeue(attempt):
            return
        if (writer := self._history(attempt.ref).overdue_writer()) is not None:
            raise CrashedSave(f"{writer.failure()}; let it exit when it has saved, or commit its save itself")

    def check_removal(self, ref: AttemptRef, name: str) -> None:
        """Raises CrashedSave if a program may have crashed before it could replace a file: `rm ckpt/state; save`."""
        if crashes := self._history(ref).late_crashes():
            raise CrashedSave(f"{crashes[-1].end()} after {name!r} had been removed; {ADVICE_ON_FAILURE}")

    def check_last_state(self, attempt: LocalAttempt, committed: Sizes, present: Sizes) -> None:
        """Raises CrashedSave if a crash has lost the last state of an attempt that has succeeded.

        `committed` has the files of its last version, and `present` those that it has left.
        """
        history = self._history(attempt.ref)
        _check_stops(history, committed, present)
        for crash in history.crashes():
            if crash.is_child:
                continue  # Its parent has succeeded, and may have saved a whole state by itself.
            aftermath = Aftermath(history, crash, committed, present)
            if aftermath.has_only_skipped_files() or aftermath.has_only_logged():
                continue
            if attempt.may_have_checkpoint and not aftermath.has_spared_state():
                raise CrashedSave(crash.problem())
        self.warn_of_suspects(attempt.ref)

    def warn_of_suspects(self, ref: AttemptRef) -> None:
        """Warns if a failure may have damaged what is committed, or prevented a save."""
        history = self._history(ref)
        by_topic: dict[str, list[Program]] = {}
        for suspect in history.suspects():
            by_topic.setdefault(DOUBTFUL_CHECKPOINT if suspect.last_change else EARLIER_FAILURE, []).append(suspect)
        for topic, (*earlier, latest) in by_topic.items():
            text = f"the checkpoint is committed, but {latest.failure()}"
            if earlier:  # A failure that the user expects must not stand for one that nobody does.
                text += f"; before that, {', '.join(dict.fromkeys(map(Program.end, earlier)))}"
            self._runner.emit(WarnUser(ref, topic, text))
        if late := history.late_failures():
            ends = ", ".join(dict.fromkeys(map(Program.end, late)))
            text = f"a save may be missing from the checkpoint, or incomplete: {ends}"
            self._runner.emit(WarnUser(ref, LATE_FAILURE, text))

    def accept_changes(self, ref: AttemptRef, *, is_requested: bool) -> None:
        """Notes that an attempt's directory is committed as it is now."""
        if ref in self._watches:
            if is_requested:  # A script may ask for the commit without having looked at its program's exit code.
                self.warn_of_suspects(ref)
            self._watches[ref].accept_changes(is_requested=is_requested)

    async def must_await_exit(self, attempt: LocalAttempt) -> bool:
        """Returns whether only the monitor's report of a command's exit can tell that its files are whole.

        The command may have exited already, while a filter finishes. Or it is a script whose program was warned: the
        monitor knows whether that has crashed, even while there was no agent, and whatever the script did next.
        """
        try:
            pids = (await self._sampler.processes()).get(attempt.ref)
        except TimeoutError:
            return True
        if pids is None:  # The report of a command's exit is on its way.
            return not attempt.job.is_function
        if not pids.own:
            return False
        main = pids.own[0]
        if process_tree.has_ended(main):  # The monitor lists a reaped one until its children are gone.
            return True
        if attempt.job.is_function or not _has_heard_notice(attempt):
            return False
        if not self._has_heard_warning(attempt, main):  # It may be the last command of a script, which has become it.
            return True
        return any(process.is_shell for process in await asyncio.to_thread(process_roles.look_at, pids.own))

    def _has_heard_warning(self, attempt: LocalAttempt, pid: int) -> bool:
        if name := attempt.job.spec.warn_signal.rpartition(":")[2]:
            return process_tree.handles(pid, signal.Signals[f"SIG{name}"])
        return pid in self._pollers.get(attempt.ref, ())

    def note_poll(self, attempt: LocalAttempt, pid: int) -> None:
        """Remembers a process to which `should_stop()` returns False, or has done so before.

        `expect_save` awaits a checkpoint only from a process that has polled before.
        """
        if _is_followed(attempt):
            self._pollers.setdefault(attempt.ref, deque(maxlen=_REMEMBERED_POLLS)).append(pid)

    async def expect_save(self, attempt: LocalAttempt, pid: int) -> None:
        """Has the monitor await a process to which `should_stop()` is about to return True. Errors: TimeoutError."""
        # A process that asks only once does so for its script, and may pass the answer on as its exit code.
        if pid in self._pollers.get(attempt.ref, ()) and (pids := process_tree.namespace_pids(pid)):
            self._runner.tell_monitor(attempt.ref, lambda key: msg.SignalTask(key, f"{msg.POLLER}{pids[-1]}:CONT"))
            self.note_signal(attempt.ref)  # The next steps of its script may save at once.
            await self._sampler.processes()  # The monitor answers in order, so it has acted by now.

    async def sampled(self, running: list[Running]) -> None:
        """Looks for new programs, and forgets the attempts that are gone."""
        for ref in self._pollers.keys() - self._core.attempts.keys():
            del self._pollers[ref]
        for ref in self._watches.keys() - self._core.attempts.keys():
            async with self._in_thread:
                watch = self._watches.pop(ref)
                asyncio.get_running_loop().remove_reader(watch)
                await asyncio.to_thread(watch.close)
        await self.find_programs([each.attempt for each in running])

    def note_signal(self, ref: AttemptRef) -> None:
        """Notes that an attempt is sent a signal, or warned by `should_stop()`, upon which it may save."""
        if ref in self._core.attempts and _is_followed(self._core.attempts[ref]) and process_tree.tells_exits():
            self._saving_until_s[ref] = time.monotonic() + _QUICK_LOOKS_FOR_S
            self._has_saving.set()

    async def follow_saves(self) -> None:
        """Looks for the programs of attempts that have just got a signal, between the samples. Runs until cancelled."""
        while await self._has_saving.wait():
            began_s, attempts = time.monotonic(), self._core.attempts
            self._saving_until_s = {
                ref: until_s for ref, until_s in self._saving_until_s.items() if ref in attempts and began_s < until_s
            }
            if not self._saving_until_s:
                self._has_saving.clear()
            with suppress(TimeoutError):  # The driver replaces a monitor that does not answer.
                await self.find_programs([attempts[ref] for ref in self._saving_until_s], _QUICK_LOOK_S)
            # On a host with many processes a look is slow, and must not take most of the time.
            await asyncio.sleep(max(_QUICK_LOOK_S, min(time.monotonic() - began_s, 1.0)))

    async def find_programs(self, attempts: list[LocalAttempt], stands_for_s: float = 1.0) -> None:
        """Begins to follow the programs that the scripts of these attempts run now. Errors: TimeoutError.

        `stands_for_s` is the time between such looks.
        """
        followed = list(filter(_is_followed, attempts))
        if followed and process_tree.tells_exits():
            processes = await self._sampler.processes()
            for attempt in followed:
                pids = processes[attempt.ref].own if attempt.ref in processes else []
                if len(pids) > 1 or (pids and attempt.ref in self._watches):
                    await self._follow(attempt, pids, stands_for_s)

    async def _follow(self, attempt: LocalAttempt, pids: list[int], stands_for_s: float) -> None:
        """Adds the programs among `pids` to the attempt's crash watch, and has it watch any new directories."""
        script = self._watches[attempt.ref].script if attempt.ref in self._watches else None
        if not (scratch := self._runner.scratch_of(attempt)):
            return
        mark = process_tree.directory_mark(scratch, attempt.job.spec.checkpoint)
        programs = await asyncio.to_thread(programs_among, pids, mark, script)
        async with self._in_thread:
            scratch = self._runner.scratch_of(attempt)  # It may have ended meanwhile.
            if not (programs and scratch and (watch := self._watch_of(attempt, main_pid=pids[0]))):
                return
            for program in programs:
                program.is_warned = program.was_ever_warned = self._has_heard_warning(attempt, program.process.pid)
                program.follows_warning = _has_heard_notice(attempt)
            watch.add(programs, stands_for_s)
            if watch.directories.has_new_directories:
                directory = CheckpointDirectory(scratch, attempt.job.spec.checkpoint)
                try:
                    await asyncio.to_thread(watch.directories.watch, directory.directories())
                except CheckpointFailed:  # The task has removed the directory, and may make it again.
                    watch.directories.has_new_directories = True

    def _watch_of(self, attempt: LocalAttempt, main_pid: int) -> CrashWatch | None:
        """Returns the attempt's crash watch, created on first use; None if no more inotify instances can be had."""
        if attempt.ref not in self._watches and len(self._watches) < _MOST_WATCHES:
            try:
                watch = self._watches[attempt.ref] = CrashWatch(main_pid, attempt.job.spec.checkpoint_exit_code)
            except OSError as error:
                log.debug("the checkpoint directory of %s cannot be watched: %s", attempt.ref, error)
            else:
                asyncio.get_running_loop().add_reader(watch, watch.take_events)
        return self._watches.get(attempt.ref)


def _check_stops(history: ProgramHistory, committed: Sizes, present: Sizes) -> None:
    """Raises CrashedSave if a signal has cut a save short."""
    if name := cut_state_file(history, committed, present):
        end = history.cut_files()[name].end()
        raise CrashedSave(f"{end} while it was overwriting {name!r}; let it save to another name and then rename that")


def _is_followed(attempt: LocalAttempt) -> bool:
    """Returns whether an attempt is watched for crashed saves: it runs a command, and its checkpoints are kept."""
    return attempt.keeps_checkpoints and not attempt.job.is_function


def _has_heard_notice(attempt: LocalAttempt) -> bool:
    return attempt.notice is not None and attempt.notice.heard
