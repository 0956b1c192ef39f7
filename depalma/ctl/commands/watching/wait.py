"""`wait`: waits for jobs and says how they ended."""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import TYPE_CHECKING, NoReturn

import click

from depalma.client.routes.jobs import endings_unless_refused
from depalma.ctl import failures, graphs, ids
from depalma.ctl.command import command
from depalma.ctl.interruptions import watching
from depalma.ctl.option_values import DURATION
from depalma.ctl.render.computed_anew import findings
from depalma.ctl.render.eta import EtaLines, estimate, tasks_over
from depalma.ctl.render.failed_tasks import failure_report, with_failure_groups
from depalma.ctl.render.job_ending import ending, exit_code
from depalma.ctl.render.output import print_document, print_json
from depalma.ctl.render.text_format import duration
from depalma.ctl.render.working_directories import tell_directories
from depalma.ctl.session import CliSession
from depalma.ctl.waiting import WaitingNotice, wait_for
from depalma.model.output.lines import MAX_CONTENTS
from depalma.model.task_states import FINAL_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobDirectoriesJson, JobViewJson


@command(
    "wait",
    examples=(
        "depalmactl wait 42",
        "depalmactl wait 40-45 --timeout 10m",
        "depalmactl wait last && echo all well",
        "depalmactl wait 42 -o json | jq .exit_code",
    ),
)
@click.option(
    "--timeout", "limit_s", type=DURATION, metavar="TIME", help="Stop waiting after this time, with exit code 124."
)
@click.argument("jobs", nargs=-1, required=True, type=ids.JOBS, metavar="JOB…")
@click.pass_obj
def wait(session: CliSession, jobs: tuple[list[str], ...], limit_s: float | None) -> None:
    """Wait until jobs have ended, and exit with their exit code.

    With several jobs, the first one that did not succeed gives the code. 128+n means signal n, 124 means that --timeout
    has passed, and 125 that Depalma itself failed. If the cluster stops answering, this keeps trying for five minutes.
    """
    session.passes_job_code = True
    wait_and_exit(session, ids.resolve(session, jobs), limit_s=limit_s)


def wait_and_exit(
    session: CliSession, jobs: Sequence[int], *, limit_s: float | None = None, eta: bool = False
) -> NoReturn:
    """Waits for the jobs, prints how they ended, and exits with the code of the first that did not succeed."""
    views = wait_and_print(session, jobs, limit_s=limit_s, eta=eta)
    views = graphs.name_failures(session, views) or views
    sys.exit(next((exit_code(session, view) for view in views if view["state"] != "succeeded"), 0))


def wait_and_print(
    session: CliSession, jobs: Sequence[int], *, limit_s: float | None = None, eta: bool = False
) -> Sequence[JobViewJson]:
    """Waits for the jobs, prints how they ended, and returns them."""
    deadline = None if limit_s is None else time.monotonic() + limit_s
    views = []
    directories: dict[int, JobDirectoriesJson | None] = {}
    unfinished = deque(jobs)
    while unfinished:
        job = unfinished[0]
        with watching(unfinished), watcher_for(session, eta=eta) as watcher:
            view = wait_for(session, job, deadline=deadline, watcher=watcher)
        unfinished.popleft()
        if view["state"] not in FINAL_STATES:
            tasks = view["tasks"]
            done = tasks["total"] - tasks["queued"] - tasks["running"]
            raise failures.Failure(
                f"job {job} has not ended after {duration(limit_s)} ({done} of {tasks['total']} done); it continues",
                exit_code=failures.WAIT_TIMED_OUT,
                code="wait_timed_out",
            )
        views.append(view)
        if unfinished and not view["archived"]:  # The next jobs may have ended too, and one request brings many.
            with watching(unfinished):
                ended = session.run(endings_unless_refused(islice(unfinished, MAX_CONTENTS)))
            if ended:
                views += ended["jobs"]
                directories |= {unfinished.popleft(): each for each in ended["folders"]}
    print_endings(session, views, directories)
    return views


def print_endings(
    session: CliSession, views: Sequence[JobViewJson], directories: Mapping[int, JobDirectoriesJson | None] = {}
) -> None:
    """Prints how the jobs ended. For programs, one job gives one object; several give a list."""
    for view in views:
        # In a job of several tasks, each warning begins with its task already.
        source = f"job {view['id']}: " if len(views) > 1 and view["tasks"]["total"] == 1 else ""
        tell_directories(session, {**view, "warnings": [source + text for text in view["warnings"]]}, directories)
    if session.structured:
        documents = [with_failure_groups(session, view) for view in views]
        if session.output == "jsonl":
            for document in documents:
                print_json(document)
        else:
            print_document(session, documents[0] if len(documents) == 1 else documents)
    elif not session.quiet:
        for view in views:
            report, failure = failure_report(session, view), view["failure"]
            is_reason_told = failure is not None and view["reason"].endswith(failure["cause"])
            session.narrate(
                "\n".join([*report, ending(view, with_reason=not is_reason_told), *findings(session, view)])
            )


@contextmanager
def watcher_for(
    session: CliSession, *, eta: bool = False, may_draw: bool = True
) -> Iterator[Callable[[JobViewJson], None] | None]:
    """Yields what shows a job's progress on stderr: a bar where a user looks at it, else lines if `eta` asks."""
    if session.quiet or session.structured or not (may_draw and sys.stderr.isatty()):
        yield EtaLines() if eta else None
        return
    from depalma.client.output.progress_bar import ProgressBar

    def draw(view: JobViewJson) -> None:
        tasks, job, ahead = view["tasks"], view["id"], estimate(view, time.time())
        failed = f", {tasks['failed']} failed" if tasks["failed"] else ""
        amount = f"{tasks_over(view)}/{tasks['total']} {ahead.text() if ahead else ''}".rstrip()
        # The way back is shown all the time, because nobody reads a terminal after it is closed.
        note = f"{waiting.text(view)}\njob {job} continues if you leave; to get back: depalmactl wait {job}".lstrip()
        bar.draw(f"job {job} {view['state']}{failed}", ahead.fraction if ahead else 0, amount, note=note)

    waiting = WaitingNotice(session)
    with ProgressBar(color=session.color, redirects=True) as bar:
        yield draw
