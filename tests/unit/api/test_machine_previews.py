"""What the dry runs on hosts, users and quotas say, and that they refuse what the write would refuse."""

import time

import pytest

from depalma.master.state.commands import AddUser
from tests.unit.api.conftest import connect


async def user(bench, name, role="admin"):
    """Adds a user, and returns the headers of their requests."""
    made = await bench.post("/v1/users", {"name": name, "role": role}, 201)
    return {"Authorization": f"Bearer {made['token']}"}


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [("PATCH", "", {"role": "viewer"}), ("DELETE", "/tokens", None), ("DELETE", "", None)],
)
async def test_an_administrator_is_told_that_she_locks_out_herself_or_the_last_one(bench, method, path, body):
    async def losses(headers=None):
        answer = await bench.call(method, f"/v1/users/ada{path}?dry_run=1", 200, json=body, headers=headers)
        return [
            "last" if "last administrator" in line else "you" if "you" in line else line for line in answer["loses"]
        ]

    ada = await user(bench, "ada")
    await user(bench, "ann", "user")
    assert (await losses(ada), await losses()) == (["you", "last"], ["last"])
    bob = await user(bench, "bob")
    assert (await losses(ada), await losses(bob)) == (["you"], [])


async def test_a_spare_token_goes_without_a_loss_and_a_new_one_does_not_go_unseen(bench):
    ada = await user(bench, "ada")
    shown = await bench.call("DELETE", "/v1/users/ada/tokens?dry_run=1", 200)
    spare = await bench.post("/v1/users/ada/tokens", {}, 201)

    await bench.call("DELETE", f"/v1/users/ada/tokens?shown={shown['digest']}", 409)
    preview = await bench.call("DELETE", f"/v1/users/ada/tokens?dry_run=1&id={spare['id']}", 200, headers=ada)
    assert preview["loses"] == []


async def test_no_new_user_is_named_all_but_one_of_an_older_log_stays(bench):
    assert "stands for everybody" in (await bench.post("/v1/users", {"name": "all"}, 400))["detail"]
    bench.master.apply(AddUser("", "all", "user", (), "a" * 12, "b" * 64, time.time() + 60, time.time()))
    await bench.call("DELETE", "/v1/users/all", 200)


async def test_tasks_may_finish_on_a_draining_host_only_if_its_agent_answers(bench):
    bench.host_up()
    async with connect(bench):
        bench.assign(bench.submit(), 0)
        assert "may finish" in str(await bench.post("/v1/hosts/h1/drain?dry_run=1"))
    bench.host_up("h2")
    bench.assign(bench.submit(), 0, host="h2")
    for body in ({}, {"deadline_s": 60}):
        said = str(await bench.post("/v1/hosts/h2/drain?dry_run=1", body))
        assert "does not answer" in said
        assert "may finish" not in said


async def test_a_drain_keeps_its_deadline_if_asked_and_none_is_lifted_unseen(bench):
    bench.host_up()
    shown = await bench.post("/v1/hosts/h1/drain?dry_run=1")
    first = await bench.post("/v1/hosts/h1/drain", {"deadline_s": 600})
    await bench.post(f"/v1/hosts/h1/drain?shown={shown['digest']}", None, 409)

    kept = await bench.post("/v1/hosts/h1/drain", {"reason": "fan", "keep_deadline": True})
    assert (kept["drain_reason"], kept["deadline_at"]) == ("fan", first["deadline_at"])
    await bench.post("/v1/hosts/h1/drain", {"deadline_s": 1, "keep_deadline": True}, 400)
    assert (await bench.post("/v1/hosts/h1/drain"))["deadline_at"] is None


@pytest.mark.parametrize(
    ("for_s", "everything", "stopped"), [(60, False, []), (None, False, [1]), (3600, True, [1, 2])]
)
async def test_a_pause_loses_the_work_that_the_owner_policy_ends_in_its_time(bench, for_s, everything, stopped):
    bench.host_up()
    for restartable in (True, False):
        bench.assign(bench.submit(restartable=restartable), 0)
    await bench.call("PATCH", "/v1/hosts/h1/owner", 200, json={"requeue_all": everything})

    preview = await bench.post("/v1/hosts/h1/pause?dry_run=1", {"for_s": for_s})

    assert (preview["jobs"], len(preview["loses"])) == (stopped, len(stopped))


@pytest.mark.parametrize(
    ("present", "is_paused", "change", "stopped"),
    [
        ({}, False, {"hours": "sat-sun"}, [1]),
        ({}, False, {"hours": "sat-sun", "warn_s": None, "requeue_s": None}, []),
        ({}, False, {"requeue_all": True}, []),
        ({}, True, {"requeue_all": True}, [1, 2]),
        ({"idle_s": 60}, False, {"warn_s": 10}, [1]),
        ({"idle_s": 60}, False, {"lower_s": 1, "warn_s": 320}, []),
        ({"idle_s": 60}, False, {"idle_s": 0}, []),
    ],
)
async def test_an_owner_policy_names_the_work_that_it_may_stop_sooner(bench, present, is_paused, change, stopped):
    bench.host_up()
    for restartable in (True, False):
        bench.assign(bench.submit(restartable=restartable), 0)
    await bench.call("PATCH", "/v1/hosts/h1/owner", 200, json={"suspend_s": 5, **present})
    if is_paused:
        await bench.post("/v1/hosts/h1/pause", {})

    preview = await bench.call("PATCH", "/v1/hosts/h1/owner?dry_run=1", 200, json=change)

    assert (preview["jobs"], len(preview["loses"])) == (stopped, len(stopped))


async def test_a_user_without_their_quota_gets_that_of_each_user(bench):
    for name, slots in {"*": 4, "ann": 9}.items():
        await bench.call("PUT", f"/v1/quotas/user/{name}", 200, json={"most": {"slots": slots}})
    preview = await bench.call("DELETE", "/v1/quotas/user/ann?dry_run=1", 200)
    assert preview["will"][0] == "For the quota of user ann, “slots” changes from 9 to 4."


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("POST", "hosts", {"name": "h1"}, 409),
        ("PATCH", "hosts/h1", {"slots": -1}, 400),
        ("PATCH", "hosts/h1/owner", {"hours": "soon"}, 400),
        ("POST", "hosts/h9/pause", {}, 404),
        ("POST", "hosts/h9/undrain", None, 404),
        ("PUT", "groups/g", {"hosts": ["h9"]}, 404),
        ("DELETE", "groups/g", None, 404),
        ("POST", "masters", {"id": "m1", "host": "127.0.0.1", "port": 1}, 409),
        ("DELETE", "masters/m1", None, 409),
        ("POST", "users", {"name": "ann", "role": "king"}, 400),
        ("POST", "users/ann/tokens", {}, 404),
        ("DELETE", "sign-ins/none", None, 404),
        ("PATCH", "order", {"half_life_s": 1}, 400),
        ("DELETE", "limits/tag/x", None, 409),
        ("DELETE", "quotas/tag/x", None, 409),
        ("PUT", "shares/ann", {"weight": 0}, 400),
    ],
)
async def test_a_dry_run_is_refused_like_its_write(bench, method, path, body, status):
    bench.host_up()
    dry, real = [await bench.call(method, f"/v1/{path}{mark}", status, json=body) for mark in ("?dry_run=1", "")]
    assert (dry["code"], dry["detail"]) == (real["code"], real["detail"])
