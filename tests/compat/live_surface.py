"""What only a cluster that runs can tell: its OpenAPI document, headers, metrics, what tasks find, exit codes."""

from __future__ import annotations

import io
import re
import socket
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from depalma import Client, LocalCluster
from tests.compat.command_surface import run
from tests.compat.comparison import Owners, Surface
from tests.compat.schema_surface import http_surface

_RUNNER_PREFIXES = ("DEPALMA_TEST_", "DEPALMA_FUZZ_", "DEPALMA_BROWSER_", "DEPALMA_CHAOS_")
_SCRIPT = """#!/bin/sh
#SBATCH --job-name=variables --array=0-0 --ntasks=1 --cpus-per-task=1
#DEPALMA --gang=1
env
"""


def live_surface(directory: Path) -> Surface:
    """Returns what a cluster of one master and one agent offers."""
    with LocalCluster(masters=1, agents=1, directory=directory / "cluster") as cluster, cluster.client() as client:
        # It is for an event that does not happen here, so nothing is sent.
        client.add_webhook("silent", cluster.masters[0], kinds=["cluster.restored"])
        variables = _variables(directory, cluster, client)
        request = urllib.request.Request(f"{cluster.masters[0]}/metrics", headers=_token(cluster))
        with urllib.request.urlopen(request, timeout=10) as answer:
            headers, metrics = list(answer.headers), answer.read().decode()
        http = http_surface(client.get("/v1/openapi.json"))
        http["every answer"] = {f"header {name}": {} for name in sorted(headers) if name.startswith("Depalma-")}
        return {
            "http": http,
            "metrics": _metrics(metrics),
            "environment": {"a task": {name: {} for name in variables}},
            "exit codes": {"depalmactl": {name: {"is": code} for name, code in _exit_codes(directory, cluster)}},
        }


def _token(cluster: LocalCluster) -> dict[str, str]:
    return {"Authorization": f"Bearer {Path(cluster.token_file).read_text().strip()}"}


def _variables(directory: Path, cluster: LocalCluster, client: Client) -> list[str]:
    script = directory / "variables.sh"
    script.write_text(_SCRIPT)
    code, said = run([*_to(cluster), "submit", "--wait", str(script)])
    assert code == 0, said
    names = re.findall(r"^((?:DEPALMA|SLURM)\w*)=", client.job(client.jobs()[0].id).logs(), re.MULTILINE)
    # The task also inherits the variables of the test runner, which no release offers.
    return sorted(name for name in names if not name.startswith(_RUNNER_PREFIXES))


def _metrics(text: str) -> Owners:
    """Returns each metric with its type and its labels, and the values of `reason`, which alerts choose by."""
    found: Owners = {}
    for name, kind in re.findall(r"^# TYPE (\w+) (\w+)$", text, re.MULTILINE):
        samples = re.findall(rf"^{name}(?:_bucket)?\{{(\w+)=\"([^\"]*)\"\}}", text, re.MULTILINE)
        labels = sorted({f"label {label}" for label, _ in samples})
        reasons = sorted({f'reason="{value}"' for label, value in samples if label == "reason"})
        found[name] = {"type": {"is": kind}, **{part: {} for part in (*labels, *reasons)}}
    return found


class _Interrupted(io.StringIO):
    def write(self, _text: str) -> int:
        raise KeyboardInterrupt


def _exit_codes(directory: Path, cluster: LocalCluster) -> Iterator[tuple[str, int]]:
    wrong = directory / "wrong"
    wrong.write_text("wrong")
    wrong.chmod(0o600)
    to = _to(cluster)
    with socket.socket() as silent:  # bound, and nobody listens
        silent.bind(("127.0.0.1", 0))
        nowhere = [
            "--timeout", "0.05", "--masters", f"http://127.0.0.1:{silent.getsockname()[1]}", "--token-file", str(wrong),
        ]  # fmt: skip
        for situation, words in {
            "done": [*to, "jobs"],
            "failed": ["config", "check", str(wrong)],
            "usage": ["jobs", "--nosuch"],
            "no such job": [*to, "show", "999"],
            "no master": [*nowhere, "jobs"],
            "refused": ["--masters", cluster.masters[0], "--token-file", str(wrong), "jobs"],
            "run: the job's own": [*to, "run", "--", "sh", "-c", "exit 7"],
            "run: signal 9": [*to, "run", "--", "sh", "-c", "kill -9 $$"],
            "run: no master": [*nowhere, "run", "--", "true"],
            "wait: time is over": [*to, "wait", "--timeout", "0.01", "last"],
        }.items():
            if situation.startswith("wait"):
                assert run([*to, "submit", "--hold", "--", "true"])[0] == 0
            yield situation, run(words)[0]
    yield "Ctrl-C", run([*to, "jobs"], stdout=_Interrupted())[0]


def _to(cluster: LocalCluster) -> list[str]:
    return ["--masters", cluster.masters[0], "--token-file", cluster.token_file]
