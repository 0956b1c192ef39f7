"""Which variable wins, and what the processes of one plan have in common."""

from __future__ import annotations

import marshal
import os
import re
from itertools import permutations
from pathlib import Path

import pytest
from msgspec.structs import replace

from depalma.agent.checkpoints.feature import CheckpointFeature
from depalma.agent.core.worker_key import THREAD_VARIABLES, WorkerKey
from depalma.agent.environments.directory import EnvironmentDirectory
from depalma.agent.gangs.feature import GangFeature
from depalma.agent.gpus.feature import GpuFeature
from depalma.agent.hub.cache import confusion_problem
from depalma.agent.hub.feature import HubFeature
from depalma.agent.launch.variables import Source, Variables
from depalma.agent.monitor import submit_directory
from depalma.agent.monitor.fork_exec import SpawnError
from depalma.agent.monitor.mounts import Mounts
from depalma.agent.ports.feature import PortsFeature
from depalma.agent.scratch.feature import FilesFeature
from depalma.agent.workers.worker_handle import WorkerHandle
from depalma.model import JobSpec
from depalma.model.attempts.rendezvous import Roster
from depalma.model.data.hub import HubPin
from depalma.model.data.job_paths import SubmitDirectory
from depalma.model.data.path_claims import data_paths
from depalma.model.jobs import DataVersion, Parent, Payload
from depalma.model.machines.gpus import Card
from tests.support.launch_plans import attempt_of, plan_of


@pytest.mark.parametrize("sources", list(permutations(Source, 2)))
def test_the_stronger_source_wins_in_any_order(sources):
    variables = Variables({"NAME": "inherited"})
    first, second = sources
    variables.set(first, {"NAME": first.name})
    assert bool(variables.winning(second, {"NAME": "of an attempt"})) == (second > first)
    variables.set(second, {"NAME": second.name})
    assert variables.resolve() == {"NAME": max(sources).name}


@pytest.mark.parametrize(
    ("name", "inherited", "of_job", "middle"),
    [
        ("PATH", {"PATH": "/host"}, {"PATH": "/job"}, "/job:"),
        ("PATH", {"PATH": "/host"}, {}, "/host:"),
        ("PATH", {}, {}, f"{os.defpath}:"),
        ("PYTHONPATH", {"PYTHONPATH": "/host"}, {"PYTHONPATH": ""}, ""),
        ("PYTHONPATH", {}, {}, ""),
    ],
)
def test_a_search_path_is_extended_around_the_winner_without_an_empty_entry(name, inherited, of_job, middle):
    variables = Variables(inherited)
    variables.prepend(Source.ACTIVATION, name, "/first")
    variables.append(Source.TASK, name, "/last")
    variables.set(Source.JOB, of_job)
    assert variables.resolve() == {name: f"/first:{middle}/last"}


def test_an_interpreter_starts_with_nothing_that_differs_between_its_jobs():
    env = {"PYTHONPATH": "/other/depalma", "PYTHONHASHSEED": "3"}
    env |= {"PATH": "/other/python", "HOME": "/other/packages", "LONG": "字" * 50_000}
    spec = JobSpec(kind="function", function="m:f", env=env, checkpoint="ckpt", parent=Parent(1, 0, 1, 7))
    plan = plan_of(spec, CheckpointFeature())
    threads = dict.fromkeys(THREAD_VARIABLES, "1")
    assert plan.worker(__file__).variables == {"PYTHONUNBUFFERED": "1", "PYTHONHASHSEED": "3", **threads}


def test_only_a_job_of_an_earlier_release_may_run_in_a_scratch_directory_by_host(tmp_path):
    def start(is_shared):
        directory = SubmitDirectory(str(tmp_path), 5, 9, is_shared=is_shared)
        variables = plan_of(JobSpec(kind="command", argv=("true",), submit_directory=directory)).variables.resolve()
        encoded = {name.encode(): value.encode() for name, value in variables.items()}
        return submit_directory.choose(encoded, "/scratch", Mounts(), None)[0]

    assert start(None) == "/scratch"
    with pytest.raises(SpawnError, match="does not share"):
        start(True)


def test_a_task_learns_its_parent_and_its_directory_but_no_other_option():
    plain = plan_of(JobSpec(kind="command", argv=("true",)))
    options = {
        "parent": Parent(1, 0, 2, 7),
        "submit_directory": SubmitDirectory("/work", 5, 9, is_shared=True),
        "mail_type": ("end",),
    }
    plan = plan_of(replace(plain.spec, **options))
    added = plan.variables.resolve().items() - plain.variables.resolve().items()
    assert dict(added) == {"DEPALMA_PARENT": "1.0.2.7", "DEPALMA_SUBMIT_DIR": "/work", "DEPALMA_SUBMIT_DIR_ID": "5:9"}


def test_facts_of_the_task_that_has_submitted_a_job_do_not_reach_that_job():
    spec = JobSpec(kind="command", argv=("true",), checkpoint="ckpt", env={"OMP_NUM_THREADS": "1"})
    plan = plan_of(spec, CheckpointFeature())
    expected = plan.command(attempt_of(plan), {}).variables
    stale = expected | dict.fromkeys(("DEPALMA_SCRATCH", "DEPALMA_CPUS", "DEPALMA_TASK_ID", "PWD"), "stale")
    plan = plan_of(JobSpec(kind="command", argv=("true",), checkpoint="ckpt", env=stale), CheckpointFeature())
    assert plan.command(attempt_of(plan), {}).variables == expected


def variables_of(assigned, **options):
    features = CheckpointFeature(), PortsFeature({}), HubFeature(), GpuFeature(), GangFeature(None)
    plan = plan_of(JobSpec(kind="command", argv=("true",), **options), *features)
    return plan.command(attempt_of(plan, **assigned), {}).variables


def gang_at(*addresses):
    return {"gang": addresses, "roster": Roster(addresses=addresses, ports=(1,) * len(addresses), master_port=2)}


def test_a_job_does_not_get_what_only_the_task_that_has_submitted_it_holds():
    model = DataVersion("hf://org/model", tree=Payload(digest="a" * 64), hub=HubPin("a" * 40, "b" * 64))
    assigned = {"gpus": (1,), "gang": ("h1",)}
    of_task = variables_of(assigned, checkpoint="ckpt", ports=("web",), gpus=0.5, gang=1, data=(model,))
    kept = variables_of({}, env=of_task).keys() - variables_of({}).keys()
    assert not [name for name in kept if name.startswith(("DEPALMA_", "HF_"))]
    assert variables_of({}, env=of_task | {"HF_HUB_CACHE": "/shared"})["HF_HUB_CACHE"] == "/shared"
    assert variables_of({}, env={"DEPALMA_CHECKPOINT": "/shared"})["DEPALMA_CHECKPOINT"] == "/shared"


def from_hub(address: str, listing: str = "b") -> tuple[DataVersion]:
    return (DataVersion(address, tree=Payload(digest="a" * 64), hub=HubPin("a" * 40, listing * 64)),)


def test_older_variables_do_not_hide_the_cache_of_the_hub(monkeypatch):
    monkeypatch.setenv("TRANSFORMERS_CACHE", "/of/agent")
    monkeypatch.delenv("PYTORCH_TRANSFORMERS_CACHE", raising=False)
    of_task = variables_of({}, data=from_hub("hf://org/model"), env={"SENTENCE_TRANSFORMERS_HOME": "/of/job"})
    assert of_task["TRANSFORMERS_CACHE"] == of_task["SENTENCE_TRANSFORMERS_HOME"] == of_task["HF_HUB_CACHE"]
    assert "PYTORCH_TRANSFORMERS_CACHE" not in of_task  # transformers warns of each that is set.
    nested = variables_of({}, env=of_task)
    assert (nested.get("TRANSFORMERS_CACHE"), nested["SENTENCE_TRANSFORMERS_HOME"]) == (None, "/of/job")


@pytest.mark.parametrize(
    ("env", "usual"),
    [
        ({}, "~/.cache/huggingface/datasets"),
        ({"XDG_CACHE_HOME": "/big"}, "/big/huggingface/datasets"),
        ({"XDG_CACHE_HOME": "/small", "HF_HOME": "/big"}, "/big/datasets"),
        ({"HF_HOME": "/small", "HF_DATASETS_CACHE": "/big"}, "/big"),
    ],
)
def test_prepared_data_sets_stay_on_their_disk_but_apart_for_each_revision(env, usual, monkeypatch):
    for name in ("XDG_CACHE_HOME", "HF_HOME", "HF_DATASETS_CACHE"):
        monkeypatch.delenv(name, raising=False)
    old, new = (variables_of({}, data=from_hub("hf://datasets/a/b", listing), env=env) for listing in "12")
    assert old["HF_DATASETS_CACHE"] != new["HF_DATASETS_CACHE"]
    assert os.path.dirname(new["HF_DATASETS_CACHE"]) == usual
    nested = variables_of({}, data=from_hub("hf://datasets/a/b", "2"), env=old)
    assert nested["HF_DATASETS_CACHE"] == new["HF_DATASETS_CACHE"]


@pytest.mark.parametrize("of_user", [{}, {"NCCL_SOCKET_IFNAME": "ib0"}])
def test_a_job_over_several_hosts_does_not_join_the_one_that_has_submitted_it(of_user):
    of_task = variables_of(gang_at("127.0.0.1"), hosts=1, env=of_user)
    own_gang = gang_at("first.invalid", "second.invalid")
    assert variables_of(own_gang, hosts=2, env=of_task) == variables_of(own_gang, hosts=2, env=of_user)


def test_a_single_job_gets_no_rank_gpus_or_threads_of_its_submitter_but_what_the_program_has_set():
    of_task = variables_of(gang_at("127.0.0.1") | {"gpus": (1,)}, hosts=1, gpus=1, cpus=4, env={"A": "1"})
    assert {"RANK", "CUDA_VISIBLE_DEVICES"} < of_task.keys()
    changed = {"MKL_NUM_THREADS": "3", "B": "2"}
    assert variables_of({}, env=of_task | changed) == variables_of({}, env={"A": "1"} | changed)


def test_a_session_has_the_commands_variables_and_keeps_its_own_words(tmp_path):
    spec = JobSpec(kind="command", argv=("serve", "{port}", "{}"), checkpoint="ckpt", ports=("web",))
    plan = plan_of(spec, PortsFeature({}), FilesFeature(tmp_path, None, None), CheckpointFeature())
    attempt = attempt_of(plan, argument=b"{port}")
    command, session = plan.command(attempt, {}), plan.session(attempt, spec.argv, {})
    assert (command.argv, session.argv) == (["serve", str(attempt.ports["web"]), "{port}"], spec.argv)
    assert command.variables == session.variables
    assert session.variables["DEPALMA_CHECKPOINT"] == "/agent/scratch/0/task/ckpt"


def test_two_workers_of_a_job_with_many_variables_do_not_share_a_checkpoint_directory(tmp_path):
    spec = JobSpec(kind="function", function="m:f", checkpoint="ckpt", env={"LARGE": "x" * 40_000})
    handles = {slot: WorkerHandle(0, WorkerKey(0), "") for slot in ("w1", "w2")}
    files = {}
    for slot, handle in handles.items():
        files[slot], _ = handle.job_message(plan_of(spec, CheckpointFeature(), slot=slot), "", tmp_path)
    for slot, handle in handles.items():
        variables = marshal.loads(Path(files[slot]).read_bytes())[4]
        handle.close()
        assert variables["DEPALMA_CHECKPOINT"] == f"/agent/scratch/{slot}/task/ckpt"
    assert not list(tmp_path.iterdir())


def test_the_example_for_contributors_works():
    page = (Path(__file__).parents[3] / "CONTRIBUTING.md").read_text()
    names = {}
    exec(re.search(r"(?s)## Adding a feature to the agent.*?```python\n(.*?)```", page)[1], names)
    plan = plan_of(JobSpec(kind="command", argv=("train",), tags=("background",)), names["BackgroundFeature"]())
    for process in (plan.command(attempt_of(plan), {}), plan.worker(__file__)):
        assert process.argv[:2] == ["ionice", "-c3"]
    assert plan.variables.resolve()["MAKEFLAGS"] == "-j1"


@pytest.mark.parametrize(("path", "is_refused"), [("", True), ("old", False)])
def test_two_revisions_of_a_data_set_need_a_path(path, is_refused):
    (new,) = from_hub("hf://datasets/a/b", "1")
    old = replace(new, name="hf://datasets/a/b@v1", path=path, hub=replace(new.hub, commit="f" * 40))
    spec = JobSpec(kind="command", argv=("true",), data=(new, old))
    assert ("whatever revision" in confusion_problem(spec.data, data_paths(spec))) == is_refused


def share_variables(torch="", card_gib=100, gpus=0.2, **options):
    plan = plan_of(JobSpec(kind="command", argv=("true",), gpus=gpus, **options))
    plan.version_of = {"torch": torch}.get
    GpuFeature().add_to(plan)
    attempt = attempt_of(plan, gpus=(0,), cards=(Card("GPU-1", "A100", card_gib << 30),))
    variables = plan.command(attempt, {}).variables
    return {name: value for name, value in variables.items() if name.startswith(("XLA_", "TF_FORCE", "PYTORCH_"))}


def test_libraries_are_kept_within_a_share_unless_the_job_says_otherwise():
    growing = {"XLA_PYTHON_CLIENT_PREALLOCATE": "false", "TF_FORCE_GPU_ALLOW_GROWTH": "true"}
    assert share_variables() == growing | {"XLA_PYTHON_CLIENT_MEM_FRACTION": "0.1900"}
    assert share_variables(card_gib=10)["XLA_PYTHON_CLIENT_MEM_FRACTION"] == "0.1600"
    assert share_variables("2.11.0", gpus=1) == {}
    own = {"XLA_PYTHON_CLIENT_PREALLOCATE": "true", "XLA_CLIENT_MEM_FRACTION": ".1", "PYTORCH_CUDA_ALLOC_CONF": "a:b"}
    assert share_variables("2.11.0", env=own) == growing | own


@pytest.mark.parametrize(
    ("version", "is_limited"),
    [("", False), ("2.9.1", False), ("2.10.0a0+nv25", False), ("2.10.0+cu130", True), ("3.0.0.dev1", True)],
)
def test_pytorch_gets_its_limit_only_if_it_is_known_to_have_the_key(version, is_limited):
    expected = "per_process_memory_fraction:0.1900" if is_limited else None
    assert share_variables(version).get("PYTORCH_ALLOC_CONF") == expected


def test_the_version_of_a_package_is_that_of_the_complete_environment(tmp_path):
    directory = EnvironmentDirectory(tmp_path, "ann")
    directory.create()
    for name in ("functorch-1.0", "torch-2.11.0+cu130", "torchvision-0.26.0"):
        (directory.own / f"abc/lib/python3.14/site-packages/{name}.dist-info").mkdir(parents=True)
    directory.mark_ready("abc")
    assert [directory.version_of("abc", name) for name in ("torch", "jax")] == ["2.11.0+cu130", ""]
