"""Sends agents the messages about tasks: committed assignments with all that a task needs, and kills."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from depalma import items
from depalma.common.security.tokens import task_token
from depalma.master.blobs.data_locations import DataLocations
from depalma.master.blobs.service import BadBlob, NoMajority, UnknownBlob
from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.hidden_gpus import hides_gpus, may_have_gpus, with_gpus_hidden
from depalma.master.leader.job_outputs import attempt_outputs, has_attempt_outputs, template_outputs
from depalma.master.leader.kept_workers import note_private_workers
from depalma.master.leader.task_inputs import TABLE_LIMIT_BYTES, blobs_named, with_results, with_table_as_blob
from depalma.master.scheduler.data_locality import data_of
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.queue.gangs import checkpoint_owner, gang_of
from depalma.master.state.steps import at_once
from depalma.master.state.stop_orders import stop_orders_of
from depalma.model import INLINE_LIMIT_BYTES, AttemptRef, Payload
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.attempts.lost_variables import LOST, lost_variables_problem
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.data.attachments import NOTHING, Attached, Table, attached_to
from depalma.model.output.reported_values import handed_on
from depalma.model.protocols.agents import Assign, Assignment, JobTemplate, Kill
from depalma.model.software.code_tree import CodeEntry
from depalma.model.submission.reads import stamps_bytes
from depalma.model.submission.sources import Source
from depalma.upgrades.attachments import table_in_payload

log = logging.getLogger(__name__)

#: Arguments above this size are fetched by the agent itself, so that one frame stays small.
_ARGUMENT_LIMIT_BYTES = 16 * INLINE_LIMIT_BYTES
#: Beyond this number a connection's sent jobs are forgotten; an agent may get a template twice.
MAX_SENT_JOBS = 2_000
#: Limit of templates and arguments in one frame; more of them are spread over several.
_FRAME_LIMIT_BYTES = 1024 * 1024
#: A task that is given back comes again at once, and the masters' disks may stay full for long.
_AFTER_FAILED_STORE_S = 1.0
#: The results of so many sources never need a blob.
_FEW_SOURCES = TABLE_LIMIT_BYTES // INLINE_LIMIT_BYTES - 1


class TaskMessages:
    """Sends the messages of one leader, which are numbered for its whole term."""

    def __init__(self, context: LeaderContext) -> None:
        self._context = context
        self.data_locations = DataLocations()
        self._order = 0

    def next_order(self) -> int:
        """Returns the next sequence number for a message to an agent."""
        self._order += 1
        return self._order

    async def assign(self, session: AgentSession, refs: Iterable[AttemptRef]) -> None:
        """Sends the attempts that are still live on the session's host, with arguments from the log or from a blob."""
        templates: dict[int, JobTemplate] = {}
        tasks: list[Assignment] = []
        tables: dict[Payload | None, Table] = {}
        size_bytes = 0
        for ref in refs:
            assignment = await self._assignment(session, ref, tables)
            if assignment is not None and (sources := self._sources(ref)):
                assignment = await self._with_results(session, assignment, sources)
            # While its argument was awaited, the attempt may have ended and its job been forgotten.
            if assignment is None or self._live(session, ref) is None:
                continue
            job = ref[0]
            if session.sent_jobs.get(job) != self._context.state.jobs[job].revision and job not in templates:
                templates[job] = self._template(session, self._context.state.jobs[job])
                size_bytes += len(msgspec.msgpack.encode(templates[job]))
            tasks.append(assignment)
            size_bytes += len(assignment.argument or b"") + sum(map(len, assignment.gang))
            # A digest takes 66 bytes in a frame.
            size_bytes += 66 * len(assignment.user_code + assignment.attached) + len(assignment.source_results)
            if assignment.job_outputs:
                size_bytes += len(msgspec.msgpack.encode(assignment.job_outputs))
            if size_bytes > _FRAME_LIMIT_BYTES:
                self._send_live(session, templates, tasks)
                templates, tasks, size_bytes = {}, [], 0
                await session.has_written()
        if tasks:
            self._send_live(session, templates, tasks)

    def assign_at_once(self, session: AgentSession, ref: AttemptRef) -> bool:
        """Sends one attempt like `assign`, but without waiting.

        Returns False, and sends nothing, if a payload would have to be read for it, or a needed result is missing.
        """
        attempt = self._live(session, ref)
        if attempt is None:
            return True
        job_id, task, _ = ref
        job = self._context.state.jobs[job_id]
        function = job.spec.function_pickle
        of_function = NOTHING if function is None else job.spec.attachments
        arguments, position = job.argument_of(task)
        sources = self._sources(ref)
        if (arguments and arguments.digest) or of_function is None or len(sources) > _FEW_SOURCES:
            return False
        if job.spec.after and has_attempt_outputs(job.spec):
            return False
        assignment = _bare(self._context.state, job, ref, attempt)
        if job.spec.kind == "function":
            of_call = attached_to(table_in_payload(arguments.inline), position) if arguments else NOTHING
            assignment = _with_attachments(assignment, of_function, of_call)
        if arguments is not None:
            assignment = replace(assignment, argument=items.read(arguments.inline, position))
        if sources:
            complete = at_once(with_results(self._context.state, assignment, sources))
            if complete is None:
                return False
            assignment = complete
            self.data_locations.note(session.host, assignment.attached)
        templates = {} if session.sent_jobs.get(job_id) == job.revision else {job_id: self._template(session, job)}
        self._send(session, templates, [assignment])
        return True

    def send_changes(self, job: Job, sessions: Mapping[str, AgentSession]) -> None:
        """Sends the new template (what all tasks share) of a changed job to those of these hosts that run it.

        Running tasks learn of a new time limit in this way.
        """
        if not job.revision:
            return
        for host in dict.fromkeys(attempt.host for attempt in job.running.values()):
            session = sessions.get(host)
            if session is not None and session.sent_jobs.get(job.id) != job.revision:
                self._send(session, {job.id: self._template(session, job)}, [])

    def kill(self, session: AgentSession, refs: Iterable[AttemptRef], order: StopOrder) -> None:
        """Tells the agent to end attempts, each only once for an outcome.

        An order without a warning still follows one with a warning. That has left the attempt time to save, and does
        not end one that waits for room in the store.
        """
        new = []
        for ref in refs:
            sent = session.killed.get((ref, order.outcome))
            if sent is None or (sent.warn and not order.warn):
                session.killed[ref, order.outcome] = order
                new.append(ref)
        if new:
            session.send(Kill(self.next_order(), self._context.term, tuple(new), *order))

    def take_back(
        self, session: AgentSession, ref: AttemptRef, fault: Fault, reason: str, outcome: str = "returned"
    ) -> None:
        """Tells an agent to end an attempt so that its task is queued again, or fails if the fault is final.

        `fault` is remembered, and put into the attempt's report when that arrives.
        """
        session.faults[ref] = fault
        self.kill(session, [ref], StopOrder(outcome, reason))

    def send_stop_orders(self, job: Job, indices: Iterable[int], sessions: Mapping[str, AgentSession]) -> None:
        """Sends the agents of these hosts the orders that the state has for these tasks; one frame a host and order."""
        doomed: dict[tuple[str, StopOrder], list[AttemptRef]] = {}
        for index in indices:
            attempt = job.running.get(index)
            if attempt is not None and attempt.host in sessions:
                for order in stop_orders_of(job, index):
                    doomed.setdefault((attempt.host, order), []).append((job.id, index, attempt.number))
        for (host, order), refs in doomed.items():
            self.kill(sessions[host], refs, order)

    def _send_live(self, session: AgentSession, templates: dict[int, JobTemplate], tasks: list[Assignment]) -> None:
        """Sends one frame with those of the assignments that are still live on the host."""
        # While arguments were awaited, an attempt may have been returned and its task given to another host.
        live = [task for task in tasks if self._live(session, (task.job, task.task, task.attempt)) is not None]
        self._send(session, templates, live)

    def _send(self, session: AgentSession, templates: dict[int, JobTemplate], tasks: list[Assignment]) -> None:
        """Sends templates and assignments in one frame, and allows the host to fetch the blobs that they name.

        The tasks of a job that has lost its variables are failed instead.
        """
        if session.is_outdated:  # It could not read them. They were assigned before the upgrade, but never reached it.
            refs = [(task.job, task.task, task.attempt) for task in tasks]
            self.kill(session, refs, StopOrder("returned", "its agent is of the previous release"))
            return
        # Such a job never counts as sent, so each of its tasks comes here with the template.
        for job in [job for job, template in templates.items() if LOST in template.spec.env.values()]:
            problem = lost_variables_problem(templates.pop(job).spec.env)
            for task in tasks:
                if task.job == job:
                    self.take_back(session, (job, task.task, task.attempt), Fault(is_final=True), problem)
            tasks = [task for task in tasks if task.job != job]
        # The jobs' references would allow these reads too, but only after the next scan of those jobs.
        for digest in blobs_named([template.spec for template in templates.values()], tasks):
            self.data_locations.allow(session.host, digest)
        if len(session.sent_jobs) > MAX_SENT_JOBS:
            session.sent_jobs.clear()
        session.sent_jobs.update((job, template.revision) for job, template in templates.items())
        note_private_workers(session, templates.values())
        session.send(Assign(self.next_order(), self._context.term, tuple(templates.values()), tuple(tasks)))

    def _template(self, session: AgentSession, job: Job) -> JobTemplate:
        """Returns what all tasks of a job share, adapted to this host, and notes the data that it will fetch."""
        state, job_id = self._context.state, job.id
        self.data_locations.note(session.host, data_of(job.spec))
        job_outputs = template_outputs(state.jobs, job)
        self.data_locations.note(session.host, [output.digest for output in job_outputs if output.digest])
        token = task_token(self._context.secrets.raft_secret, job_id, job.submitted_at)
        spec = replace(job.spec, sources=()) if job.spec.sources else job.spec  # each task is sent with its own
        if may_have_gpus(state.hosts.get(session.host)) and hides_gpus(self._context.config.settings, state):
            spec = with_gpus_hidden(spec, state.hosts[session.host])
        return JobTemplate(
            job_id,
            spec,
            job.code_index,
            state.tree_digest(job.code_index),
            proven_user=job.proven_user,
            token=token,
            job_outputs=job_outputs,
            revision=job.revision,
            earlier_requests=job.earlier_requests,
        )

    def _live(self, session: AgentSession, ref: AttemptRef) -> Attempt | None:
        """Returns the attempt if it lives on the session's host."""
        host = self._context.state.hosts.get(session.host)
        return host.attempts.get(ref) if host is not None else None

    async def _assignment(
        self, session: AgentSession, ref: AttemptRef, tables: dict[Payload | None, Table]
    ) -> Assignment | None:
        """Returns an attempt's assignment with its argument and attachments; None if the attempt is no longer live.

        `tables` caches the tables of attachments by payload, for the attempts of one call of `assign`.
        """
        job_id, task, _ = ref
        job = self._context.state.jobs.get(job_id)
        attempt = self._live(session, ref)
        if job is None or attempt is None:
            return None
        bare = _bare(self._context.state, job, ref, attempt)
        if has_attempt_outputs(job.spec):
            outputs = await attempt_outputs(self._context.blobs, self._context.state.jobs, job, task)
            bare = replace(bare, job_outputs=outputs)
        payload, position = job.argument_of(task)
        if job.spec.kind == "function":
            function = job.spec.function_pickle
            of_function = NOTHING if function is None else job.spec.attachments
            if of_function is None:
                of_function = attached_to(await self._attachments(function), 0)
            if (of_calls := tables.get(payload)) is None:
                of_calls = tables[payload] = await self._attachments(payload)
            bare = _with_attachments(bare, of_function, attached_to(of_calls, position))
        if payload is None:
            return bare
        if not payload.digest:
            return replace(bare, argument=items.read(payload.inline, position))
        return await self._from_blob(bare, payload, position)

    def _sources(self, ref: AttemptRef) -> tuple[Source, ...]:
        """Returns the tasks whose results an attempt gets as arguments."""
        job = self._context.state.jobs.get(ref[0])
        return job.sources.of_task(ref[1] - job.first) if job is not None and job.sources is not None else ()

    async def _with_results(
        self, session: AgentSession, bare: Assignment, sources: tuple[Source, ...]
    ) -> Assignment | None:
        """Adds the results that are the task's arguments. If that cannot be done now, has the task given back."""
        assignment = await self._context.compute(with_results(self._context.state, bare, sources))
        problem = "the result of another task, which is its argument, is not there"
        if assignment is not None and len(assignment.source_results) > TABLE_LIMIT_BYTES:
            try:
                assignment = await with_table_as_blob(assignment, session.host, self._context.blobs)
            except (BadBlob, NoMajority, OSError) as error:
                assignment, problem = None, f"its arguments could not be stored: {error}"
                await asyncio.sleep(_AFTER_FAILED_STORE_S)
        if assignment is None:
            self.take_back(session, (bare.job, bare.task, bare.attempt), Fault(faults.NOT_READY), problem)
        else:
            self.data_locations.note(session.host, assignment.attached)
        return assignment

    async def _attachments(self, payload: Payload | None) -> Table:
        """Returns a payload's table of attachments. An unreadable blob gives an empty one, and no exception."""
        if payload is None:
            return ()
        try:
            return await self._context.blobs.attachments(payload)
        except (UnknownBlob, BadBlob, OSError) as error:  # as in `_from_blob`
            log.error("attachments in blob %s: %s", payload.digest, error)
            return ()

    async def _from_blob(self, bare: Assignment, payload: Payload, position: int) -> Assignment:
        """Adds a task's argument from a packed blob.

        If it is large or cannot be read here, the agent is told to fetch it.
        """
        try:
            argument = await self._context.blobs.item(payload.digest, position)
        except (UnknownBlob, BadBlob, OSError, items.BadItems, IndexError) as error:
            # The blob was lost with its disks, is not in the backup, or is damaged. The agent searches for it longer
            # than we can wait here, then reports the attempt as failed. An error here would end this leader and every
            # next one.
            log.error("argument of task %d.%d: %s", bare.job, bare.task, error)
            return replace(bare, argument_blob=payload.digest, argument_item=position)
        if len(argument) <= _ARGUMENT_LIMIT_BYTES:
            return replace(bare, argument=argument)
        return replace(bare, argument_blob=payload.digest, argument_item=position)


def _bare(state: ClusterState, job: Job, ref: AttemptRef, attempt: Attempt) -> Assignment:
    """Returns an attempt's assignment with all that the state alone gives: no argument, attachments or results yet."""
    gang = job.gangs[gang_of(job, ref[1])].hosts if job.gangs else ()
    cards = state.hosts[attempt.host].cards_of(attempt.gpus) if attempt.gpus else ()
    history = job.histories.get(ref[1] - job.first)
    bare = Assignment(
        *ref,
        attempt.fence,
        gpus=attempt.gpus,
        cards=cards,
        gpu_parts=attempt.gpu_parts,
        gang=gang,
        alternative=attempt.alternative,
        worker=attempt.worker,
        returned_attempts=sum(past.state == "returned" for past in history.attempts) if history else 0,
        checkpoint_values=handed_on((), history.values) if history else (),
        stamps=job.keys.stamps_of(ref[1] - job.first, stamps_bytes(job.spec)) if job.keys else b"",
    )
    kept = job.resumption.checkpoints.get(checkpoint_owner(job, ref[1])) if job.resumption else None
    if kept is None or kept.current is None:
        return bare
    is_own = not job.spec.hosts or checkpoint_owner(job, ref[1]) == ref[1]
    return replace(
        bare,
        checkpoint=kept.current.digest,
        checkpoint_ranks=kept.current.ranks,
        checkpoint_origin=kept.current.origin,
        checkpoint_values=handed_on(kept.current.values if is_own else (), bare.checkpoint_values),
        has_planned_version=kept.has_planned_version,
    )


def _with_attachments(bare: Assignment, shared: Attached, own: Attached) -> Assignment:
    """Adds the digests of the code and data that are attached to the job's function, and to the attempt's own call."""
    if not (shared.code or shared.data or own.code or own.data):
        return bare
    code = own.code if own.code == shared.code else own.code + shared.code
    return replace(bare, user_code=code, attached=own.data + shared.data)


def frames_of(entries: Sequence[CodeEntry]) -> Iterator[tuple[CodeEntry, ...]]:
    """Yields the entries in as many frames as needed: a new agent gets the whole code log.

    An agent begins with the first frame. So each also has the later rollback that goes back furthest, lest the agent
    run a command that is withdrawn.
    """
    rollbacks = sorted((entry for entry in entries if entry.is_rollback), key=lambda entry: entry.rollback_of)
    frame: list[CodeEntry] = []
    size_bytes = 0
    for entry in entries:
        frame.append(entry)
        size_bytes += len(msgspec.msgpack.encode(entry))
        if size_bytes > _FRAME_LIMIT_BYTES:
            yield *frame, *[later for later in rollbacks if later.index > entry.index][:1]
            frame, size_bytes = [], 0
    if frame:
        yield tuple(frame)
