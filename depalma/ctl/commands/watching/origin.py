"""`origin`: how a result was made."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from depalma.client.jobs.origin import find_origin
from depalma.ctl.command import command
from depalma.ctl.commands.files.origin_graph import save_graph
from depalma.ctl.render.output import print_document, show_ids
from depalma.ctl.render.projects import image_lines, project_lines
from depalma.ctl.render.text_format import clean, count, duration, listed, moment
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import DataVersionJson, OriginRunJson, OriginStepJson, ResultOriginJson

_LISTED = 5


@command("origin", examples=("depalmactl origin figure.png", "depalmactl origin 42", "depalmactl origin 42.7 -o json"))
@click.argument("result", metavar="FILE|JOB[.TASK]|GRAPH")
@click.option("--output", "directory", metavar="DIR", help="Write the steps as a graph, with their code and inputs.")
@click.option("--env", multiple=True, metavar="NAME", help="With --output, write the value of this variable too.")
@click.pass_obj
def origin(session: CliSession, result: str, directory: str | None, env: tuple[str, ...]) -> None:
    """Show the steps behind a result, with their commands, data, code and times.

    A file is found by its bytes, whatever it is called now. If a file and a job have one name, the file is meant.
    """
    found = session.run(find_origin(result, lambda left: session.narrate(f"{count(left, 'task')} left to search")))
    if directory is None and not env:
        show_origin(session, found)
    else:
        save_graph(session, found, directory, env)


def show_origin(session: CliSession, found: ResultOriginJson) -> None:
    """Prints the steps, in the format that was asked for."""
    if session.structured:
        print_document(session, found)
    elif session.output == "name":
        show_ids(session, (step["id"] for step in found["steps"]))
    else:
        click.echo("\n".join(map(clean, _lines(found))))


def _lines(found: ResultOriginJson) -> Iterator[str]:
    """Yields the steps, and then which task has made the file. Code that an earlier step has too is not repeated."""
    first_with: dict[str, int] = {}
    for step in found["steps"]:
        yield _heading(step)
        if step["command"]:
            yield f"  $ {step['command']}"
        yield from (f"  {label}: {text}" for label, text in _facts(step) if text)
        if software := "; ".join(f"{label}: {text}" for label, text in _software(step)):
            first = first_with.setdefault(software, step["id"])
            yield f"  {software}" if first == step["id"] else f"  Code and packages: as in job {first}"
    if found["matches"]:
        made, *others = (f"{one['path']} of task {one['job']}.{one['task']}" for one in found["matches"][:_LISTED])
        yield f"The file is {made}."
        if others:
            more = found["match_count"] - 1 - len(others)
            yield f"Other tasks have the same bytes: {listed(others)}{f' and {more:,} more' if more else ''}."
    if found["unsearched"]:
        yield f"{count(found['unsearched'], 'task')} could not be searched yet, and may have it too; ask again."


def _heading(step: OriginStepJson) -> str:
    """Returns `Job 7 align (alice): task 3 (liver) of 30, ran 2027-01-10 14:02:11 for 3m20s`."""
    if not step["state"]:
        return f"Job {step['id']}: {step['lack']}"
    total, indices, names = step["tasks"]["total"], step["indices"], step["items"]
    items = f" ({listed(names[:_LISTED])}{', …' * (len(names) > _LISTED)})" if names else ""
    if indices is None:
        tasks = count(total, "task") + items if total != 1 or items else ""
    else:
        tasks = f"task {indices[0]}{items} of {total:,}" if len(indices) == 1 else ""
        tasks = tasks or f"{len(indices):,} of {total:,} tasks{items}"
    state = "" if step["state"] == "succeeded" else f"job {step['state'].replace('_', ' ')}"
    runs = [_run_text(step, run) for run in step["runs"]]
    parts = (tasks, state, listed(filter(None, runs), limit=_LISTED), step["lack"])
    title = " ".join(filter(None, (f"Job {step['id']}", step["name"], step["user"] and f"({step['user']})")))
    return f"{title}: {', '.join(filter(None, parts))}"


def _run_text(step: OriginStepJson, run: OriginRunJson) -> str:
    """Returns when tasks have run, and in which job if they were reused."""
    start, end = run["started_at"], run["finished_at"]
    when = f"ran {moment(start)}{f' for {duration(end - start)}' if end else ''}" if start else ""
    text = when if run["job"] == step["id"] else f"reused from job {run['job']}{when and ', which ' + when}"
    return f"{run['tasks']:,} {text}" if text and len(step["runs"]) > 1 else text


def _facts(step: OriginStepJson) -> list[tuple[str, str]]:
    """Returns what a step was given besides its software, with labels. Many of the texts are empty."""
    of_graph = step["graph"]["parameters"] if step["graph"] else {}
    parameters = [f"{name}={value}" for name, value in of_graph.items()]
    inputs = [*(f"job {job}" for job in step["takes"]), *map(_data_text, step["data"]), *step["input_names"]]
    inputs += step["own_files"] or filter(None, [step["each_file"]])
    return [
        ("Parameters", " ".join([*parameters, *{step["argument"]} - {*step["items"], ""}])),
        ("Inputs", listed(inputs, limit=2 * _LISTED)),
        ("Read in place", listed(step["reads"])),
        ("Directory", step["cwd"]),
        ("Variables", listed(step["variables"])),
        ("Only waited for", listed((f"job {job}" for job in step["waited_for"]), limit=_LISTED)),
    ]


def _data_text(data: DataVersionJson) -> str:
    hub = data.get("hub")
    return f"{data['name']} at {hub['commit'][:12]}" if hub else f"data:{data['name']}@{data['version']}"


def _software(step: OriginStepJson) -> list[tuple[str, str]]:
    code_log = [("Code log", f"entry {step['code_index']}")] if step["code_index"] else []
    return [*project_lines(step["project"]), *image_lines(step["image"]), *code_log]
