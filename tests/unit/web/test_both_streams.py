"""What the masters make of both streams of a task."""

from __future__ import annotations

from depalma.model.output.lines import numbered_by_stream
from depalma.model.output.tail import AttemptTail, OutputTail, pack
from tests.unit.api.conftest import Agent, Bench


def test_a_line_that_the_other_stream_interrupts_is_put_together() -> None:
    stretches = [b"\r10%", b"one\ntw", b"\r20%", b"o\n"]

    lines, from_stderr = numbered_by_stream(b"".join(stretches), 100, map(len, stretches))

    assert (lines, from_stderr) == ([(104, "one"), (108, "two"), (100, "\r10%\r20%")], [100])


async def test_a_kept_tail_has_stderr_last(bench: Bench, agent: Agent) -> None:
    path, job = "/v1/tasks/1.0/output?stream=both", bench.submit()
    bench.assign(job, 0)
    bench.finish(job, 0, tail=OutputTail(pack(AttemptTail(b"first line\nsecond\n", 18, b"error\n", 6))))
    agent.error = "it is no longer kept"
    window = await bench.get(f"{path}&limit=16")

    assert (window["lines"], window["line"], window["stderr"]) == ([[11, "second"], [18, "error"]], 2, [18])
    assert not window["note"], "nothing is missing"
