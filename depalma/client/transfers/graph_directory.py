"""Writes the jobs behind a result as a directory: a graph's file, and the code and inputs of its steps (ADR 0097)."""

from __future__ import annotations

import os
import posixpath
import re
import shutil
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from depalma import items
from depalma.client.api_call import ApiCall
from depalma.client.routes import job_output
from depalma.client.submission.graph_text import VALUE_OF, comment, step_text
from depalma.client.submission.item_sources import Texts, sheet_of, texts_of
from depalma.client.submission.tables import BadItems
from depalma.client.transfers import blobs, result_files
from depalma.client.transfers.graph_inputs import GRAPH_FILE, SETTINGS_FILE, GraphInputs, NoStep
from depalma.client.transfers.task_archives import fetch_archive
from depalma.client.transfers.trees import download_tree
from depalma.common.files import merging
from depalma.errors import Rejected
from depalma.model.data.each_file import MAX_FILES, giver_of
from depalma.model.data.path_claims import below, start_of
from depalma.model.jobs import Dependency, JobSpec, Payload, Script, script_of
from depalma.model.submission.best_tasks import best_text
from depalma.model.submission.graph_steps import StoredStep, options_of, pairs_by_position
from depalma.model.submission.item_names import default_by
from depalma.model.submission.map_rows import NamedRow, Row, row_in
from depalma.model.submission.scripts import script_place
from depalma.model.submission.typed_commands import ONE_VALUE, typed_words

if TYPE_CHECKING:
    from depalma.client.routes.json_types import ResultOriginJson

_SHIELD = "This file keeps the defaults of a project around this directory away from the graph."


def write_graph(origin: ResultOriginJson, directory: str | os.PathLike[str], env: Iterable[str] = ()) -> ApiCall[Path]:
    """Fills a new or empty directory, and returns the graph's file. Only the variables in `env` get their values.

    Errors: FilesMissing, after all else was written, if the graph may not give the same results; ArchiveError,
    FileExistsError, OSError, Rejected.
    """
    target = Path(directory)
    if os.path.lexists(target) and (not target.is_dir() or any(target.iterdir())):
        raise FileExistsError(f"{target} exists already; name a new or empty directory")
    taken = {source for step in origin["steps"] for source in step["takes"]}
    jobs = [step["id"] for step in origin["steps"] if step["id"] not in taken] or [origin["steps"][-1]["id"]]
    steps = msgspec.convert((yield from job_output.stored_steps(jobs, env))["steps"], list[StoredStep])
    writer = _Writer(merging.hidden_place_for(target, "graph"), steps)
    shutil.rmtree(writer.top, ignore_errors=True)  # A program that was killed may have left it.
    writer.top.mkdir(parents=True)
    try:
        yield from writer.write(jobs)
        merging.replace_files(writer.top, target.resolve())
    finally:
        shutil.rmtree(writer.top, ignore_errors=True)
    if writer.gaps:
        lines = [f"{target / GRAPH_FILE} is written, but it is incomplete:", *writer.gaps]
        raise result_files.FilesMissing("\n  ".join(lines), code="output_incomplete")
    return target / GRAPH_FILE


class _Writer:
    """Writes one directory."""

    def __init__(self, top: Path, steps: Sequence[StoredStep]) -> None:
        self.top = top
        self.gaps: list[str] = []
        self._steps = steps
        self._specs = {one.job: msgspec.convert(one.spec, JobSpec) for one in steps if one.spec}
        self._snapshots = {one.project.source for one in self._specs.values() if one.project}
        self._names = _names_of(steps)
        self._running: set[int] = set()  #: the jobs that have become steps
        self._inputs = GraphInputs(top)
        # These are of the present step.
        self._job = 0
        self._doubts: list[str] = []
        self._notes: list[str] = []

    def write(self, results: Sequence[int]) -> ApiCall[None]:
        """Fetches the files of all steps, and writes the graph's file."""
        texts = []
        for step in self._steps:
            texts.append((yield from self._text_of(step)))
        heading = comment(f"How job {', '.join(map(str, results))} was made. To make it again, go to this directory:")
        heading += f"#   depalmactl submit --wait -f {GRAPH_FILE}\n"
        heading += comment("This graph is INCOMPLETE; the comments below say where.") * bool(self.gaps)
        (self.top / GRAPH_FILE).write_text(f"{heading}jobs:\n" + "\n".join(texts), "utf-8", newline="\n")
        (self.top / SETTINGS_FILE).write_text(comment(_SHIELD))

    def _text_of(self, stored: StoredStep) -> ApiCall[str]:
        """Returns the lines of a job in the file. If it cannot be a step, they are all comments."""
        self._job, self._doubts, self._notes = stored.job, list(stored.doubts), [f"job {stored.job}"]
        self._inputs.step = self._names[stored.job]
        name, spec, obstacles, text = self._names[stored.job], self._specs.get(stored.job), [*stored.obstacles], ""
        if spec and spec.kind == "command":
            try:
                text = step_text(name, (yield from self._step(spec)), stored.withheld)
            except (NoStep, Rejected) as error:
                obstacles.append(str(error) if isinstance(error, NoStep) else f"its files cannot be had: {error}")
        self._doubts += (
            f"the value of {one} is not written; its user can add it with --env {one}, or else set {VALUE_OF}{one}"
            for one in stored.withheld
        )
        if obstacles:
            gaps = [f"{name} (job {stored.job}) is no step: {'; '.join(obstacles)}"]
            text = "".join(f"  #{line[1:]}\n" for line in text.split("\n")[:-1])
        else:
            gaps = [f"{name} (job {stored.job}): {doubt}" for doubt in self._doubts]
            self._running.add(stored.job)
        self.gaps += gaps
        return "".join(comment(line, "  ") for line in gaps or ["; ".join(self._notes)]) + text

    def _step(self, spec: JobSpec) -> ApiCall[dict[str, Any]]:
        """Fetches the files of a job, and returns the keys of its step. Errors: NoStep, Rejected."""
        options = options_of(spec)
        step: dict[str, Any] = {"command": options.pop("command"), "input": [], "after": [], "after-each": []}
        if pairs_by_position(spec, self._specs):
            raise NoStep("its tasks have found their partners by position, and those of a step do so by name")
        code, script = "", script_of(spec)
        if spec.project and (spec.project.source or spec.project.environment):
            name = "code" if len(self._snapshots) == 1 else f"code-{self._inputs.step}"
            code = yield from self._inputs.code(self._job, spec.project, name)
        if script:
            step["command"][0] = _word_for(spec, script)
            step["script"] = yield from self._inputs.file(script.name, (yield from _read(script.text)))
        step = {"command": step["command"], **(yield from self._items(spec, step["input"]))} | step
        pinned: list[tuple[str, str]] = []  # What has become an input: its path in a task, and its path here.
        for one in spec.after:
            if one.job in self._running:
                _add_dependency(one, self._names[one.job], step, options)
            elif one.checkpoint or (one.each and (one.files or one.gives_tasks)):
                raise NoStep(f"its tasks need those of {self._names[one.job]}, which is no step")
            elif one.files:
                pinned += (yield from self._results(spec, one)).items()
        for data in spec.data:
            if data.tree and not data.hub:
                pinned.append((data.path or data.name, (yield from self._inputs.tree(data.tree, data.name))))
                self._notes.append(f"{pinned[-1][1]} is version {data.version} of the data set {data.name}")
        for path, _ in pinned if code else ():
            if (self.top / code / below(start_of(spec), path)).is_dir():
                self._doubts.append(f"its input {path} is mixed with the directory of that name in {code}")
        if spec.inputs:
            pinned += (yield from self._inputs.add(spec.inputs, partial(fetch_archive, spec.inputs))).items()
        if len(dict(pinned)) < len(pinned):
            raise NoStep("two of its inputs would have the same name")
        step["input"] += (_input(here, name) for name, here in pinned)
        if spec.stdin:
            step["stdin"] = yield from self._inputs.file(f"{self._inputs.step}.stdin", (yield from _read(spec.stdin)))
        may_run_here = not ((spec.project and spec.project.source) or step["input"] or spec.cwd)
        if may_run_here and (script or re.match(r"\s*[^\s/]+/", typed_words(spec)[0])):
            step["in-scratch"] = True  # A program that lies here would make it run here.
        step |= {"project": code or [], "env": spec.env or []}
        return {key: value for key, value in step.items() if value != []} | options

    def _items(self, spec: JobSpec, inputs: list[str]) -> ApiCall[dict[str, Any]]:
        """Returns the keys that give a step its tasks, and adds the tasks' own files to `inputs`."""
        columns, own, giver = spec.columns or ONE_VALUE, spec.each_file, giver_of(spec)
        keys: dict[str, Any] = {"by": spec.by} if spec.by else {}
        if giver and giver.job in self._running:
            files = {"each-file": f"job:{self._names[giver.job]}/{own.pattern}"} if own and own.pattern else {}
            return files | keys
        if spec.arguments is None:
            if own:
                raise NoStep("it has not got its tasks")
            return keys
        rows = _rows_in(spec, (yield from _read(spec.arguments)))
        if own and own.paths and own.tree:
            if own.pattern:
                above = (yield from self._inputs.tree(own.tree, own.data.name if own.data else "files")) + "/"
                if own.data:
                    self._notes.append(f"{above} is version {own.data.version} of the data set {own.data.name}")
            else:
                places = yield from self._inputs.add(own.tree, partial(download_tree, own.tree))
                above = next((here.removesuffix(name) for name, here in places.items()), "")
            inputs += (f"{above}{path}={path}" if above else path for path in own.paths)
        by, is_named = spec.by, len(rows) <= MAX_FILES and not spec.hosts
        default = default_by(columns, rows, own.paths if own else ()) if is_named else ""
        if default and not by:
            self._doubts.append("its results were in directories with other names than those of the step")
        is_chosen = by != default or (columns.names and not columns.has_default_by)
        keys = {"by": by} if by and is_chosen else {}
        if not columns.names:
            return {"arguments": [list(row) if len(row) > 1 else row[0] for row in rows]} | keys
        sheet = _sheet(columns.names, rows, texts_of(typed_words(spec), {"by": by, "inputs": inputs}))
        return {"csv": (yield from self._inputs.file(f"{self._inputs.step}.csv", sheet))} | keys

    def _results(self, spec: JobSpec, taken: Dependency) -> ApiCall[dict[str, str]]:
        """Fetches what a job took from one that is no step. Returns the paths here, by those in a task."""
        source, name = self._specs.get(taken.job), self._names[taken.job]
        if source is None or (start_of(spec) != "." and source.project and taken.files == "."):
            raise NoStep(f"it needs the files of {name}, which is no step")
        everything = bool(source.checkpoint) or not (spec.reuse or source.reuse)
        here = yield from self._inputs.results(taken, f"results-of-{name}", everything=everything)
        if taken.files != ".":
            return {taken.files: here}
        return {entry: f"{here}/{entry}" for entry in sorted(os.listdir(self.top / here))}


def _names_of(steps: Sequence[StoredStep]) -> dict[int, str]:
    """Returns the name of each job's step: a plain word, which has the job's id if another job has that name too."""
    names: dict[int, str] = {}
    taken = {"last"}
    for step in steps:
        name = re.sub(r"[^\w-]+", "-", step.name[:60]).strip("-")
        name = name if name[:1].isalpha() else f"job-{name or step.job}"
        while name in taken:
            name += f"-{step.job}"
        taken.add(names.setdefault(step.job, name))
    return names


def _word_for(spec: JobSpec, script: Script) -> str:
    """Returns the path by which a step calls a job's script, so that it has the same place. Errors: NoStep."""
    inside = posixpath.relpath(f"/{script.place}", f"/{start_of(spec)}")
    outside = "../" * (start_of(spec).count("/") + 2) + script.name
    for word in (posixpath.normpath(f"{script.beside}/{script.name}"), inside, outside):
        if (posixpath.basename(word), script_place(spec, word)) == (script.name, script.place):
            return word
    raise NoStep("its script was a link to a file of another name")


def _add_dependency(one: Dependency, name: str, step: dict[str, Any], options: dict[str, Any]) -> None:
    """Adds to a step what makes it wait for the step `name`, and take its files or its checkpoint."""

    def source(task: int | None) -> str:
        chosen = task if one.best is None else best_text(one.best)
        return f"job:{name}" if chosen is None else f"job:{name}.{chosen}"

    if one.files:
        step["input"].append(source(one.task) + f"={one.files}" * (one.files != "."))
    if one.checkpoint:
        options["checkpoint"] += f"={source(one.checkpoint_task)}"
    is_implied = one.when == "ok" if one.files or one.gives_tasks else one.checkpoint and one.when == "any"
    if one.each or not (is_implied or one.best is not None):
        step["after-each" if one.each else "after"].append(name if one.when == "ok" else f"{name}:{one.when}")


def _input(here: str, name: str) -> str:
    """Returns the input that gives a task the file `here` under this name, and under no other."""
    return here if here == name and "/" not in here else f"{here}={name}"


def _rows_in(spec: JobSpec, packed: bytes) -> list[Row]:
    """Returns the cells of each item of a job. Errors: NoStep if a list or a sheet would give the tasks others."""
    rows = []
    for position in range(0, items.count(packed), spec.hosts or 1):
        try:
            row, number = row_in(spec.columns or ONE_VALUE, items.read(packed, position).decode())
        except UnicodeDecodeError:
            raise NoStep("an argument of it is not UTF-8") from None
        rows.append(row)
        if number not in (None, len(rows)) or isinstance(row, NamedRow) or spec.first_index:
            raise NoStep("its tasks have their names or numbers from another job")
    return rows


def _sheet(names: Row, rows: list[Row], texts: Texts) -> bytes:
    """Returns a CSV file. Errors: NoStep if a step with these texts would read other rows from it."""

    def cell(text: str) -> str:
        return '"' + text.replace('"', '""') + '"' if re.search(r'[,;\t"\r\n]|\A\s|\s\Z', text) else text

    data = "".join(",".join(map(cell, row)) + "\n" for row in (names, *rows)).encode()
    with suppress(BadItems):
        if sheet_of(data, "", texts, ())[:2] == (rows, names):
            return data
    raise NoStep("a sheet cannot hold its rows")


def _read(payload: Payload) -> ApiCall[bytes]:
    data = bytearray()
    yield from blobs.download(payload, data.extend)
    return bytes(data)
