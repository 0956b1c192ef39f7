"""Every pair of the large features works on a real cluster, or is refused at submission with a reason.

A job for each pair would be slow, so the jobs use a few larger sets of features. Two tests check what the sets cover.
"""

from __future__ import annotations

import json
import runpy
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from itertools import combinations, permutations
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from depalma import Client, DepalmaError, JobHandle, LocalCluster, Rejected
from tests.support.gpus import Device, Nvml
from tests.support.user_projects import package_index, pyproject, uv_variables, write
from tests.system.calm import START_S, STEADY

PROBE = Path(__file__).with_name("feature_probe.py")
#: Classes of a module that cannot be imported are sent by value, as those of a script are.
CLASSES = runpy.run_path(str(PROBE))
WAIT_S, VALUE_BYTES = 60, 1_500_000
#: For each feature, the options that ask for it and what the probe must see of it. The probe goes in this order.
FEATURES: dict[str, tuple[dict[str, Any], object]] = {
    "checkpoint": ({"checkpoint": "ckpt", "retries": 1}, "saved"),
    "project": ({"project": "."}, ["1.0", "0.1"]),
    "data_set": ({"data": ["images"]}, "cat"),
    "gpus": ({"gpus": 1}, "GPU-only"),
    "futures": ({}, VALUE_BYTES),
    "sandbox": ({}, "hidden"),
    "hosts": ({"hosts": 2}, "member\n"),
    "ports": ({"ports": "web"}, "laptop\n"),
    "kept_workers": ({}, None),
}
#: With these each call has a process of its own, as docs/python/models.md says.
NEVER_KEPT = {"hosts"}


def without(*left_out: str) -> tuple[str, ...]:
    return tuple(feature for feature in FEATURES if feature not in left_out)


#: In a large set, one feature could work only because another one has prepared something, such as a directory.
SMALL_SETS = [
    ("checkpoint", "project", "data_set", "kept_workers"),
    ("checkpoint", "gpus", "futures", "ports"),
    ("project", "gpus", "hosts"),
    ("futures", "sandbox", "kept_workers"),
    ("data_set", "sandbox", "hosts", "ports"),
]
#: In each of these pairs, one feature switches the other off.
RIVALS = [("hosts", "kept_workers"), ("ports", "kept_workers")]
#: The sets of features that each kind of job is run with.
SETS = {
    "map": [*SMALL_SETS, tuple(FEATURES), without(*NEVER_KEPT), *RIVALS],
    "executor": [without("hosts"), without("hosts", "kept_workers")],
    "command": [tuple(name for name in features if name != "kept_workers") for features in (*SMALL_SETS, FEATURES)],
}
#: The features that each kind of job can have.
OFFERED = {"map": tuple(FEATURES), "executor": without("hosts"), "command": without("kept_workers")}


def covers(kind: str, features: tuple[str, ...], wanted: set[str]) -> bool:
    """Returns whether a set has the wanted features, and no further feature that switches one of them off."""
    switched_off_by = {} if kind == "command" else {"kept_workers": NEVER_KEPT, "futures": {"hosts"}}
    rivals = [switched_off_by[feature] for feature in wanted if feature in switched_off_by]
    return wanted <= set(features) and all((rival - wanted).isdisjoint(features) for rival in rivals)


@pytest.mark.parametrize("kind", SETS)
def test_each_pair_of_features_is_in_some_set(kind: str) -> None:
    for pair in combinations(OFFERED[kind], 2):
        assert any(covers(kind, features, set(pair)) for features in SETS[kind]), f"no set has {pair}"


@pytest.mark.parametrize("kind", ["map", "command"])
def test_each_feature_is_also_used_without_each_other_one(kind: str) -> None:
    for used, absent in permutations(OFFERED[kind], 2):
        candidates = [features for features in SETS[kind] if absent not in features]
        assert any(covers(kind, features, {used}) for features in candidates), f"no set has {used} without {absent}"


@dataclass
class Lab:
    shared: Client
    ann: Client  #: has a personal token, so her tasks run in a sandbox
    token_file: str

    def client_for(self, features: tuple[str, ...]) -> Client:
        return self.ann if "sandbox" in features else self.shared

    def probe_for(self, features: tuple[str, ...]) -> Any:
        return CLASSES["KeptProbe" if "kept_workers" in features else "Probe"](features, self.token_file)


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    directory = tmp_path_factory.mktemp("pairs")
    driver = Nvml(directory / "driver", Device("GPU-only", "NVIDIA A100-SXM4-80GB", 80))
    with package_index(directory / "index") as index, pytest.MonkeyPatch.context() as patch:
        for name, value in uv_variables(index, directory / "cache").items():
            patch.setenv(name, value)
        patch.setenv("LD_LIBRARY_PATH", str(driver.directory))
        patch.chdir(write(directory / "project", {"pyproject.toml": pyproject("lab", "apple<2"), "rate": "0.1"}))
        with (
            LocalCluster(masters=1, agents=2, slots=2, settings=STEADY, start_s=START_S) as cluster,
            cluster.client() as shared,
            Client(cluster.masters, token=shared.add_user("ann").token, ca=cluster.ca) as ann,
        ):
            # The stand-in is to count as a card of each host, as if they were two machines.
            cluster.kill("h2", signal.SIGTERM)
            next(each for each in cluster.processes if each.id == "h2").argv.remove("--no-cards")
            cluster.restart("h2", wait_s=START_S)
            shared.add_data("images", write(directory / "images", {"label": "cat"}))
            shared.set_data("images", readers="all")
            yield Lab(shared, ann, cluster.token_file)
        assert cluster.leftovers == []


def options_for(features: tuple[str, ...]) -> dict[str, Any]:
    placement = {} if "hosts" in features else {"on_host": "h1", "max_running": 1}
    return placement | {name: value for feature in features for name, value in FEATURES[feature][0].items()}


def expected_of(features: tuple[str, ...]) -> dict[str, object]:
    return {feature: FEATURES[feature][1] for feature in features if feature != "kept_workers"}


def finish(client: Client, job: JobHandle, features: tuple[str, ...]) -> None:
    """Visits the servers of the job's tasks, if they have any, and waits until the job has succeeded."""
    try:
        for task in job.tasks() if "ports" in features else ():
            with (
                client.forward(job, task=task.index, timeout_s=WAIT_S) as web,
                socket.create_connection(("127.0.0.1", urlsplit(web.url).port), WAIT_S) as connection,
            ):
                connection.sendall(b"laptop\n")
                assert connection.recv(100) == b"laptop\n"
        assert job.wait(WAIT_S).state == "succeeded"
    except Exception as error:
        error.add_note("\n".join([*job.explain(), *job.explain(0)]))
        job.cancel()  # It would hold the room that the next test needs.
        for task in job.tasks():
            with suppress(DepalmaError):  # A task that has never started has no output.
                error.add_note(f"stderr of task {task.index}:\n{job.logs(task.index, 'stderr')}")
        raise


def held_future(client: Client, features: tuple[str, ...]) -> Future[bytes]:
    """Returns the future of a call on the other host. That call has the features too, as far as an executor can."""
    options = options_for(tuple(set(features) - {"hosts"})) | {"on_host": "h2"}
    executor = client.executor(hold=True, **options)
    future = executor.submit(bytes, VALUE_BYTES)
    executor.shutdown(wait=False)
    return future


def check_results(seen: list[dict[str, object]], features: tuple[str, ...]) -> None:
    if "kept_workers" in features:
        models = {each.pop("kept_workers") for each in seen}
        assert len(models) == (1 if NEVER_KEPT.isdisjoint(features) else 2)
    assert seen == [expected_of(features)] * 2


@pytest.mark.parametrize("features", SETS["map"], ids="+".join)
def test_a_map(lab: Lab, features: tuple[str, ...]) -> None:
    client = lab.client_for(features)
    future = held_future(client, features) if "futures" in features else None
    items = [future] if "hosts" in features else [future, future]  # Either way there are two tasks.
    if future and "hosts" in features:
        with pytest.raises(Rejected, match=r"with `hosts` cannot take futures as arguments: pass their result\(\)"):
            client.map(lab.probe_for(features), items, **options_for(features))
        client.release(future.job_id)
        items = [future.result(WAIT_S)]

    job = client.map(lab.probe_for(features), items, **options_for(features))
    if future:
        client.release(future.job_id)

    finish(client, job, features)
    check_results(list(job.results()), features)


@pytest.mark.parametrize("features", SETS["executor"], ids="+".join)
def test_an_executor(lab: Lab, features: tuple[str, ...]) -> None:
    client, probe = lab.client_for(features), lab.probe_for(features)
    future = held_future(client, features)

    executor = client.executor(initializer=getattr(probe, "setup", None), **options_for(features))
    calls = [executor.submit(probe, future) for _ in range(2)]
    client.flush()
    executor.shutdown(wait=False)
    client.release(future.job_id)

    finish(client, client.job(calls[0].job_id), features)
    check_results([call.result(WAIT_S) for call in calls], features)


@pytest.mark.parametrize("features", SETS["command"], ids="+".join)
def test_a_command(lab: Lab, features: tuple[str, ...]) -> None:
    client, options = lab.client_for(features), options_for(features)
    if "futures" in features:
        source = client.command(["truncate", "--size", str(VALUE_BYTES), "made"], outputs=["made"], hold=True)
        options["inputs"] = [f"job:{source.id}"]

    job = client.command(["python3", "-", lab.token_file, *features], stdin=PROBE.read_bytes(), **options)
    if "futures" in features:
        source.release()
    finish(client, job, features)

    seen = [json.loads(job.logs(task.index)) for task in job.tasks()]
    assert seen == [expected_of(features)] * options.get("hosts", 1)
