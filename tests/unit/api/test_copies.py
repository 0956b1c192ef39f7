"""`--like` of a single task, and of a job whose inputs have newer namesakes."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import msgspec
import pytest

from depalma import items
from depalma.client.connecting.login import login_name
from depalma.master.api.edited_scripts import editable_text
from depalma.master.api.redaction import shown_to
from depalma.model import Dependency, JobSpec, Payload
from depalma.model.api.visibility import Audience
from depalma.model.jobs import Script
from depalma.model.submission.arrays import indices_of
from tests.unit.api.test_option_paths import Lab, lab

__all__ = ["lab"]
Ctl = Callable[..., Awaitable[str]]


@pytest.fixture
def ctl(lab: Lab) -> Ctl:
    return lambda line, code=0: asyncio.to_thread(lab.ctl, *shlex.split(line), code=code)


def advice_in(output: str) -> str:
    return output.partition("to take what is newer, add: ")[2].splitlines()[0]


@pytest.mark.parametrize(
    ("options", "task", "indices"),
    [
        ("--array 0-99999", 0, [0]),
        ("--array 5-9%2", 7, [7]),
        ("--array 1,2,4", 2, [4]),
        ("--array 3,8 --hosts 2", 3, [8, 8]),
        ("--array 1-6 --gang 2", 4, [3, 4]),
        ("--array 1-3 --gang", 2, [1, 2, 3]),
    ],
)
async def test_a_task_keeps_its_index_and_its_gang(lab: Lab, ctl: Ctl, options, task, indices) -> None:
    await ctl(f"submit --name sweep {options} -- true")
    assert f"({len(indices)} task" in await ctl(f"submit --like sweep.{task}")
    assert list(indices_of(lab.newest())) == indices
    assert f'"tasks":{len(indices)},' in (await ctl(f"submit --like 2.{task} --dry-run -o json")).replace(" ", "")


async def test_the_name_of_a_map_still_means_the_map(lab: Lab, ctl: Ctl) -> None:
    await ctl(f"map --name sweep echo ::: {' '.join(map(str, range(5000)))}")
    for task in (4999, 3):
        await ctl(f"submit --like sweep.{task}")
        assert (lab.newest().name, lab.newest().arguments.inline) == (f"sweep-{task}", items.pack([b"%d" % task]))
    assert "it has 0 to 4999" in await ctl("submit --like sweep.5000", 3)
    assert "no other array" in await ctl("submit --like sweep.1 --array 2-3", 5)


async def test_the_first_task_keeps_the_checkpoint_of_its_partner(lab: Lab, ctl: Ctl) -> None:
    await ctl("submit --array 0-2 --checkpoint c -- true")
    await ctl("submit --array 0-2 --checkpoint c=job:2 -- true")
    await ctl("submit --like 3.0")
    assert lab.newest().after[0].checkpoint_task == 0


async def test_the_advice_for_a_newer_data_set_keeps_the_others(lab: Lab, ctl: Ctl) -> None:
    for line in ("data add a .", "data add b .", "submit --data 'a=my data' --data b -- true"):
        await ctl(line)
    assert "keeps" not in await ctl("submit --like 2")
    await asyncio.to_thread(Path("abc").write_text, "more")
    await ctl("data add a .")
    assert "keeps" not in await ctl(f"submit --like 2 {advice_in(await ctl('submit -q --like 2'))}")
    assert [(data.name, data.version, data.path) for data in lab.newest().data] == [("a", 2, "my data"), ("b", 1, "")]


async def test_only_an_own_job_that_can_still_succeed_is_advised(lab: Lab, ctl: Ctl, bench) -> None:
    fit = partial(bench.submit, name="fit", outputs=("model",), user=login_name())
    score = bench.submit(after=(Dependency(fit(), files=".", job_name="fit"),))
    fit(user="colleague")
    assert "keeps" not in await ctl(f"submit --like {score}")
    good, bad = fit(), fit()
    await ctl(f"cancel {bad}")
    assert advice_in(await ctl(f"submit --like {score} --dry-run")) == f"--input job:{good}"
    await ctl(f"cancel {good}")
    assert f"job {bad} is named fit too (it cannot take that place" in await ctl(f"submit --like {score}")


@pytest.mark.parametrize(
    "options",
    [
        "--input job:fit",
        "--input 'job:fit.1=my model' --input job:2=other --input abc",
        "--input job:fit --after fit:any",
        "--input job:fit.1 --after fit:any",
        "--input job:fit --after-each fit --array 0-1",
        "--checkpoint c=job:fit.1 --input job:2",
        "--checkpoint c=job:fit.1 --input job:fit.1=model",
        "--checkpoint c=job:fit --after fit --array 0-1",
    ],
)
async def test_the_advice_takes_the_newer_job_and_keeps_all_else(lab: Lab, ctl: Ctl, options: str) -> None:
    def inputs() -> object:
        spec = lab.newest()
        taken = {(one.job, one.task, one.files, one.when, one.each) for one in spec.after if one.files}
        return spec.inputs, taken, [(one.job, one.checkpoint_task) for one in spec.after if one.checkpoint]

    await ctl("submit --output o -- true")
    await ctl("submit --name fit --array 0-1 --output model --checkpoint c -- true")
    await ctl(f"submit --name score {options} -- true")
    assert "keeps" not in await ctl("submit --like score")
    for _ in range(2):  # A copy that has followed the advice is warned of the next job too.
        await ctl("submit --like fit")
        await ctl(f"submit --name afresh {options} -- true")
        expected = inputs()
        advice = advice_in(await ctl("submit -q --like score"))
        assert inputs() != expected
        assert "keeps" not in await ctl(f"submit --like score {advice}")
        assert inputs() == expected


async def test_a_training_that_goes_on_is_no_newer_input_of_itself(ctl: Ctl) -> None:
    await ctl("submit --name fit --checkpoint c -- true")
    await ctl("submit --like fit --checkpoint c=job:fit")
    assert "keeps" not in await ctl("submit --like fit")


async def test_a_task_of_an_array_with_gaps_keeps_the_files_of_its_partner(lab: Lab, ctl: Ctl) -> None:
    await ctl("submit --array 1,2,4 --output o -- true")
    await ctl("submit --array 1,2,4 --input job:2 --after-each 2 -- true")
    await ctl("submit --like 3.2")
    assert lab.newest().after == (Dependency(2, files="4", task=2),)


async def test_a_copy_whose_indices_have_other_gaps_has_no_partners(lab: Lab, ctl: Ctl) -> None:
    await ctl("submit --array 0-3 --output o -- true")
    await ctl("submit --array 0-3 --input job:2 --after-each 2 -- true")
    assert "no partners in job 2" in await ctl("submit --like 3 --array 1,3", code=5)
    await ctl("submit --like 3 --array 1,3 --input job:2")
    assert lab.newest().after == (Dependency(2, files="."),)


@pytest.mark.parametrize("like", ["2", "2.1"])
async def test_a_new_command_may_use_the_headings_of_a_map(ctl: Ctl, like: str) -> None:
    await ctl(f"map --header : echo {{path}} {{wd}} ::: path {'x' * 300} y ::: wd 3")
    assert "train 3 '{other}'" in await ctl(f"submit --like {like} --dry-run -- train {{wd}} {{other}}")


async def test_the_dry_run_of_a_copy_says_that_its_code_is_newer(ctl: Ctl, bench) -> None:
    await ctl("submit -- true")
    same = await bench.post("/v1/jobs/2/like?dry_run=1", {})
    assert "code log" not in str(same)
    await asyncio.to_thread(Path("helper.py").write_text, "")
    await ctl("code add helper.py")

    newer = "The copy gets other code: entry 1 of the code log, and the job had 0."
    assert newer in (await bench.post("/v1/jobs/2/like?dry_run=1", {}))["will"]
    assert newer in await ctl("submit --like 2 --dry-run")
    assert "code log" not in await ctl("submit --like 2 --dry-run --code-index 0")
    await bench.post(f"/v1/jobs/2/like?shown={same['digest']}", {}, 409)


async def test_the_preview_of_a_copy_says_that_it_waits_and_has_yet_to_find_its_tasks(ctl: Ctl, bench) -> None:
    await ctl("submit --output shards -- true")
    await ctl("submit --each-file job:2/shards/*.txt -- wc {}")
    assert (await bench.post("/v1/jobs/3/like?dry_run=1", {}))["will"] == [
        "This submits a new job with a task for each file (job:2/shards/*.txt).",
        "It waits for job 2.",
        "Each task runs this, with its own file:",
    ]
    await ctl("cancel 2")
    assert "will be cancelled at once" in str((await bench.post("/v1/jobs/3/like?dry_run=1", {}))["will_not"])


@pytest.mark.parametrize("dry_run", ["like?dry_run=1", "like/trial"])
async def test_the_dry_run_of_a_copy_is_refused_like_the_copy(bench, dry_run: str) -> None:
    for name in ("ann", "bob"):
        token = (await bench.post("/v1/users", {"name": name}, 201))["token"]
        headers = {"Authorization": f"Bearer {token}"}
        await bench.post("/v1/jobs", {"kind": "command", "argv": ["wc", "{}"], "outputs": ["o"]}, 201, headers=headers)
    for status, changes in (
        (403, {"priority": 5}),
        (403, {"after": [{"job": 1, "files": "."}]}),
        (403, {"after": [{"job": 1, "gives_tasks": True}], "each_file": {"pattern": "*.n"}}),
        (404, {"after": [{"job": 9}]}),
        (404, {"data": [{"name": "absent"}]}),
        (400, {"share": ["nobody"]}),
        (400, {"code_index": 9}),
    ):
        refused = await bench.post("/v1/jobs/2/like", {"changes": changes}, status, headers=headers)
        tried = await bench.post(f"/v1/jobs/2/{dry_run}", {"changes": changes}, status, headers=headers)
        assert tried["detail"] == refused["detail"]


@pytest.mark.parametrize("reuse", [False, True])
async def test_a_user_previews_and_submits_an_edited_script(bench, reuse: bool) -> None:
    headers = {"Authorization": f"Bearer {(await bench.post('/v1/users', {'name': 'ann'}, 201))['token']}"}
    script = Script(name="s", text=Payload(inline=b"echo before"))
    spec = JobSpec(kind="command", argv=("s",), script=script, reuse=reuse)
    await bench.post("/v1/jobs", msgspec.to_builtins(spec), 201, headers=headers)
    body = {"script_text": "echo after"}
    shown = await bench.post("/v1/jobs/1/like?dry_run=1", body, headers=headers)
    await bench.post(f"/v1/jobs/1/like?shown={shown['digest']}", body, 201, headers=headers)
    assert await editable_text(bench.master.blobs, bench.master.state.jobs[2].spec) == "echo after"


def test_only_its_owner_is_shown_the_text_of_a_script_and_nobody_its_path() -> None:
    text = Payload(digest="0" * 64)
    spec = JobSpec(kind="command", script=Script(name="s", text=text, path="/lab/s"))
    assert shown_to(Audience.EVERYBODY, spec).script is False
    assert shown_to(Audience.READERS, spec).script == Script(name="s")
    assert shown_to(Audience.OWNER, spec).script == Script(name="s", text=text)
