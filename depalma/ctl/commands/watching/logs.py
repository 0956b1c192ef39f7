"""`logs`: the output of tasks."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import batched, chain
from typing import TYPE_CHECKING

import click

from depalma.client.api_call import ApiCall
from depalma.client.jobs.graph_steps import step_of
from depalma.client.output.task_output import BOTH, INCOMPLETE, AttemptOutput, Line, Search, WholeOutput
from depalma.client.routes import job_output
from depalma.client.routes import jobs as job_routes
from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.failures import Failure
from depalma.ctl.follow_output import follow_task
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import Row, is_read_at_terminal, print_document, print_json
from depalma.ctl.render.text_format import clean, count, listed
from depalma.ctl.session import CliSession
from depalma.ctl.task_contents import with_contents
from depalma.ctl.waiting import say_why_it_waits
from depalma.errors import Rejected
from depalma.model.task_states import FINAL_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import TaskViewJson

_LINES_AT_ONCE = 1_000


@command(
    "logs",
    examples=(
        "depalmactl logs -f 42",
        "depalmactl logs -n 20 42.7  # task 7 of job 42",
        "depalmactl logs last --grep error  # the newest job",
    ),
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new output until the job has ended.")
@click.option(
    "-n", "--tail", "last", type=Whole(0, 10**9), metavar="N", help="Print only the last N lines of each task."
)
@click.option("--grep", "text", metavar="TEXT", help="Print only lines with this plain text, from both streams.")
@click.option("--case", "match_case", is_flag=True, help="Make the search case-sensitive.")
@click.option("--stdout", is_flag=True, help="Print only stdout.")
@click.option("--stderr", is_flag=True, help="Print only stderr.")
@click.option("--both", is_flag=True, help="Print both streams, also into a pipe or a file.")
@click.option("--attempt", type=Whole(1), metavar="N", help="Print this attempt (default: the latest).")
@click.argument("target", type=ids.TARGET_OR_GRAPH, metavar="JOB[.TASK]")
@click.pass_obj
def logs(
    session: CliSession,
    target: ids.Target | ids.Graph,
    follow: bool,
    last: int | None,
    text: str | None,
    match_case: bool,
    stdout: bool,
    stderr: bool,
    both: bool,
    attempt: int | None,
) -> None:
    """Print the output of a job or a graph, one task after the other.

    A terminal gets stdout and stderr together. A pipe or a file gets stdout. If a part of the output is no
    longer kept, the rest is printed, and the exit code is 1.
    """
    search = None if text is None else _search(text, match_case)
    if both or (stdout and stderr):
        stream = BOTH
    elif stdout or stderr:
        stream = "stdout" if stdout else "stderr"
    else:
        stream = BOTH if search else _default_stream(session)
    output = _JobOutput(session, target, stream, attempt)
    if follow:
        output.follow(last, search)
    elif last is None and search is None:
        output.print_all()
    else:
        output.print_lines(last, search)
    output.fail_if_incomplete()
    if not follow:
        output.report_missing()
    if stream == "stdout" and not stdout and last != 0:
        output.mention_stderr()


def _default_stream(session: CliSession) -> str:
    """Returns both streams for a terminal, else stdout: scripts rely on `logs 42 > data.csv` to be stdout alone."""
    return BOTH if is_read_at_terminal(session) else "stdout"


def _search(text: str, match_case: bool) -> Search:
    """Returns the search of `--grep`. Output is matched line by line, so the text must be one line, and not empty."""
    if not text or "\n" in text:
        raise click.BadParameter("give a text of one line", param_hint="'--grep'")
    return Search(text, match_case)


class _JobOutput:
    """Prints one stream of a job or of a task, and remembers what it could not print."""

    def __init__(self, session: CliSession, target: ids.Target | ids.Graph, stream: str, attempt: int | None) -> None:
        self._session = session
        self._steps = target.steps if isinstance(target, ids.Graph) else []
        #: Of a graph, the job that is being read.
        self._job, self._index = (0, None) if isinstance(target, ids.Graph) else (int(target[0]), target[1])
        self._stream = stream
        self._attempt = attempt
        self._has_printed = False
        #: The id of the first task whose output could be read or was followed.
        self._first_readable: str | None = None
        #: The number of tasks that still wait for their first attempt.
        self._not_started = 0
        #: Whether a task has ended without any attempt.
        self._never_started = False
        #: Why output is missing, by the id of its task.
        self._gaps: dict[str, str] = {}

    def _has_several_tasks(self) -> bool:
        if self._steps:
            return True
        return self._index is None and self._session.run(job_routes.job(self._job))["tasks"]["total"] > 1

    def _jobs(self) -> Iterator[int]:
        """Yields the job, or each job of the graph after naming its step on stderr."""
        if not self._steps:
            yield self._job
        for job in self._steps:
            self._job = job["id"]
            self._session.narrate(clean(f"==> {step_of(job)} (job {self._job}) <=="))
            yield self._job

    def follow(self, last: int | None, search: Search | None) -> None:
        """Prints the output of one task after the other as it is written, until the last task has ended."""
        if self._attempt:
            raise click.UsageError("-f always follows the latest attempt: leave out -f or --attempt")
        for task in (task for job in self._jobs() for task in ids.tasks(self._session, job, self._index)):
            if not task["attempt"] and self._first_readable is None:
                say_why_it_waits(self._session, self._job)
            self._first_readable = self._first_readable or task["id"]
            tail = last if task["attempt"] else None  # all output of a task that starts later is new
            chunks = follow_task(self._session, task["id"], self._stream, tail=tail, search=search)
            for chunk in self._unless_unavailable(task["id"], chunks):
                self._write(task["id"], chunk.attempt, chunk.data)
            if not (task["attempt"] or self._has_printed or self._never_started):
                ended = self._session.run(job_routes.task(task["id"]))
                if not ended["attempt"]:
                    self._note_never_started(ended)

    def print_all(self) -> None:
        """Prints all that each started task has written so far. `-o json` and `-o yaml` give one object per task."""
        session, documents = self._session, []
        for task, output in self._started_tasks():
            pieces = self._unless_unavailable(task, _until_empty(session, output.read))
            if session.output in ("json", "yaml"):
                documents.append(self._document(task, output.attempt, b"".join(pieces)))
            else:
                for data in pieces:
                    self._write(task, output.attempt, data)
        if session.output in ("json", "yaml") and (documents or self._index is None):
            print_document(session, documents if self._index is None else documents[0])

    def print_lines(self, last: int | None, search: Search | None) -> None:
        """Prints the last or the matching lines of each task. Errors: Failure if a search finds nothing."""
        session, with_task = self._session, self._has_several_tasks()
        documents: list[Row] = []
        for task, output in self._started_tasks():
            for lines in self._unless_unavailable(task, self._lines(output, last, search)):
                self._has_printed = True
                rows = ({"task": task, "offset": line.offset, "text": line.text} for line in lines)
                if session.output == "jsonl":
                    for row in rows:
                        print_json(row)
                elif session.structured:
                    documents.extend(rows)
                else:
                    prefix = f"{task}: " if with_task else ""
                    click.echo(prefix + "\n".join([line.text for line in lines]).replace("\n", "\n" + prefix))
        if session.output in ("json", "yaml"):
            print_document(session, documents)
        if search and not (self._has_printed or self._gaps):
            hint = " in stdout" if self._stream == "stdout" else ""
            raise Failure(f"no line has {search.text!r}{hint}", code="not_found")

    def fail_if_incomplete(self) -> None:
        """Raises Failure if some of the output that was asked for could not be printed."""
        if self._gaps:
            first, *others = self._gaps
            also = f"; output of {listed(others, limit=5)} is missing too" if others else ""
            code = "log_unavailable" if self._first_readable is None else INCOMPLETE
            raise Failure(clean(self._gaps[first]) + also, code=code)

    def report_missing(self) -> None:
        """Says how many tasks have no output because they have not started.

        Errors: Failure if a single task was asked for and has not started.
        """
        if self._never_started and self._index is not None:
            raise Failure(f"{self._job}.{self._index} has no output", code="not_started")
        advice = f"-f waits for the output, and `depalmactl why {self._job}` gives the reason"
        if self._not_started and self._index is not None:
            raise Failure(f"{self._job}.{self._index} has not started; {advice}", code="not_started")
        if self._not_started:
            self._session.narrate(f"{count(self._not_started, 'task')} not started yet; {advice}")

    def mention_stderr(self) -> None:
        """Explains an empty stdout, if the output went to stderr."""
        session, task = self._session, self._first_readable
        if self._has_printed or task is None or session.quiet or session.structured:
            return
        with suppress(Rejected):
            if session.run(job_output.logs(task, "stderr", attempt=self._attempt, limit=1)).body:
                session.narrate(f"task {task} wrote only to stderr; add --both or --stderr to print that")

    def _started_tasks(self) -> Iterator[tuple[str, AttemptOutput]]:
        """Yields the id and the output of each task that has started, and notes the others for `report_missing`."""
        session, stream = self._session, self._stream
        by_job = (with_contents(session, ids.tasks(session, job, self._index), "output") for job in self._jobs())
        for task, contents in chain.from_iterable(by_job):
            if task["attempt"]:
                attempt = self._attempt or task["attempt"]
                if stream in contents and attempt == task["attempt"]:
                    output: AttemptOutput = WholeOutput(task["id"], stream, attempt, contents[stream])
                else:
                    output = AttemptOutput(task["id"], stream, attempt)
                yield task["id"], output
                if output.gap:
                    self._gaps[task["id"]] = output.gap
            elif task["state"] in FINAL_STATES:
                self._note_never_started(task)
            else:
                self._not_started += 1

    def _note_never_started(self, task: TaskViewJson) -> None:
        """Prints the error, such as an installer's output, of the first task that has ended without an attempt."""
        if not self._never_started:
            lines = [f"task {task['id']} never started ({task['state']})", *task["error"].splitlines()]
            self._session.narrate("\n  ".join(map(clean, lines)))
        self._never_started = True

    def _lines(self, output: AttemptOutput, last: int | None, search: Search | None) -> Iterator[Sequence[Line]]:
        """Yields in batches the lines of an output that match `search`, if given, and only the `last`, if given."""
        if last is not None:
            lines = self._session.run(output.tail(last, search, joined=not self._session.structured))
            yield from batched(lines, _LINES_AT_ONCE, strict=False)
        elif search is not None:
            yield from _until_empty(self._session, lambda: output.find(search))

    def _unless_unavailable[T](self, task: str, items: Iterable[T]) -> Iterator[T]:
        """Yields a task's output. In a whole job, output that is gone fails only after the other tasks are printed."""
        try:
            yield from items
            self._first_readable = self._first_readable or task
        except Rejected as error:
            if self._index is not None or error.code not in ("log_unavailable", INCOMPLETE):
                raise
            self._gaps[task] = str(error)

    def _document(self, task: str, attempt: int | None, data: bytes) -> Row:
        return {"task": task, "attempt": attempt, "stream": self._stream, "text": data.decode("utf-8", "replace")}

    def _write(self, task: str, attempt: int | None, data: bytes) -> None:
        """Prints a piece of a task's output at once: as raw bytes, or as one line of JSON for a structured format."""
        self._has_printed = True
        if self._session.structured:
            print_json(self._document(task, attempt, data))
        else:
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()


def _until_empty[T](session: CliSession, read: Callable[[], ApiCall[T]]) -> Iterator[T]:
    """Runs the API call that `read` makes again and again, and yields each result until one is empty."""
    while piece := session.run(read()):
        yield piece
