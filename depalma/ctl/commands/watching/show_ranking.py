"""`show JOB… --sort NAME`: the tasks of one or more jobs in one table."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

from depalma.client.jobs.ranking import fetch_ranking, flat_table
from depalma.ctl.render.csv_output import CSV_FORMATS, write_csv
from depalma.ctl.render.output import is_read_at_terminal, show_rows
from depalma.ctl.render.ranking import doubt_about, piped_ranking_columns, ranking_columns
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import RankedTasksJson


def show_ranking(session: CliSession, jobs: Sequence[int], sort: str, state: str | None, limit: int | None) -> None:
    """Prints the tasks of these jobs, ranked by the reported number `sort`: the first `limit`, or all.

    Errors: Rejected.
    """
    is_csv, name = session.output in CSV_FORMATS, sort.removeprefix("-")
    # Scripts rely on getting only those tasks of a single job that have reported.
    with_all = is_csv or len(jobs) > 1 or state is not None
    ranked = session.run(fetch_ranking(jobs, sort, limit, with_all=with_all, state=state))
    answer: RankedTasksJson = msgspec.to_builtins(ranked)
    tasks = answer["tasks"]
    if is_csv:
        table = flat_table(ranked.tasks)
        write_csv(session.output, list(table), [zip(*table.values(), strict=True)])
    elif len(jobs) == 1 and not is_read_at_terminal(session):
        show_rows(session, tasks, piped_ranking_columns(tasks, name), key="task")
    else:
        show_rows(session, tasks, ranking_columns(tasks, name, of_several_jobs=len(jobs) > 1), key="task")
    if not answer["names"]:
        who = f"job {jobs[0]} has" if len(jobs) == 1 else "these jobs have"
        session.narrate(f"{who} reported no numbers; a task does that with depalma.report(loss=0.3)")
    if tasks and state is None and (doubt := doubt_about(tasks[0], name)):
        session.warn(doubt)
    if answer["total"] > len(tasks):
        session.narrate(f"these are {len(tasks):,} of {answer['total']:,} tasks; --limit shows more")
    for note in answer["notes"]:
        session.warn(clean(note))
