"""Runs lines of Python as functions on a real agent."""

from __future__ import annotations

import pickle
from typing import Any

import msgspec

from depalma.model import JobSpec, Report
from depalma.model.protocols.agents import Assignment
from tests.support.fake_leader import AgentProcess, FakeLeader


class Slot:
    """An agent with one slot. Each source text is a task, and its result is what it has assigned to `it`."""

    def __init__(self, leader: FakeLeader, agent: AgentProcess) -> None:
        self.leader = leader
        self.agent = agent
        self.job = 0  #: the newest one

    def new_job(self) -> int:
        self.job += 1
        return self.job

    def module(self, name: str, source: str) -> None:
        path = self.agent.root / f"code/trees/0/{name}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(source)

    async def calls(self, spec: JobSpec, arguments: list[tuple[Any, ...]]) -> list[Any]:
        """Runs the tasks of one job, each after the report of the one before, and returns their values."""
        values = []
        for task in self._tasks(spec, arguments):
            await self.leader.assign(task)
            report = await self.report(task.task)
            assert report.outcome == "succeeded", report.error
            assert report.result is not None
            values.append(pickle.loads(report.result.inline))
        return values

    async def run(self, *sources: str, **fields: Any) -> list[Any]:
        return await self.calls(*_evaluating(sources, fields))

    async def start(self, *sources: str, **fields: Any) -> None:
        """Assigns all tasks of a job at once."""
        await self.leader.assign(*self._tasks(*_evaluating(sources, fields)))

    async def report(self, task: int = 0) -> Report:
        return await self.leader.report((self.job, task, 1), for_s=90.0)

    async def output(self, task: int = 0, stream: str = "stdout") -> bytes:
        return (await self.leader.ask_output((self.job, task, 1), stream)).data

    def _tasks(self, spec: JobSpec, arguments: list[tuple[Any, ...]]) -> list[Assignment]:
        self.leader.job(self.new_job(), msgspec.structs.replace(spec, count=len(arguments)))
        return [Assignment(self.job, n, 1, 1, pickle.dumps((None, each, {}))) for n, each in enumerate(arguments)]


def _evaluating(sources: tuple[str, ...], fields: dict[str, Any]) -> tuple[JobSpec, list[tuple[Any, ...]]]:
    programs = [f"import os, sys; it = None\n{source}" for source in sources]
    spec = JobSpec(kind="function", function="builtins:eval", **{"client": "tests", **fields})
    return spec, [(f"exec({program!r}) or it", {}) for program in programs]
