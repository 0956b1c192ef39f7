"""`result`, `logs` and `wait` need few requests for many tasks, many jobs, and the end of a long output."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from depalma import Client, LocalCluster
from depalma.client.http.transport import Request
from tests.system.calm import CALM, START_S
from tests.system.conftest import Ctl


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Iterator[LocalCluster]:
    made = start_cluster(masters=1, agents=1, slots=2, settings=CALM, start_s=START_S)
    yield made
    assert made.stop() == []


@contextmanager
def at_most_requests(client: Client, most: int) -> Iterator[None]:
    def count() -> int:
        text = client.request(Request("GET", "/metrics")).body.decode()
        return sum(map(int, re.findall(r"(?m)^depalma_http_requests_total\S* (\d+)", text)))

    before = count()
    yield
    assert 0 < count() - before <= most


def test_results_come_together_and_large_or_removed_ones_by_themselves(client: Client, ctl: Ctl) -> None:
    job = client.map(lambda n: "x" * 9_000 if n == 3 else None if n == 4 else 1 // (n - 5), range(600)).wait(60)
    expected = [repr("x" * 9_000 if n == 3 else None if n == 4 else 1 // (n - 5)) for n in range(600) if n != 5]
    with at_most_requests(client, 15):
        done = ctl("result", str(job.id), code=1)
    assert done.stdout.splitlines() == expected
    assert "ZeroDivisionError" in done.stderr
    with at_most_requests(client, 15):
        assert ctl("logs", str(job.id)).stdout == ""
    client.remove_jobs(job)
    assert "was removed" in ctl("result", str(job.id), code=None).stderr


def test_the_output_of_a_job_is_that_of_its_single_tasks(client: Client, ctl: Ctl) -> None:
    """The tasks print nothing, a little, more than a report holds, more than the masters keep, and to both streams."""
    lines = ["true", "printf 'a 7\\nb'", "seq 700", "seq 30000", "echo 7 >&2", "echo 17 >&2; echo 7; echo 70 >&2"]
    job = str(client.command(["sh", "-c", "{}"], arguments=lines).wait(60).id)
    for options in ((), ("--both",), ("--stderr",), ("-n", "2"), ("--grep", "7"), ("--grep", "7", "-n", "1")):
        singles = [client.job(job).logs(index, **as_keywords(options)) for index in range(len(lines))]
        if "-n" in options or "--grep" in options:
            singles = [re.sub(r"(?m)^(?=.)", f"{job}.{index}: ", text) for index, text in enumerate(singles)]
        assert ctl("logs", job, *options).stdout == "".join(singles), options


def as_keywords(options: tuple[str, ...]) -> dict[str, object]:
    values = dict(zip(options[::2], options[1::2], strict=False))
    stream = "both" if {"--both", "--grep"} & set(options) else "stderr" if "--stderr" in options else "stdout"
    return {"stream": stream, "grep": values.get("--grep"), "tail": int(values["-n"]) if "-n" in values else None}


def test_waiting_for_many_jobs_asks_only_the_first_failure_for_its_code(client: Client, ctl: Ctl) -> None:
    jobs = [client.command(["sh", "-c", f"exit {code}"]).wait(60).id for code in (0, 7)]
    held = [client.command(["true"], hold=True).id for _ in range(20)]
    client.cancel(*held)
    with at_most_requests(client, 30):
        ctl("wait", "-q", *map(str, jobs + held), code=7)


def test_waiting_for_many_jobs_says_what_waiting_for_each_does(client: Client, ctl: Ctl) -> None:
    lines = ("true", "echo broken >&2; exit 7", "touch left")
    ran = [client.command(["sh", "-c", line], cwd="").wait(60).id for line in lines]
    held = [client.command(["true"], hold=True).id for _ in range(260)]
    client.cancel(*held[:-1])
    assert f"job {held[-1]} has not ended" in ctl("wait", f"{ran[0]}-{held[-1]}", "--timeout", "2s", code=124).stderr
    client.cancel(held[-1])
    singles = "".join(ctl("wait", str(job), code=None).stderr for job in ran)
    assert "left in its scratch directory" in singles
    with at_most_requests(client, 15):
        said = ctl("wait", f"{ran[0]}-{held[-1]}", code=7).stderr
    assert set(said.splitlines()) >= set(singles.splitlines())
    assert re.findall(r"job (\d+) cancelled", said) == list(map(str, held))
    views = json.loads(ctl("wait", str(ran[2]), str(ran[1]), "-o", "json", code=7).stdout)
    assert views[1] == json.loads(ctl("wait", str(ran[1]), "-o", "json", code=7).stdout)
    assert "there is no job 999999" in ctl("wait", str(ran[0]), str(ran[1]), "999999", code=None).stderr


@pytest.mark.parametrize("ending", ["", "\n\n"])
def test_many_last_lines_cost_no_more_requests_than_their_bytes(client: Client, ctl: Ctl, ending: str) -> None:
    job = client.command(["sh", "-c", 'seq 300000; printf "\\377é$0"', ending], array=2).wait(60)
    lines = [f"{line}\n" for line in job.logs(0).removesuffix("\n").split("\n")]
    for count in (2_000, 2_001, 200_000, len(lines) - 1, len(lines), 10**6):
        with at_most_requests(client, 6):
            assert job.logs(0, tail=count).splitlines(keepends=True) == lines[-count:]
    assert "".join(job.follow(0, tail=3_000)).rstrip() == "".join(lines[-3_000:]).rstrip()
    assert job.logs(0, tail=3_000, stream="stderr") == ""
    printed = ctl("logs", str(job.id), "-n", "3000").stdout.splitlines(keepends=True)
    assert printed == [f"{job.id}.{index}: {line}" for index in (0, 1) for line in lines[-3_000:]]
    rows = json.loads(ctl("logs", f"{job.id}.0", "-n", "3000", "-o", "json").stdout)
    assert [row["text"] + "\n" for row in rows] == lines[-3_000:]
    assert rows[0]["offset"] == sum(map(len, lines[:-3_000]))


def test_the_last_matches_do_not_cost_the_earlier_ones(client: Client) -> None:
    job = client.command(["seq", "-f", "step %.0f loss", "300000"]).wait(60)
    with at_most_requests(client, 10):
        assert job.logs(0, tail=2, grep="LOSS") == "step 299999 loss\nstep 300000 loss\n"
    lines = job.logs().splitlines(keepends=True)
    # Each search begins within a line, whose rest has the text too. The rare text is only in the first lines.
    for text, count in (("loss", 1_928), ("loss", 10_000), ("000 ", 40), ("step 1 ", 2)):
        assert job.logs(tail=count, grep=text) == "".join([line for line in lines if text in line][-count:])


@pytest.mark.long
def test_output_that_was_cut_is_reported_also_among_many_tasks(start_cluster, ctl: Ctl) -> None:
    small = start_cluster(masters=1, agents=1, settings=CALM | {"output_limit_bytes": 1_000}, start_s=START_S)
    access = {"DEPALMA_MASTERS": ",".join(small.masters), "DEPALMA_TOKEN_FILE": small.token_file}
    with small:
        for command in (("map", "--print", "seq {}", ":::", "1", "1000", "2"), ("logs", "1")):
            assert "bytes in the middle are missing" in ctl(*command, env=access, code=None).stderr
