"""Client and command line need nothing that only POSIX has."""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

from depalma import Client, LocalCluster
from tests.system.one_master import small_cluster  # noqa: F401

PROGRAM = """
from depalma import Client
from helpers import double
with Client() as client, client.executor() as ex:
    print("doubled", client.submit(double, 1).result(), *ex.map(double, [2]), *client.map(double, [3]).results())
    print("large", len(client.submit(double, bytes(2_000_000)).result()))
"""
COMMANDS = """
--help
context add lab {masters} --token-file {token_file}
context ls
exec {job} -- echo inside the task
ps
cancel {job}.0
run -- echo hello from afar
submit --input data --output copy -- cp data/note copy
wait last
result last --output fetched
map --wait 'echo item {{}}' ::: a b
logs last
submit script.sh
jobs
show last
why last
host ls
master ls
code add helpers.py
events
usage --by job
top
snapshot save backup
"""


def test_a_days_work_without_posix(
    cluster: LocalCluster, client: Client, environment: dict[str, str], tmp_path: Path, wait_until: Any
) -> None:
    (tmp_path / "helpers.py").write_text("def double(x): return 2 * x\n")
    (tmp_path / "script.sh").write_text("#!/bin/sh\ntrue\n")
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "note").write_text("there and back")
    job = client.command(["sleep", "600"])
    wait_until(lambda: job.tasks("running"))
    lines = COMMANDS.format(masters=cluster.masters[0], token_file=cluster.token_file, job=job.id).strip().splitlines()
    done = subprocess.run(
        [sys.executable, Path(__file__).with_name("without_posix.py"), PROGRAM, json.dumps([*map(shlex.split, lines)])],
        env={**environment, "USERNAME": "ann"}, cwd=tmp_path, input="", capture_output=True, text=True, timeout=100,
    )  # fmt: skip
    # It goes on to the first command that fails: the last, which reads a master's files.
    assert done.stderr.endswith("run it on one of them\n['snapshot', 'save', 'backup']: exit code 1\n"), done.stderr
    for words in ("doubled 2 4 6", "large 4000000", "inside the task", "hello from afar", "item b"):
        assert words in done.stdout
    assert [path.read_text() for path in (tmp_path / "fetched").rglob("copy")] == ["there and back"]
