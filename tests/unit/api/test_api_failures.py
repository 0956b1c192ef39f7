"""What explains a failure: when its blobs are gone, and when the task has run again."""

from __future__ import annotations

from depalma.model import OutputTail, Payload


async def test_without_its_blobs_and_after_a_retry(bench):
    bench.host_up()
    job = bench.submit(arguments=Payload(digest="a" * 64, size_bytes=9))
    bench.assign(job, 0)
    bench.finish(job, 0, outcome="failed", exit_code=127, tail=OutputTail(digest="b" * 64))
    failure = (await bench.get(f"/v1/jobs/{job}"))["failure"]
    assert (failure["cause"], failure["argument"], failure["stderr"]) == (
        "exit code 127 (command not found)",
        None,
        None,
    )

    await bench.post("/v1/jobs/retry", {"jobs": [job]})
    assert (await bench.get(f"/v1/jobs/{job}"))["failure"] is None
    bench.assign(job, 0)
    bench.finish(job, 0, outcome="failed", exit_code=2)
    ends = [event["failure"] for event in (await bench.get("/v1/events"))["events"] if "finished" in event["kind"]]
    assert [one and one["exit_code"] for one in ends] == [None, None, 2, 2]
