"""Every option takes every path to a job, by the command line and by Python, and the jobs are equal.

The cases come from the table of options. The API and the state are real, and no agent runs the jobs.
"""

from __future__ import annotations

import asyncio
import json
import os
import pickle
import re
import shlex
import sys
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from click.testing import CliRunner
from msgspec.structs import asdict, replace

from depalma import Client
from depalma.client.options import FunctionOptions, JobOptions
from depalma.client.submission import specs
from depalma.client.submission.job_fields import OptionError, fields_of
from depalma.ctl.main import cli
from depalma.errors import Rejected
from depalma.master.state.commands import TickSchedule
from depalma.model.attempts.in_task import AGENT_SOCKET, JOB_USER
from depalma.model.jobs import OPTIONS, Dependency, JobSpec, Parent
from depalma.model.options import Option

pytestmark = pytest.mark.one_python


class Sample(NamedTuple):
    typed: str | bool  #: on the command line; True for a switch
    value: Any  #: the same in Python
    needs: tuple[str, ...] = ()  #: the options without which this one is refused


BY_KIND = {
    "switch": Sample(True, True), "text": Sample("abc", "abc"), "texts": Sample("abc", ["abc"]),
    "whole": Sample("17", 17), "wholes": Sample("17", [17]), "number": Sample("2", 2), "size": Sample("3G", 3 << 30),
    "duration": Sample("2h", 7200), "moment": Sample("@1000000000", 10**9), "counts": Sample("abc=2", {"abc": 2}),
}  # fmt: skip
#: For the options that do not take every value of their kind. Job 1 always exists.
BY_KEYWORD = {
    "after": Sample("1:any", "1:any"),
    "after_each": Sample("1", 1),
    "alternatives": Sample("gpu-memory=1G,tape=1", [{"gpu_memory": "1G", "resources": {"tape": 1}}]),
    "array": Sample("1,3-5%2", "1,3-5%2"),
    "by": Sample("{/.}", "{/.}", ("each_file",)),
    "checkpoint": Sample("a/../ckpt/", "a/../ckpt/"),
    "checkpoint_every_s": Sample("1m", 60, ("checkpoint",)),
    "checkpoint_exit_code": Sample("85", 85, ("checkpoint",)),
    "code_index": Sample("0", 0),
    "cwd": Sample("~/x", "~/x"),
    "each_file": Sample("job:1/a/../*.txt", "job:1/a/../*.txt"),
    "entrypoint": Sample("", ""),  # A program needs an image.
    "no_reuse": Sample(True, True, needs=("reuse",)),
    "env": Sample("A=1", {"A": "1"}),
    "gang": Sample("all", "all"),
    "uses": Sample("abc", ["abc"], ("project", "python")),
    "idle_gpu_s": Sample("1h", 3600, ("gpus",)),
    "mail_type": Sample("END,fail", ["end", "fail"]),
    "mail_user": Sample("ann@example.org,bob", ["ann@example.org", "bob"]),
    "memory": Sample("1G..4G", "1G..4G"),
    "project": Sample(".", ".", ("python",)),
    "python": Sample(sys.executable, sys.executable),
    "readers": Sample("all", ["all"]),
    "restartable": Sample(True, False),
    "resume_on_timeout": Sample("3", 3, ("timeout_s",)),
    "share": Sample("all", ["all"], ("ports",)),
    "signal": Sample("usr1@2m", "usr1@2m"),
    "stderr": Sample("err.txt", "err.txt", ("cwd",)),
}
PYTHON_KEYWORDS = {*JobOptions.__annotations__, "cwd", "array"}
#: These need a host and a server: see test_user_projects.py and test_images.py in tests/system.
CASES = [option for name, option in OPTIONS.items() if name in PYTHON_KEYWORDS - {"packages", "image"}]


def sample_of(option: Option) -> Sample:
    return BY_KEYWORD.get(option.keyword) or BY_KIND[str(option.kind)]


def flag_of(option: Option) -> str:
    return max(option.flags, key=len)


class Lab:
    """Both clients of one master. Their calls block, so tests make them in a thread."""

    def __init__(self, bench: Any, client: Client) -> None:
        self.master, self.client, self.loop = bench.master, client, asyncio.get_running_loop()

    def ctl(self, *words: object, code: int = 0) -> str:
        result = CliRunner().invoke(cli, list(map(str, words)))
        assert result.exit_code == code, result.output
        return result.output

    def last(self) -> int:
        return max(self.master.state.jobs)

    def newest(self, _submission: object = None) -> JobSpec:
        return self.master.state.jobs[self.last()].spec

    def tick(self, name: str) -> JobSpec:
        async def apply() -> None:
            at = self.master.state.schedules[name].next_at
            self.master.apply(TickSchedule(name, at, at + 1, True, time.time()))

        return self.newest(asyncio.run_coroutine_threadsafe(apply(), self.loop).result())


@pytest.fixture
async def lab(bench: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Lab]:
    (here := tmp_path / "here").mkdir()
    (here / "abc").write_text("a file for --input and --stdin")
    (here / ".gitignore").write_text("graph.yaml\njob.sh\npyproject.toml\n")  # The snapshots have to be equal.
    monkeypatch.chdir(here)
    monkeypatch.setenv("DEPALMA_MASTERS", bench.url)
    monkeypatch.setenv("DEPALMA_TOKEN", bench.master.secrets.token)
    for name in ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME"):
        monkeypatch.setenv(name, str(tmp_path / name))
    bench.submit()
    client = Client()
    yield Lab(bench, client)
    await asyncio.to_thread(client.close)


class Trip:
    """Takes one option along each path. `expected` is the job that `client.command` makes of it."""

    def __init__(self, lab: Lab, option: Option) -> None:
        self.lab, self.client, self.option = lab, lab.client, option
        given = [OPTIONS[name] for name in (*sample_of(option).needs, option.keyword)]
        self.keywords = {one.keyword: sample_of(one).value for one in given}
        self.typed = {flag_of(one)[2:]: sample_of(one).typed for one in given if one.usage}
        self.words = [f"--{flag}" if text is True else f"--{flag}={text}" for flag, text in self.typed.items()]
        if option.keyword == "data":
            self.client.add_data("abc", ".")
        self.plain = lab.newest(self.client.command(["true"]))
        self.plain_id = lab.last()
        self.expected = lab.newest(self.client.command(["true"], **self.keywords))
        self.id = lab.last()

    def has(self, command: str) -> bool:
        return bool(self.option.usage) and command not in self.option.not_in

    def check(self, _submission: object, *, but: tuple[str, ...] = (), expected: JobSpec | None = None) -> None:
        """Compares the newest job. Without a name, jobs are called after their script, schedule or key."""
        expected = expected or self.expected
        differing = {field: getattr(expected, field) for field in {"name", "graph", *but} - {self.option.field}}
        assert asdict(self.lab.newest()) | differing == asdict(expected)

    def submit(self) -> None:
        assert self.option.is_used_by(self.expected)
        if self.has("submit"):
            assert self.lab.newest(self.lab.ctl("submit", *self.words, "--", "true")) == self.expected
        if "each_file" in self.keywords:  # It takes the place of the arguments.
            self.check(self.lab.ctl("map", *self.words, "true"))
        elif self.has("map"):
            self.check(self.lab.ctl("map", *self.words, "true", ":::", "a"), but=("arguments", "columns", "by"))

    def show(self) -> None:
        listed = {one.field: one.label for one in self.client.job(self.id).view().asked.options}
        if self.option.label and self.option.form is None:  # Those of the forms have rows of their own.
            assert re.search(rf"(?m)^{listed[self.option.field]} +\S", self.lab.ctl("show", self.id))

    def script(self) -> None:
        if self.has("submit") and self.option.keyword != "inputs":  # The script itself is sent among the inputs.
            Path("job.sh").write_text(f"#DEPALMA {shlex.join(self.words)}\ntrue\n")
            place = [] if "cwd" in self.keywords else ["--in-scratch"]
            self.check(self.lab.ctl("submit", *place, "job.sh"), but=("argv", "script", "inputs"))

    def settings(self) -> None:
        if self.has("submit"):
            lines = [f"{flag} = {json.dumps(text)}" for flag, text in self.typed.items()]
            Path("pyproject.toml").write_text("\n".join(["[tool.depalma]", *lines]))
            self.check(self.lab.ctl("submit", "--", "true"))
            Path("graph.yaml").write_text("jobs: {abc: {command: ['true']}}")
            self.check(self.lab.ctl("submit", "-f", "graph.yaml"))
            Path("pyproject.toml").unlink()

    def graph(self) -> None:
        graph = self.client.graph()
        graph.command("one", ["true"], **self.keywords)
        self.check(graph.submit())
        Path("graph.yaml").write_text(json.dumps({"jobs": {"one": {"command": ["true"], **self.keywords}}}))
        self.check(self.lab.ctl("submit", "-f", "graph.yaml"))

    def schedule(self) -> None:
        if not self.option.scheduled:
            with pytest.raises(Rejected, match="in a schedule"):
                self.client.add_schedule("a", "@daily", ["true"], **self.keywords)
            if self.has("cron"):
                assert "not for a schedule" in self.lab.ctl("cron", "add", "b", "@daily", *self.words, "true", code=2)
            return
        self.client.add_schedule("a", "@daily", ["true"], **self.keywords)
        self.check(self.lab.tick("a"))
        assert self.lab.newest().name == self.keywords.get("name", "a")
        if self.has("cron"):
            self.lab.ctl("cron", "add", "b", "@daily", *self.words, "--", "true")
            self.check(self.lab.tick("b"))

    def like(self) -> None:
        # A copy belongs to the user who submits it.
        copy = replace(self.expected, user=self.plain.user) if self.option.copied else self.plain
        if self.option.field == "no_reuse":  # The `reuse` beside it is copied.
            copy = replace(self.expected, no_reuse=False)
        self.check(self.client.submit_like(self.id), expected=copy)
        self.check(self.lab.ctl("submit", "--like", self.id), expected=copy)
        if self.has("submit"):
            self.check(self.lab.ctl("submit", "--like", self.plain_id, *self.words))
        if self.option.field == "project" or self.keywords.keys() - JobOptions.__annotations__.keys():
            with pytest.raises(TypeError, match=r"keeps the project|unknown option '(cwd|array)'"):
                self.client.submit_like(self.plain_id, **self.keywords)
        else:
            self.check(self.client.submit_like(self.plain_id, **self.keywords))

    def change(self, command: str, method: Callable[..., object]) -> None:
        if not (self.option.changeable or (command == "set" and self.option.keyword in ("name", "tags"))):
            with pytest.raises(TypeError, match="cannot be changed"):
                method(self.id, **self.keywords)
            if self.words:
                assert flag_of(self.option) in self.lab.ctl(command, self.id, self.words[-1], code=2)
            return
        needed = dict(self.keywords)
        own = {self.option.keyword: needed.pop(self.option.keyword)}
        for change in (lambda job: method(job, **own), lambda job: self.lab.ctl(command, job, self.words[-1])):
            job = self.client.command(["true"], **needed).id
            if command == "retry":
                self.client.cancel(job)
            self.check(change(job))

    def retry_unchanged(self) -> None:
        job = self.client.command(["true"], **self.keywords).id
        self.client.cancel(job)
        # A deadline for the start counts from the submission, so a retry lifts it.
        self.check(self.client.retry(job), expected=replace(self.expected, start_within_s=0, task_start_within_s=0))

    def nested(self) -> None:
        in_task = {
            AGENT_SOCKET: f"depalma-test-{os.getpid()}", JOB_USER: "parent", "DEPALMA_JOB_ID": "1",
            "DEPALMA_TASK_INDEX": "0", "DEPALMA_ATTEMPT": "1", "DEPALMA_FENCE": "7",
        }  # fmt: skip
        expected = replace(self.expected, parent=Parent(1, 0, 1, 7), user=self.keywords.get("user", "parent"))
        with pytest.MonkeyPatch.context() as patch:
            for name, value in in_task.items():
                patch.setenv(name, value)
            self.check(self.client.command(["true"], **self.keywords), expected=expected)
            if self.has("submit"):
                self.check(self.lab.ctl("submit", *self.words, "--", "true"), expected=expected)


@pytest.mark.parametrize("option", CASES, ids=lambda option: option.keyword)
async def test_every_path_gives_the_same_job(lab: Lab, option: Option) -> None:
    def travel() -> None:
        trip = Trip(lab, option)
        for path in (trip.submit, trip.show, trip.script, trip.settings, trip.graph, trip.schedule, trip.like):
            path()
        trip.change("set", lab.client.set_jobs)
        trip.change("retry", lab.client.retry)
        trip.retry_unchanged()
        trip.nested()

    await asyncio.to_thread(travel)


@pytest.mark.parametrize(
    "name", sorted(OPTIONS.keys() & FunctionOptions.__annotations__.keys() - {"stdout", "stderr", "durable"})
)
def test_an_inner_parallel_needs_nothing_of_the_callers_machine(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from depalma.integrations.joblib_backend import DepalmaBackend  # The first stage has no joblib.

    monkeypatch.setattr(
        "depalma.common.own_variables.inherited", os.environ.copy
    )  # Those that pytest has set would travel.
    options = {name: "sub" if name == "cwd" else sample_of(OPTIONS[name]).value}
    expected = specs.function_job("m:f", [], options=options if OPTIONS[name].nested else {})
    sent = pickle.dumps(DepalmaBackend(**options).get_nested_backend()[0])
    monkeypatch.chdir(tmp_path)
    inner = specs.function_job("m:f", [], options=pickle.loads(sent)._options)
    assert inner == expected
    assert (inner.project_options, inner.inputs, inner.spec.outputs) == ({}, None, ())


def test_the_error_of_an_option_names_it_as_data_also_after_pickling() -> None:
    with pytest.raises(OptionError, match=r"^alternatives\.0\.memory: 'much' given") as raised:
        fields_of({"alternatives": [{"memory": "much"}]})
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.keyword, str(error)) == ("alternatives", f"alternatives.0.memory: {error.problem}")


@pytest.mark.parametrize("name", ["cpus", "scratch", "cwd", "inputs", "outputs", "checkpoint"])
async def test_a_job_of_a_graph_runs_where_a_single_job_would(lab: Lab, name: str) -> None:
    def submit() -> None:
        option, sample = OPTIONS[name], sample_of(OPTIONS[name])
        Path("step").touch()
        Path("graph.yaml").write_text(json.dumps({"jobs": {"step": {"command": ["./step"], name: sample.value}}}))
        single = lab.newest(lab.ctl("submit", flag_of(option), sample.typed, "--", "./step"))
        assert bool(single.submit_directory) == (name == "cpus")
        of_graph = lab.newest(lab.ctl("submit", "-f", "graph.yaml")).submit_directory
        assert (of_graph and of_graph.path) == (single.submit_directory and single.submit_directory.path)

    await asyncio.to_thread(submit)


@pytest.mark.parametrize("option", ["--cwd=/data", "--in-scratch", "--output=a.png", "--cpus=2"])
async def test_the_copy_of_a_script_runs_where_a_new_job_would(lab: Lab, option: str) -> None:
    def submit() -> None:
        Path("job.sh").write_text("true\n")
        new = lab.newest(lab.ctl("submit", option, "job.sh"))
        assert lab.newest(lab.ctl("submit", "job.sh")).submit_directory
        assert lab.newest(lab.ctl("submit", "--like", "last", option)).submit_directory == new.submit_directory

    await asyncio.to_thread(submit)


@pytest.mark.parametrize(
    ("words", "keywords", "changed"),
    [
        (
            "--output=o --checkpoint=c",
            {"outputs": "o", "checkpoint": "c"},
            {"outputs": ("sub/o",), "checkpoint": "sub/c"},
        ),
        ("--label= --tag=", {"labels": [], "tags": []}, {"labels": (), "tags": ()}),
        ("--memory=2K", {"memory": 2048}, {"memory_bytes": 2048, "memory_max_bytes": 0}),
        ("--input=job:2", {"inputs": "job:2"}, {"after": (Dependency(2, files="."),)}),
    ],
)
async def test_a_copy_differs_only_in_what_was_given(lab: Lab, words: str, keywords: Any, changed: Any) -> None:
    def submit() -> None:
        Path("sub").mkdir()
        os.chdir("sub")
        Path("file").touch()
        job = lab.client.command(
            ["true"],
            project="..",
            python=sys.executable,
            inputs="file",
            outputs="x",
            labels="a",
            tags="b",
            memory="1K..9K",
        )
        expected = replace(lab.newest(), **changed)
        assert lab.newest(lab.client.submit_like(job, **keywords)) == expected
        assert lab.newest(lab.ctl("submit", "--like", job.id, *words.split())) == expected

    await asyncio.to_thread(submit)
