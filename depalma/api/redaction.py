"""Hides from a response what its caller may not see.

Views are found by their types, at any depth, so that a new route that shows a job cannot forget it. Errors of tasks
count as output: they quote arguments and command lines.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache
from typing import Any, TypeVar, cast, get_args

from msgspec import Struct, structs
from msgspec.structs import replace

from depalma.api.caller import Caller
from depalma.api.schemas import HostAcknowledgement, HostCode, Lines
from depalma.model import CodeView, EventView, HostView, JobSpec, JobView, ProcessView, ScheduleView, TaskView
from depalma.model.job_views import WhyWaiting
from depalma.model.users import HIDDEN
from depalma.state.jobs import Job

T = TypeVar("T")
#: Where the state's sentences go on with the last line of a task's error, or with the command of an exec session.
_QUOTE = re.compile(
    r"((?:attempt \d+ on \S+:|task \d+\.\d+) (?:failed|timed_out|cancelled|lost|moved|returned|succeeded|on)\b[^:]*: "
    r"|queued again: |task\.visited: [^(]*)(?!(?:exit code|signal) \d+$).*",
    re.DOTALL,
)


def _without_quotes(text: str) -> str:
    return _QUOTE.sub(rf"\1{HIDDEN}", text)


def _hidden(text: str) -> str:
    return text and HIDDEN


class Redaction:
    """For one response. `find_job` returns the job of an id, or for None the one that the request is about."""

    def __init__(self, caller: Caller, find_job: Callable[[int | None], Job | None]) -> None:
        self._caller = caller
        self._find_job = find_job
        self._kinds = hidden_kinds(caller)

    def of(self, value: T) -> T:
        """Returns the value as the caller may see it."""
        kind: Any = type(value)
        if kind in self._kinds:
            return cast("T", _RULES[kind](self, value))
        if isinstance(value, list | tuple) and kind in (list, tuple):
            return cast("T", kind(map(self.of, value)))
        if isinstance(value, dict):
            return cast("T", {key: self.of(each) for key, each in value.items()})
        if isinstance(value, Struct) and (fields := _fields_with(kind, self._kinds)):
            return replace(value, **{name: self.of(getattr(value, name)) for name in fields})
        return value

    def _may_read(self, job_id: int | None) -> bool:
        return self._caller.reads_all or ((job := self._find_job(job_id)) is not None and self._caller.may_read(job))

    def _spec(self, spec: JobSpec, submitted_by: str = "") -> JobSpec:
        if self._caller.is_owner(spec.user, submitted_by):
            return replace(spec, env=dict.fromkeys(spec.env, HIDDEN))
        spec = replace(spec, env={}, function_pickle=None, arguments=None, inputs=None, stdin=None)
        if self._caller.reads_all:
            return spec
        argv = spec.argv and (HIDDEN,)
        return replace(
            spec, argv=argv, function=_hidden(spec.function), cwd="", stdout="", stderr="", outputs=(), data=()
        )

    def _schedule(self, view: ScheduleView) -> ScheduleView:
        command = view.command if self._caller.is_reader(view.spec.user, view.by) else HIDDEN
        return replace(view, command=command, spec=self._spec(view.spec, view.by))

    def _job(self, view: JobView) -> JobView:
        if self._caller.is_reader(view.user, view.submitted_by):
            return view
        if view.asked is not None:
            asked = replace(
                view.asked, checkpoint="", cwd="", inputs=(), outputs=(), data=(), project=None, image=None, options=()
            )
            view = replace(view, asked=asked, command_line=HIDDEN, verdict=_without_quotes(view.verdict))
        view = replace(view, progress=view.progress and replace(view.progress, values={}), warnings=())
        view = replace(view, cause="", advice=())
        return replace(view, command=HIDDEN, reason=_without_quotes(view.reason), failure=None, checkpoint=None)

    def _task(self, view: TaskView) -> TaskView:
        if self._may_read(view.job):
            return view
        attempts = tuple(replace(each, reason=_hidden(each.reason)) for each in view.attempts)
        reason = _without_quotes(view.reason)
        view = replace(view, progress=view.progress and replace(view.progress, values={}), warnings=())
        view = replace(view, folder=_hidden(view.folder), left_files=None, checkpoint=None)
        return replace(view, error=_hidden(view.error), reason=reason, attempts=attempts, outputs=None, failure=None)

    def _lines(self, view: Lines) -> Lines:
        return view if self._may_read(None) else Lines(list(map(_without_quotes, view.lines)))

    def _why(self, view: WhyWaiting) -> WhyWaiting:
        view = replace(view, ahead=self.of(view.ahead), in_the_way=self.of(view.in_the_way))
        if self._may_read(view.job):
            return view
        view = replace(view, verdict=_without_quotes(view.verdict))
        return replace(view, reason=_without_quotes(view.reason), forecast=_without_quotes(view.forecast))

    def _process(self, view: ProcessView) -> ProcessView:
        job = view.task.partition(".")[0]
        return view if self._may_read(int(job) if job.isdecimal() else 0) else replace(view, command=HIDDEN)

    def _event(self, view: EventView) -> EventView:
        detail = view.detail
        changes: dict[str, str]
        if view.kind.startswith("webhook."):
            changes = {key: HIDDEN for key in ("url", "error") if key in detail}
        elif self._may_read(view.job or 0):
            return view
        elif "command" in detail:
            changes = {"command": HIDDEN}
        elif reason := detail.get("reason"):
            changes = {"reason": HIDDEN if view.kind.startswith("code.") else _without_quotes(str(reason))}
        else:
            changes = {}
        return replace(view, detail={**detail, **changes}, failure=None)

    # Why a host lags behind the code log is told with the command that failed, or with its output.

    def _code(self, view: CodeView) -> CodeView:
        return replace(view, argv=view.argv and (HIDDEN,), lagging=dict.fromkeys(view.lagging, HIDDEN))

    def _acknowledgement(self, view: HostAcknowledgement) -> HostAcknowledgement:
        return replace(view, output=_hidden(view.output))

    def _host_code(self, view: HostCode) -> HostCode:
        return replace(view, reason=_hidden(view.reason))

    def _host(self, view: HostView) -> HostView:
        return replace(view, reason=HIDDEN) if view.state in ("lagging", "kicked") else view


_RULES: dict[type, Callable[[Redaction, Any], object]] = {
    JobSpec: Redaction._spec,
    ScheduleView: Redaction._schedule,
    EventView: Redaction._event,
    JobView: Redaction._job,
    TaskView: Redaction._task,
    Lines: Redaction._lines,
    WhyWaiting: Redaction._why,
    ProcessView: Redaction._process,
    CodeView: Redaction._code,
    HostAcknowledgement: Redaction._acknowledgement,
    HostCode: Redaction._host_code,
    HostView: Redaction._host,
}
_FROM_ADMINS: frozenset[type] = frozenset({JobSpec, ScheduleView})
_FROM_READERS = _FROM_ADMINS | {EventView}
_FROM_OTHERS = frozenset(_RULES)


def hidden_kinds(caller: Caller) -> frozenset[type]:
    """Returns the views that may hold something which the caller must not see."""
    if caller.role == "admin":
        return _FROM_ADMINS
    return _FROM_READERS if caller.reads_all else _FROM_OTHERS


@cache
def may_hold(annotation: Any, kinds: frozenset[type] = _FROM_OTHERS) -> bool:
    """Returns whether a value of this type may be or contain one of these views."""
    if annotation in kinds or annotation in (list, tuple, dict, object, Any):
        return True
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        return bool(_fields_with(annotation, kinds))
    return any(may_hold(inner, kinds) for inner in get_args(annotation))


@cache
def _fields_with(kind: type[Struct], kinds: frozenset[type]) -> tuple[str, ...]:
    return tuple(field.name for field in structs.fields(kind) if may_hold(field.type, kinds))
