"""Programs that were written against the previous release run with this one, but for what it removes on purpose."""

from __future__ import annotations

import json
import re
from copy import deepcopy

import pytest

from tests.compat.comparison import Facts, Surface, broken
from tests.compat.surface import SURFACES, surface

#: What this release removes on purpose, as patterns of `section: place`. The changelog names each with its successor.
REMOVED = (
    r"http: GET /v1/exec/\{\w*\}",
    r"http: POST /v1/jobs/\{\w*\}/(exec|tunnel|attach) answer\.path",
    r"http: GET /v1/tasks/\{\w*\}/files answer\.warning",
    r"python: \S*\(keep_state\)",
)
#: What may now be an object where it was `true`, and so is still true to a program. The changelog names these too.
WIDENED = (r"http: POST /v1/schedules answer\.spec\.script", r"python: depalma\.model\.JobSpec\.script")
#: Attributes that the manual did not name, and that are now methods.
REPLACED = (r"python: depalma\.(Async)?Client\.origin\(result\)",)


def test_all_that_the_previous_release_offered_is_there_or_was_removed_on_purpose() -> None:
    (recorded,) = SURFACES.glob("*.json")
    problems = broken(json.loads(recorded.read_text(encoding="utf-8")), surface())
    excused = {pattern: [line for line in problems if re.match(f"{pattern}: is gone", line)] for pattern in REMOVED}
    excused |= {pattern: [line for line in problems if re.match(pattern, line)] for pattern in REPLACED}
    excused |= {
        pattern: [line for line in problems if re.match(f"{pattern}: may be an object", line)] for pattern in WIDENED
    }

    lost = [line for line in problems if not any(line in lines for lines in excused.values())]
    assert not lost, f"offered by {recorded.stem}, and not kept:\n" + "\n".join(lost)
    assert [pattern for pattern, lines in excused.items() if not lines] == []


SMALL: Surface = {
    "python": {
        "lib": {".Client": {"gives": ["@<lib.Client>"]}},
        "lib.Client": {
            "()": {},
            "(url)": {"position": 0, "keyword": True},
            ".job": {"is": "function", "gives": ["@<lib.Client.job()>"]},
            ".job(id)": {"position": 0, "keyword": True, "required": True},
        },
        "lib.Client.job()": {".state": {"gives": ["'done'", "'failed'"]}, ".code": {"gives": ["int"]}},
    },
    "commands": {
        "ctl jobs": {
            "--output": {"takes": ["'json'", "'yaml'"], "names": ["-o"], "environment": "CTL_OUTPUT"},
            "--tag": {"takes": ["string"], "repeatable": True},
        }
    },
    "http": {"POST /jobs": {"body": {"takes": ["@<job>"]}}, "job": {".argv": {"takes": ["array of string"]}}},
    "metrics": {"tasks_total": {"type": {"is": "counter"}, "label state": {}}},
}


def test_the_same_and_more_is_no_break() -> None:
    more = deepcopy(SMALL)
    more["python"]["lib.Client"] |= {
        ".jobs": {"is": "function", "gives": ["int"]},
        ".jobs(user)": {"position": 0, "required": True},
        "(token)": {"keyword": True},
    }
    more["python"]["lib.Client.job()"][".state"]["gives"].append("'lost'")
    more["commands"]["ctl jobs"]["--output"]["takes"] = ["string"]
    more["http"]["job"][".argv"]["takes"].append("null")
    assert broken(SMALL, SMALL) == []
    assert broken(SMALL, more) == []


def test_another_name_of_a_class_that_nobody_types_is_no_break() -> None:
    renamed = json.loads(json.dumps(SMALL).replace("lib.Client.job()", "lib.Client.another()[]"))
    assert broken(SMALL, renamed) == []
    del renamed["python"]["lib.Client.another()[]"][".code"]
    (problem,) = broken(SMALL, renamed)
    assert problem.startswith("python: lib.Client.job().code: is gone")


@pytest.mark.parametrize(
    ("section", "owner", "member", "facts", "said"),
    [
        ("python", "lib.Client", ".job", None, "lib.Client.job: is gone: a program that uses it ends with an Attr"),
        ("python", "lib.Client", "(url)", None, "lib.Client(url): is gone"),
        ("python", "lib.Client", "(url)", {"position": 1, "keyword": True}, "lib.Client(url): had position 0, now 1"),
        ("python", "lib.Client", "(url)", {"position": 0}, "lib.Client(url): has no name any more"),
        ("python", "lib.Client", ".job(user)", {"required": True}, "lib.Client.job(user): is new and has to be given"),
        (
            "python",
            "lib.Client",
            ".job",
            {"is": "coroutine function"},
            "lib.Client.job: was function, now coroutine function",
        ),
        ("python", "lib.Client.job()", ".code", {"gives": ["int", "None"]}, "lib.Client.job().code: may be None"),
        ("python", "lib.Client.job()", ".state", {"gives": ["'done'"]}, "lib.Client.job().state: is never 'failed'"),
        ("commands", "ctl jobs", "--tag", None, "ctl jobs --tag: is gone: a script that uses it ends with exit code 2"),
        ("commands", "ctl jobs", "--tag", {"takes": ["string"]}, "ctl jobs --tag: can be given once only"),
        ("commands", "ctl jobs", "--user", {"required": True}, "ctl jobs --user: is new and has to be given"),
        ("commands", "ctl jobs", "--output", {"takes": ["'json'"]}, "ctl jobs --output: no longer takes 'yaml'"),
        ("http", "job", ".argv", {"takes": ["array of string"], "required": True}, "job.argv: has to be given now"),
        ("http", "job", ".user", {"takes": ["string"], "required": True}, "job.user: is new and has to be given"),
        ("http", "job", ".argv", {"takes": ["string"]}, "job.argv: no longer takes array of string"),
        ("metrics", "tasks_total", "label state", None, "tasks_total label state: is gone: dashboards"),
    ],
)
def test_a_break_is_told_by_name(section: str, owner: str, member: str, facts: Facts | None, said: str) -> None:
    changed = deepcopy(SMALL)
    changed[section][owner].pop(member, None)
    if facts is not None:
        changed[section][owner][member] = facts
    assert f"{section}: {said}" in "\n".join(broken(SMALL, changed))


def test_an_owner_that_is_gone_is_told_once() -> None:
    changed = deepcopy(SMALL)
    del changed["metrics"]["tasks_total"]
    (problem,) = broken(SMALL, changed)
    assert problem.startswith("metrics: tasks_total: is gone")
