"""What users see of all that is stored: each read of the HTTP interface that shows it, and how two such sets differ."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import shlex
from collections.abc import Iterator
from typing import Any

from tests.compat.stored_cluster import StoredCluster

FINAL = {"succeeded", "failed", "cancelled", "timed_out", "lost"}
#: The name of the job whose result cannot be read without an agent.
ON_ITS_HOST = "not-durable"
#: Fields that are not compared, by the beginning of the path, and why.
MOVING = {
    "/": {"leader": "of refusals: elections"},
    "/v1/hosts": {
        "load": "measured now",
        "last_seen_s": "an age",
        "state": "no agent is connected yet, so a host that was up is soon suspect",
        "reason": "of the state",
        "since": "of the state",
    },
    "/v1/data": {"hosts": "only those that are connected"},
    "/v1/gpus": {
        "busy_percent": "measured now", "memory_used_bytes": "measured now",
        "state": "away until an agent of this release connects; the holders and their shares are compared",
        "reason": "of the state", "free_share": "of the state", "states": "of the state",
    },
    "/v1/groups": {"free_slots": "only of hosts that are connected"},
    "/v1/code/status": {"state": "as of /v1/hosts"},
    "/v1/order": {"usage_s": "of users: grows while tasks run, and is forgotten by and by"},
    "/v1/archive": {"master": "whoever leads", "size_bytes": "of a file that may be laid out anew"},
    "/v1/accounting": {"master": "whoever leads"},
    "/v1/masters": {
        "role": "elections", "term": "elections", "commit_index": "grows with each leader",
        "applied_index": "grows with each leader", "state_hash": "of a state that goes on", "last_contact_s": "an age",
        "version": "the release that opens it", "age_s": "of a backup, which a master soon saves",
        "feature_level": "went with the mixing of releases",
    },
    "/v1/webhooks": {"error": "of the latest try", "failing_since": "of the latest series of tries"},
    "/v1/users": {"used_at": "is recorded once an hour"},
    "/v1/audit": {"next": "more happens"},
    "/v1/events": {"latest": "more happens"},
}  # fmt: skip
#: The owner of a schedule saw these among the names of its variables. They are fields now, which nobody sees.
FORMER_VARIABLES = re.compile(r"DEPALMA_(MAIL_TYPE|MAIL_USER|PARENT|SUBMIT_DIR|SUBMIT_DIR_ID)")


def read_all(cluster: StoredCluster) -> dict[str, Any]:
    """Returns the answers, by path, but for what agents are asked for."""
    answers: dict[str, Any] = {}

    def read(path: str) -> Any:
        answers[path] = answer(cluster, path)
        return answers[path]["body"]

    for job in read("/v1/jobs?all=1&limit=1000")["jobs"]:
        final = job["state"] in FINAL
        for task in read(f"/v1/jobs/{job['id']}/tasks?limit=1000")["tasks"]:
            if final:  # why others wait depends on who is connected
                read(f"/v1/tasks/{task['id']}/explain")
            if job["kind"] == "function" and task["state"] in FINAL and job["name"] != ON_ITS_HOST:
                read(f"/v1/tasks/{task['id']}/result")
            if task["outputs"]:
                read(f"/v1/blobs/{task['outputs']['digest']}")
            if task["checkpoint"]:
                read(f"/v1/blobs/{task['checkpoint']['digest']}")
        if final:
            read(f"/v1/jobs/{job['id']}/explain")
        if final and job["progress"]:
            read(f"/v1/jobs/{job['id']}/progress")
    for entry in read("/v1/code")["entries"]:
        read(f"/v1/code/{entry['index']}/hosts")
        if entry["size"]:
            read(f"/v1/blobs/{entry['digest']}")
    for path in ("code/status", "schedules", "webhooks", "order", "groups", "hosts", "archive", "masters", "users",
                 "data", "gpus", "accounting?since=0&limit=1000"):  # fmt: skip
        read(f"/v1/{path}")
    read(f"/v1/audit?limit={len(cluster.get('/v1/audit', limit=10_000)['entries'])}")
    events = cluster.get("/v1/events", after=0, limit=10_000)["events"]
    assert events[-1]["index"] - events[0]["index"] < 9_999, "one page does not take all events"
    read(f"/v1/events?after=0&limit={events[-1]['index']}")
    lost_at = max(event["at"] for event in events if event["kind"] == "host.lost")
    read(f"/v1/history/marks?since=0&until={lost_at + 1}&limit=1000")
    read(f"/v1/history/moment?at={lost_at - 0.01}")
    return answers


def read_output(cluster: StoredCluster) -> dict[str, Any]:
    """Returns what the tasks of finished jobs have written, by path. Their hosts are there."""
    answers = {}
    for job in cluster.get("/v1/jobs", all=1, limit=1000)["jobs"]:
        if job["state"] in FINAL and job["progress"]:
            path = f"/v1/jobs/{job['id']}/curves?name=loss"
            answers[path] = answer(cluster, path)
        for task in cluster.get(f"/v1/jobs/{job['id']}/tasks", limit=1000)["tasks"] if job["state"] in FINAL else ():
            for stream in ("stdout", "stderr"):
                path = f"/v1/tasks/{task['id']}/logs?stream={stream}"
                answers[path] = answer(cluster, path)
            if task["left_files"]:
                path = f"/v1/tasks/{task['id']}/left-files"
                answers[path] = answer(cluster, path)
    return answers


def answer(cluster: StoredCluster, path: str) -> Any:
    """Returns status and body of a read, without what moves: JSON, short bytes, or size and digest of long ones."""
    status, headers, data = cluster.send("GET", path)
    if "json" in headers.get("Content-Type", ""):
        body = settled(path, json.loads(data))
    elif len(data) > 500:
        body = {"size": len(data), "sha256": hashlib.sha256(data).hexdigest()}
    else:
        body = {"base64": base64.b64encode(data).decode()}
    return {"status": status, "body": body}


def settled(path: str, body: Any) -> Any:
    """Returns an answer without the fields that move by themselves."""
    moving = {name for start, fields in MOVING.items() if path.startswith(start) for name in fields}
    if isinstance(body, dict):
        return {name: settled(path, value) for name, value in body.items() if name not in moving}
    return [settled(path, value) for value in body] if isinstance(body, list) else body


def differences(expected: Any, found: Any, where: str = "") -> Iterator[str]:
    """Yields what is not as expected. A later release may say more, never less: new fields are no difference."""
    if expected == found:
        return
    if isinstance(expected, dict) and isinstance(found, dict):
        for name, value in expected.items():
            if name == "env":
                variables = {key: text for key, text in value.items() if not FORMER_VARIABLES.fullmatch(key)}
                yield from differences(variables, found.get(name, {}), f"{where} {name}")
            elif name == "argv" and found.get("line"):
                yield from differences(value, [found["shell"], "-c", found["line"]], f"{where} {name}")
            elif name == "absent" and found.get("withdrawn_by"):
                continue  # Since 0.8, no host lacks an entry of the code log that a rollback has passed over.
            elif name == "reason" and not value and found.get(name, "").startswith("waits for a host: "):
                continue  # Since 0.8, a job says so if no host takes it now.
            elif name in found:
                if name == "command" and value == _without_quotes(found[name]):
                    continue
                yield from differences(value, found[name], f"{where} {name}")
            else:
                yield f"{where}: {name} is missing (it was {value!r:.200})"
    elif isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found):
        for number, (value, now) in enumerate(zip(expected, found, strict=True)):
            yield from differences(value, now, f"{where}[{number}]")
    elif found != _corrected(expected):
        yield f"{where}: was {expected!r:.300}, is {found!r:.300}"


def _without_quotes(command: Any) -> Any:
    """Before 0.7, a job's `command` lacked the quotes that its words need."""
    try:
        return " ".join(shlex.split(command)) if isinstance(command, str) else command
    except ValueError:  # It is a shell line.
        return command


def _corrected(expected: Any) -> Any:
    """Before 0.5, the explanation of a failed command named its exit code twice."""
    return re.sub(r", (exit code [0-9]+): \1$", r", \1", expected) if isinstance(expected, str) else expected
