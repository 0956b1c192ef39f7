"""`last` is the caller's own newest job under the shared token too, and questions before a deletion name the owner."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

import depalma
from depalma.client.connecting.login import login_name
from depalma.ctl import ids
from depalma.ctl.main import cli
from depalma.ctl.session import CliSession
from depalma.errors import Rejected
from depalma.master.backup.secrets_removal import _pieces
from depalma.master.state.snapshot import codec
from depalma.model.api.users import HIDDEN
from depalma.model.attempts.in_task import JOB_USER
from tests.unit.api.test_api_users import JOB, token_of
from tests.unit.api.test_option_paths import Lab, lab

__all__ = ["lab"]


async def test_a_master_goes_by_the_login_that_older_clients_send_too(bench) -> None:
    of_ann, of_bob = bench.submit(user="ann", name="train"), bench.submit(user="bob", name="train")
    for path in ("/v1/jobs/last", "/v1/jobs/train"):
        assert (await bench.get(path, headers={"Depalma-Login": "ann,bob"}))["id"] == of_ann
        await bench.get(path, 404, headers={"Depalma-Login": "cyd"})
        assert (await bench.get(path))["id"] == of_bob, "a request without a login is nobody's"


async def test_a_job_submitted_for_another_user_is_the_last_of_both(lab: Lab, bench) -> None:
    older = bench.submit(user=login_name())
    await asyncio.to_thread(lab.ctl, "submit", "--user=team", "--", "true")
    for_team, of_colleague = lab.last(), bench.submit(user="colleague")
    await asyncio.to_thread(lab.client.cancel, older, for_team, of_colleague)
    await asyncio.to_thread(lab.ctl, "rm", "last")

    assert [job.id for job in lab.master.state.jobs.values() if job.removed] == [for_team]
    assert (await bench.get("/v1/jobs/last", headers={"Depalma-Login": "team"}))["id"] == for_team
    restored = codec.decode(lab.master.machine.snapshot())[0].jobs[for_team]
    assert (restored.login, restored.submitted_by) == (login_name(), "")
    assert codec.decode(_pieces(lab.master.state))[0].jobs[for_team].login == HIDDEN, "in a snapshot for others"


async def test_a_login_means_nothing_to_the_personal_token_of_that_name(bench) -> None:
    job = await bench.post("/v1/jobs", JOB | {"user": "team"}, 201, headers={"Depalma-Login": "ann"})
    token = (await bench.post("/v1/users", {"name": "ann", "role": "user"}, 201))["token"]
    as_ann = {"Authorization": f"Bearer {token}", "Depalma-Login": "ann"}
    await bench.get("/v1/jobs/last", 404, headers=as_ann)
    await bench.post("/v1/jobs/cancel", {"jobs": [job["id"]]}, 403, headers=as_ann)


async def test_a_task_with_the_shared_token_acts_as_the_user_of_its_job(lab: Lab, bench, monkeypatch) -> None:
    of_agents_account = bench.submit(user=login_name())

    def scenario() -> None:
        with monkeypatch.context() as in_task:
            in_task.setenv(JOB_USER, "bob")
            lab.ctl("submit", "--user=team", "--", "true")
            assert json.loads(lab.ctl("show", "last", "-o", "json"))["id"] == lab.last()
        assert lab.client.job("last").id == of_agents_account

    await asyncio.to_thread(scenario)


async def test_a_task_of_a_job_without_a_user_does_not_get_a_colleagues_job(bench) -> None:
    nameless = bench.master.state.jobs[bench.submit(user="")]
    bench.submit(user="colleague")
    as_task = {"Authorization": f"Bearer {token_of(nameless)}"}
    assert (await bench.get("/v1/jobs/last", headers=as_task))["id"] == nameless.id


async def test_the_run_of_a_schedule_is_only_the_last_of_its_user(lab: Lab, bench) -> None:
    as_ann, schedule = {"Depalma-Login": "ann"}, {"name": "s", "cron": "@daily", "job": JOB | {"user": "team"}}
    await bench.post("/v1/schedules", schedule, 201, headers=as_ann)
    await asyncio.to_thread(lab.tick, "s")
    await bench.get("/v1/jobs/last", 404, headers=as_ann)
    assert (await bench.get("/v1/jobs/last", headers={"Depalma-Login": "team"}))["id"] == lab.last()


@pytest.fixture
def own(lab: Lab, bench) -> int:
    """The caller's job, with a colleague's after it."""
    job = bench.submit(user=login_name(), name="own", outputs=("out",))
    bench.submit(user="colleague")
    return job


def commands_of(group: click.Group) -> Iterator[click.Command]:
    ctx = click.Context(group)
    for name in group.list_commands(ctx):
        command = group.get_command(ctx, name)
        yield from commands_of(command) if isinstance(command, click.Group) else [command]


async def test_no_command_gets_last_unresolved(own: int) -> None:
    types = {one.type for command in commands_of(cli) for one in command.params if isinstance(one.type, ids.JobType)}
    session = CliSession()
    try:
        for kind in types:
            resolved = await asyncio.to_thread(kind.with_ids, session, kind.convert("last", None, None))
            assert resolved == kind.convert(str(own), None, None)
    finally:
        session.close()


@pytest.mark.parametrize("option", ["--after=last", "--input=job:last", "--like=last"])
async def test_options_mean_the_own_job(lab: Lab, own: int, option: str) -> None:
    spec = lab.newest(await asyncio.to_thread(lab.ctl, "submit", option, "--", "true"))
    assert spec.outputs == ("out",) if "like" in option else spec.after[0].job == own


async def test_rm_spares_the_colleague_and_its_question_names_owners(lab: Lab, own: int, monkeypatch) -> None:
    def scenario() -> None:
        assert json.loads(lab.ctl("show", "last", "-o", "json"))["id"] == own
        assert lab.client.cancel_tasks("last.0") == [f"{own}.0"]
        lab.client.cancel(1, own + 1)
        assert lab.client.remove_jobs("last", dry_run=True).removed == (own,)
        monkeypatch.setattr("depalma.ctl.questions.sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
        shown = []
        monkeypatch.setattr("depalma.ctl.questions.lines_of", lambda preview: shown.append(preview["loses"]) or [])
        monkeypatch.setattr(click, "confirm", lambda *_, **__: True)
        lab.ctl("rm", "last")
        assert [job.id for job in lab.master.state.jobs.values() if job.removed] == [own]
        lab.ctl("rm", f"1-{own + 1}")
        owners = [[re.search(r"of (.*) will lose", line)[1] for line in lines] for lines in shown]
        assert owners == [[login_name()], ["the shared token", "colleague"]]

    await asyncio.to_thread(scenario)


async def test_a_user_without_jobs_gets_nobody_elses(lab: Lab) -> None:
    with pytest.raises(Rejected, match="no job of yours"):
        await asyncio.to_thread(lab.client.job, "last")


def test_the_page_makes_every_removal_with_the_function_that_names_the_owner() -> None:
    scripts = (Path(depalma.__file__).parent / "master/web/static").rglob("*.js")
    with_own_title = {path.name for path in scripts if re.search(r"title: .(Remove|Delete)", path.read_text())}
    assert with_own_title == {"actions.js", "host.js", "users.js"}  # Hosts and users have no owner.
