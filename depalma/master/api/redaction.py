"""Hides from a response what its caller may not see.

Views of jobs appear in many responses, nested in lists and in other views, and one list mixes the jobs of many users.
If each handler had to redact, a new route could forget it. So `Api.reply` passes every value through here, and views
are found by their types, at any depth. Types whose annotations show that they cannot hold a view are passed on unread.
This module decides to which audience of a view the caller belongs, and model/api/visibility.py says which fields that
audience sees. Sentences that are public but for what they quote are made for the caller at once (model/api/quotes.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache, cached_property, partial
from typing import Any, cast, get_args

from msgspec import NODEFAULT, Struct, structs
from msgspec.structs import replace

from depalma.master.api.caller import Caller
from depalma.master.api.schemas import HostAcknowledgement, HostCode, JobEndings
from depalma.master.state.jobs import Job
from depalma.model import (
    AttemptView,
    CodeView,
    EventView,
    HostView,
    JobSpec,
    JobView,
    ProcessView,
    ScheduleView,
    TaskView,
)
from depalma.model.api.job_views import WhyWaiting
from depalma.model.api.origin_views import OriginStep
from depalma.model.api.quotes import NO_QUOTES
from depalma.model.api.users import HIDDEN
from depalma.model.api.visibility import AUDIENCES, VARIABLES, Audience, audience_of
from depalma.model.data.checkpoints import UnusedCheckpoint
from depalma.model.data.data_sets import DataSetView
from depalma.model.jobs import Dependency
from depalma.model.output.ranking import RankedTask
from depalma.model.software.images import ImageAnswer

#: Returns what is shown instead of a field's value.
_Filter = Callable[[Any], Any]

#: These fields read `(hidden)` if they have a value. Other hidden fields go back to their defaults.
_MASKED: dict[type, tuple[str, ...]] = {
    JobSpec: ("argv", "line", "function"),
    Dependency: ("files",),
    JobView: ("command", "command_line"),
    TaskView: ("error", "cause", "folder"),
    AttemptView: ("reason",),
}


def _hidden(text: str) -> str:
    """Returns the placeholder for a hidden text. An empty text stays empty."""
    return text and HIDDEN


class Redaction:
    """Redacts one response. `find_job` returns the job with an id, or for None the job in the request's path."""

    def __init__(self, caller: Caller, find_job: Callable[[int | None], Job | None]) -> None:
        self._caller = caller
        self._find_job = find_job
        self._kinds = _hidden_kinds(caller.reads_all)

    def of[T](self, value: T) -> T:
        """Returns `value` with every view in it, at any depth, redacted for the caller."""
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

    def _audience(self, job_id: int | None) -> Audience:
        """Returns whether the caller is among the readers of a job, or sees only what everybody sees.

        The owner gets no more than any reader here, so that the web UI can share one view among its watchers.
        """
        if self._caller.reads_all or ((job := self._find_job(job_id)) is not None and self._caller.may_read(job)):
            return Audience.READERS
        return Audience.EVERYBODY

    @cached_property
    def _audience_of_path(self) -> Audience:
        """The caller's audience for the job in the path.

        It is cached, since finding a job by its name scans all jobs.
        """
        return self._audience(None)

    def _audience_of_spec(self, spec: JobSpec, submitted_by: str = "") -> Audience:
        """Returns whether the caller sees a job's spec as its owner, as a reader, or as everybody does."""
        if self._caller.is_owner(spec.user, submitted_by):
            return Audience.OWNER
        return Audience.READERS if self._caller.is_reader(spec.user, readers=spec.readers) else Audience.EVERYBODY

    def _of_job_in_path(self, view: Struct) -> Struct:
        """Redacts a view by the caller's rights to the job in the request's path. This is the default rule."""
        return shown_to(self._audience_of_path, view)

    def _spec(self, spec: JobSpec) -> JobSpec:
        """Hides the fields of a job's spec that the caller may not see."""
        return shown_to(self._audience_of_spec(spec), spec)

    def _schedule(self, view: ScheduleView) -> ScheduleView:
        """Hides the fields of a schedule, and of its job's spec, that the caller may not see."""
        return shown_to(self._audience_of_spec(view.spec, view.by), view)

    def _job(self, view: JobView) -> JobView:
        """Hides the private fields of a job's view, unless the caller may read that job."""
        is_reader = self._caller.is_reader(view.user, view.submitted_by, view.readers)
        if view.archived and not is_reader:  # The archive keeps the sentence for readers, with the error in it.
            view = replace(view, reason=_hidden(view.reason))
        return shown_to(Audience.READERS if is_reader else Audience.EVERYBODY, view)

    def _endings(self, view: JobEndings) -> JobEndings:
        """Redacts the jobs. The folders belong to no job in the path, and are made only of those that may be read."""
        return replace(view, jobs=self.of(view.jobs))

    def _task(self, view: TaskView) -> TaskView:
        """Hides the private fields of a task's view, unless the caller may read its job."""
        return shown_to(self._audience(view.job), view)

    def _unused_checkpoint(self, view: UnusedCheckpoint) -> UnusedCheckpoint:
        """Shows the details only to readers of all jobs, since the checkpoint's job id may have been reused."""
        return shown_to(Audience.READERS if self._caller.reads_all else Audience.EVERYBODY, view)

    def _why(self, view: WhyWaiting) -> WhyWaiting:
        """Redacts the explanation of why a job waits, and the other jobs that it lists."""
        shown = shown_to(self._audience(view.job), view)
        # The jobs in these lists have owners of their own.
        return replace(shown, ahead=self.of(view.ahead), in_the_way=self.of(view.in_the_way))

    def _process(self, view: ProcessView) -> ProcessView:
        """Hides the private fields of a task's process, unless the caller may read the task's job."""
        job = view.task.partition(".")[0]
        return shown_to(self._audience(int(job) if job.isdecimal() else 0), view)

    def _event(self, view: EventView) -> EventView:
        """Hides the details of a webhook's event from non-administrators, and of a job's event from non-readers."""
        audience, detail = self._audience(view.job or 0), view.detail
        if view.kind.startswith("webhook.") and self._caller.role != "admin":
            view = replace(view, detail=detail | {key: HIDDEN for key in ("url", "error") if key in detail})
        elif audience < Audience.READERS:
            view = replace(view, detail=NO_QUOTES.of_event(view.kind, detail))
        return shown_to(audience, view)

    # The reason why a host lags behind the code log quotes the command that failed, or its output. The following rules
    # hide that.

    def _code(self, view: CodeView) -> CodeView:
        """Hides the command of an entry of the code log, and the hosts' reasons for lagging, which may quote it."""
        return replace(view, argv=view.argv and (HIDDEN,), lagging=dict.fromkeys(view.lagging, HIDDEN))

    def _acknowledgement(self, view: HostAcknowledgement) -> HostAcknowledgement:
        """Hides what a command of the code log has printed on a host."""
        return replace(view, output=_hidden(view.output))

    def _host_code(self, view: HostCode) -> HostCode:
        """Hides why a host lags behind the code log, since the reason may quote a failed command or its output."""
        return replace(view, reason=_hidden(view.reason))

    def _host(self, view: HostView) -> HostView:
        """Hides the reason for a host's state if the host is behind the code log: it may quote a failed command."""
        return replace(view, reason=HIDDEN) if view.state in ("lagging", "kicked") else view


#: These views need no redaction: their handlers make them only of jobs that the caller may read.
_OF_READABLE_JOBS = (RankedTask, OriginStep)
_RULES: dict[type, Callable[[Redaction, Any], object]] = {
    **dict.fromkeys(AUDIENCES.keys() - _OF_READABLE_JOBS, Redaction._of_job_in_path),
    JobSpec: Redaction._spec,
    ScheduleView: Redaction._schedule,
    EventView: Redaction._event,
    JobView: Redaction._job,
    JobEndings: Redaction._endings,
    TaskView: Redaction._task,
    UnusedCheckpoint: Redaction._unused_checkpoint,
    WhyWaiting: Redaction._why,
    ProcessView: Redaction._process,
    CodeView: Redaction._code,
    HostAcknowledgement: Redaction._acknowledgement,
    HostCode: Redaction._host_code,
    HostView: Redaction._host,
}
#: These answers use the structs of a specification for something that is not a job.
_NOT_OF_JOBS = (DataSetView, ImageAnswer)


@cache
def _hidden_kinds(reads_all: bool) -> frozenset[type]:
    """Returns the views that may hold something which a caller must not see. All others are passed on unread."""
    if reads_all:
        return frozenset({EventView, *(kind for kind in AUDIENCES if _hides_fields(kind, Audience.READERS))})
    return frozenset(kind for kind in _RULES if kind not in AUDIENCES or _hides_fields(kind, Audience.EVERYBODY))


@cache
def may_hold(annotation: Any, kinds: frozenset[type] = frozenset(_RULES)) -> bool:
    """Returns whether a value of this type may be or contain a view of one of the `kinds`."""
    if annotation in kinds or annotation in (list, tuple, dict, object, Any):
        return True
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        return bool(_fields_with(annotation, kinds))
    return any(may_hold(inner, kinds) for inner in get_args(annotation))


@cache
def _fields_with(kind: type[Struct], kinds: frozenset[type]) -> tuple[str, ...]:
    """Returns the names of a struct's fields that may hold a view of one of the `kinds`."""
    if kind in _NOT_OF_JOBS or kind in _OF_READABLE_JOBS:
        return ()
    return tuple(field.name for field in structs.fields(kind) if may_hold(field.type, kinds))


def shown_to[S: Struct](audience: Audience, view: S) -> S:
    """Returns `view` with every field, at any depth, replaced that the audience may not see.

    The audiences are in model/api/visibility.py. The replacements are values that clients can still decode.
    """
    changes = {}
    kind: type = type(view)
    for name, default, shown in _filters(kind, audience):
        value = getattr(view, name)
        if value is not default:  # Skipping default values saves most of the work in long lists.
            changes[name] = shown(value)
    return structs.replace(view, **changes) if changes else view


def _hides_fields(kind: type, audience: Audience) -> bool:
    """Returns whether a struct of this type may hold something that an audience must not see."""
    return bool(_filters(kind, audience))


def structs_in(annotation: Any) -> Iterator[type[Struct]]:
    """Yields the structs that a type such as `tuple[Layer, ...] | None` names."""
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        yield annotation
    for inner in get_args(annotation):
        yield from structs_in(inner)


@cache
def _filters(kind: type[Struct], audience: Audience) -> tuple[tuple[str, object, _Filter], ...]:
    """Returns the name, the default and the filter of each field that cannot be shown as it is."""
    fields = structs.fields(kind)
    return tuple((field.name, field.default, shown) for field in fields if (shown := _filter(kind, field, audience)))


def _filter(kind: type[Struct], field: structs.FieldInfo, audience: Audience) -> _Filter | None:
    """Returns the function that redacts one field of a struct for an audience; None if the field is shown as it is."""
    if audience < audience_of(kind, field.name):
        if field.required or field.name in _MASKED.get(kind, ()):
            return _masked
        default = field.default_factory() if field.default is NODEFAULT else field.default
        return lambda _: default
    if (kind, field.name) in VARIABLES:
        return lambda variables: dict.fromkeys(variables, HIDDEN)
    if any(_hides_fields(inner, audience) for inner in structs_in(field.type)):
        return partial(_nested, audience)
    return None


def _nested(audience: Audience, value: Any) -> Any:
    """Redacts the structs inside a field's value, which may be a collection of them."""
    match value:
        case Struct():
            return shown_to(audience, value)
        case tuple() | list() | set() | frozenset():
            return type(value)(_nested(audience, each) for each in value)
        case dict():
            return {key: _nested(audience, each) for key, each in value.items()}
    return value


def _masked(value: Any) -> Any:
    """Returns a placeholder of the same type as `value`, which reveals at most whether the value was empty."""
    match value:
        case str():
            return value and HIDDEN
        case [str(), *_]:
            return (HIDDEN,)
        case Struct():
            return structs.replace(value, **{name: _masked(each) for name, each in structs.asdict(value).items()})
    return type(value)()
