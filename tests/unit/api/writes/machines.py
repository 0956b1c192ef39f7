"""Examples of the writes on hosts, masters, users and the scheduling policy."""

import time

from msgspec.structs import replace

from depalma.common.security.certificates import CA_FILE, CertificateAuthority
from depalma.master.state.commands import HostSuspect
from tests.unit.api.writes.example import Write, example


def on_a_host(route, body=None, *, after=None):
    """Enters an example for the busy host h1 in the group g. `after` is an earlier write: method, path, body."""

    @example(route)
    async def prepare(bench):
        bench.host_up("h1", ("g",))
        bench.host_up("h2")
        bench.assign(bench.submit(), 0)
        if after:
            await bench.call(after[0], after[1], 200, json=after[2])
        return Write(route.split()[1].format(host="h1", group="g"), body)


on_a_host("POST /v1/hosts", {"name": "h3"})
on_a_host("PATCH /v1/hosts/{host}", {"slots": 2, "labels": {"disk": "ssd"}})
on_a_host("POST /v1/hosts/{host}/drain", {"deadline_s": 60})
on_a_host("POST /v1/hosts/{host}/undrain", after=("POST", "/v1/hosts/h1/drain", {}))
on_a_host("POST /v1/hosts/{host}/pause", {})
on_a_host("POST /v1/hosts/{host}/unpause", after=("POST", "/v1/hosts/h1/pause", {}))
on_a_host("POST /v1/hosts/{host}/revoke")
on_a_host("PATCH /v1/hosts/{host}/owner", {"idle_s": 900})
on_a_host("DELETE /v1/hosts/{host}/owner", after=("PATCH", "/v1/hosts/h1/owner", {"idle_s": 900}))
on_a_host("PUT /v1/groups/{group}", {"hosts": ["h2"]})
on_a_host("POST /v1/groups/{group}/hosts", {"hosts": ["h2"]})
on_a_host("DELETE /v1/groups/{group}")


@example("DELETE /v1/hosts/{host}")
async def _remove_host(bench):
    bench.host_up()
    return Write("/v1/hosts/h1")


@example("POST /v1/hosts/{host}/lost")
async def _declare_lost(bench):
    bench.host_up()
    bench.master.apply(HostSuspect("h1", "h1-1", "it is silent", time.time()))
    return Write("/v1/hosts/h1/lost")


@example("POST /v1/invitations")
async def _invite(bench):
    folder = bench.master.replica.directory
    (folder / CA_FILE).write_bytes(CertificateAuthority.make("lab").certificate_pem())
    bench.master.secrets = replace(bench.master.secrets, folder=folder)
    return Write("/v1/invitations", {"host": "h9", "secret_hash": "a" * 64})


@example("POST /v1/masters")
async def _add_master(bench):
    return Write("/v1/masters", {"id": "m2", "host": "127.0.0.1", "port": 1, "raft_port": 2})


def on_a_master(route, body=None):
    @example(route)
    async def prepare(bench):
        await bench.post(*await _add_master(bench), 201)
        return Write(route.split()[1].format(master="m2"), body)


on_a_master("PATCH /v1/masters/{master}", {"port": 3})
on_a_master("DELETE /v1/masters/{master}")
on_a_master("POST /v1/masters/{master}/transfer")


def on_a_user(route, body=None):
    """Enters an example for Ann, who has a token, a limit and a quota."""

    @example(route)
    async def prepare(bench):
        await bench.post("/v1/users", {"name": "ann"}, 201)
        await bench.call("PUT", "/v1/limits/user/ann", 200, json={"limit": 1})
        await bench.call("PUT", "/v1/quotas/user/ann", 200, json={"most": {"slots": 1}})
        return Write(route.split()[1].format(user="ann", kind="user", name="ann"), body)


on_a_user("POST /v1/users", {"name": "bob"})
on_a_user("PATCH /v1/users/{user}", {"role": "viewer"})
on_a_user("DELETE /v1/users/{user}")
on_a_user("POST /v1/users/{user}/tokens", {})
on_a_user("DELETE /v1/users/{user}/tokens")
on_a_user("POST /v1/sign-ins", {})
on_a_user("PATCH /v1/order", {"age_s": 77})
on_a_user("PUT /v1/limits/{kind}/{name}", {"limit": 2})
on_a_user("DELETE /v1/limits/{kind}/{name}")
on_a_user("PUT /v1/quotas/{kind}/{name}", {"most": {"memory_bytes": 1 << 30}})
on_a_user("DELETE /v1/quotas/{kind}/{name}")
on_a_user("PUT /v1/shares/{user}", {"weight": 2})


@example("DELETE /v1/sign-ins/{id}")
async def _sign_out(bench):
    await bench.post("/v1/sign-ins", {}, 201)
    [sign_in] = bench.master.state.sign_ins
    return Write(f"/v1/sign-ins/{sign_in}")
