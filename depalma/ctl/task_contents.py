"""Fetches the short results and outputs of many tasks together, for commands that print them task by task."""

from __future__ import annotations

from binascii import a2b_base64
from collections.abc import Iterable, Iterator
from itertools import batched
from typing import TYPE_CHECKING, Literal

from depalma.client.output.task_output import BOTH
from depalma.client.routes import job_output
from depalma.ctl.session import CliSession
from depalma.model.output.lines import MAX_CONTENTS
from depalma.model.task_states import FINAL_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import TaskContentsJson, TaskViewJson

#: By `result`, `stdout`, `stderr` and `both`. What is not here has to be asked for with a request of its own.
Contents = dict[str, bytes]


def with_contents(
    session: CliSession, tasks: Iterable[TaskViewJson], of: Literal["result", "output"]
) -> Iterator[tuple[TaskViewJson, Contents]]:
    """Pairs tasks of one job with what the masters have whole of the attempts that these views show."""
    for batch in batched(tasks, MAX_CONTENTS, strict=False):
        ended = [task["index"] for task in batch if task["state"] in FINAL_STATES and task["attempt"]]
        answer = session.run(job_output.contents_unless_refused(batch[0]["job"], ended, of)) if ended[1:] else None
        found = {(one["index"], one["attempt"]): one for one in answer["tasks"]} if answer else {}
        for task in batch:
            yield task, _decoded(found.get((task["index"], task["attempt"]), {}))


def _decoded(found: TaskContentsJson) -> Contents:
    texts = {"result": found.get("result"), "stdout": found.get("stdout"), "stderr": found.get("stderr")}
    contents = {name: a2b_base64(text) for name, text in texts.items() if text is not None}
    streams = contents.get("stdout"), contents.get("stderr")
    if b"" in streams and None not in streams:  # Only the host knows the order of two streams that both have bytes.
        contents[BOTH] = contents["stdout"] + contents["stderr"]
    return contents
