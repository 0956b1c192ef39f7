"""Docker's registry is used over HTTPS behind tinyproxy, with tokens that expire, limits and broken connections."""

from __future__ import annotations

import base64
import io
import json
import os
import random
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from depalma import Client
from depalma.client.project.images import ImageSender
from depalma.client.project.request import ProjectRequest
from depalma.client.routes import plain
from depalma.common.images.errors import ImageError, Throttled, TransferFailed
from depalma.common.images.registry import Registry
from tests.support.images import LOGIN, Layout, member, missing_programs, running_registry, tar_of
from tests.support.registry_gateway import HOST, PROXY_LOGIN, running_gateway, running_proxy
from tests.system.calm import CALM, START_S

pytestmark = [
    pytest.mark.skipif(os.getuid() != 0, reason="other accounts may be denied user namespaces"),
    pytest.mark.skipif(bool(missing_programs()), reason=f"not installed: {missing_programs()}"),
    pytest.mark.skipif(not shutil.which("tinyproxy"), reason="not installed: tinyproxy"),
]

SIX_HOURS_S = 6 * 3600


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    return tmp_path_factory.mktemp("home")


@pytest.fixture(scope="module")
def registry(home):
    with running_registry(home / "registry") as running:
        yield running


@pytest.fixture(scope="module")
def gateway(registry, home):
    with running_gateway(registry.address) as running:
        (home / ".docker/certs.d" / running.address).mkdir(parents=True)
        running.authority.cert_pem.write_to_path(home / ".docker/certs.d" / running.address / "ca.crt")
        yield running


@pytest.fixture(scope="module")
def proxy(gateway, home, wait_until):
    """The proxy of this process and of the cluster."""
    with running_proxy(home, gateway.server_port, wait_until) as running, pytest.MonkeyPatch.context() as patch:
        for variable in ("HOME", "XDG_CONFIG_HOME", "DOCKER_CONFIG"):
            patch.setenv(variable, str(home))
        patch.setenv("https_proxy", f"http://{PROXY_LOGIN}@{running.address}")
        patch.setenv("no_proxy", "127.0.0.1")
        patch.setenv("SSL_CERT_FILE", os.devnull)  # Loading the system's authorities would take most of the time.
        yield running


@pytest.fixture(scope="module")
def cluster(start_cluster, proxy):
    made = start_cluster(masters=1, agents=3, slots=1, settings=CALM, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture(autouse=True)
def _new_user(gateway, proxy, tmp_path, monkeypatch):
    gateway.reset()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("REGISTRY_AUTH_FILE", str(tmp_path / "auth.json"))


@pytest.fixture
def log_in(gateway, tmp_path):
    def log_in(login=LOGIN):
        entry = {"auth": base64.b64encode(login.encode()).decode()}
        (tmp_path / "auth.json").write_text(json.dumps({"auths": {gateway.address: entry}}))

    return log_in


@pytest.fixture(scope="module")
def push(home, registry, gateway):
    """Moves the tag `tool` to a new image, whose upper layer has a little over 300,000 bytes. Returns the reference."""
    layout, rng = Layout(home / "layout"), random.Random(1)
    layout.add_bare("bare")

    def push():
        layout.add("tool", tar_of(member("weights", rng.randbytes(300_000))), base="bare")
        return registry.push(layout, "tool").replace(registry.address, gateway.address)

    return push


@pytest.fixture
def name(push):
    return push()


@pytest.fixture
def send(client, monkeypatch):
    """Prepares an image as a submission does that comes some minutes after the last one."""
    monkeypatch.setattr("depalma.client.project.images._RECHECK_S", 0)
    return lambda name: ImageSender("lab", client._run, print).send(ProjectRequest(image=name))


def check(client, name):
    """Returns what a submission of the web UI learns of an image."""
    return client._run(plain.send("POST", "/v1/images/check", {"reference": name}))


def is_uploaded(image):
    return any(layer.blob for layer in image.layers)


def test_the_proxy_is_used_unless_the_registry_is_exempt(name, proxy, monkeypatch):
    before = proxy.tunnels
    digest = Registry(name).pin()
    assert proxy.tunnels == before + 1, "the challenge, the token and the answer share a connection"
    monkeypatch.setenv("no_proxy", HOST)
    assert (Registry(name).pin(), proxy.tunnels) == (digest, before + 1)


def test_a_wrong_login_at_the_proxy_is_not_blamed_on_the_image(name, proxy, monkeypatch):
    monkeypatch.setenv("https_proxy", f"http://lab:wrong@{proxy.address}")
    with pytest.raises(TransferFailed, match=r"proxy.* 40[17] ") as raised:
        Registry(name, patience_s=0).pin()
    assert "wrong" not in str(raised.value)


@pytest.mark.parametrize("expired_status", [400, 401])
def test_a_layer_is_resumed_with_a_new_token_after_each_break(name, gateway, expired_status):
    gateway.expired_status = expired_status
    source = Registry(name)
    layer = source.describe(source.pin(), []).layers[-1]
    gateway.seen, gateway.break_after_bytes = [], 30_000
    source.copy_layer(layer, io.BytesIO(), lambda _: None)
    resumed = [f"bytes={start}-" for start in range(30_000, layer.size_bytes, 30_000)]
    assert [request.range for request in gateway.seen] == [None, *resumed]


def test_a_new_token_may_expire_in_the_pause_that_the_registry_asks_for(name, gateway):
    def throttle_first(request):
        if len(gateway.seen) > 1:
            return None
        gateway.tokens.clear()
        return 1

    gateway.throttle = throttle_first
    began_s = time.monotonic()
    Registry(name).pin()
    assert time.monotonic() - began_s >= 1


def test_tokens_that_expire_in_every_pause_are_no_denial(name, gateway):
    def throttle_and_expire(request):
        gateway.tokens.clear()
        return 0

    gateway.throttle = lambda request: throttle_and_expire(request) if len(gateway.seen) <= 5 else None
    assert Registry(name).pin().startswith("sha256:")
    gateway.throttle = throttle_and_expire
    with pytest.raises(Throttled):
        Registry(name).pin()


def test_a_job_runs_although_each_request_is_throttled_once_and_layers_break(client, name, gateway, proxy):
    gateway.throttle = lambda request: 0 if gateway.seen.count(request) == 1 else None
    gateway.break_after_bytes = 100_000
    before = proxy.tunnels
    job = client.command(["depalmactl", "--version"], image=name)
    assert job.wait(100).state == "succeeded", job.tasks()[0].error
    assert proxy.tunnels - before >= len({request for request in gateway.seen if request.range}) > 3


def test_an_image_costs_one_pull_and_a_moved_tag_another(client, cluster, send, name, push, gateway):
    with ThreadPoolExecutor(4) as threads:
        (digest,) = set(threads.map(lambda _: check(client, name)["image"]["digest"], range(4)))
    assert (send(name).digest, gateway.pulls) == (digest, 1)
    for daemon in ("m1", "h1"):
        cluster.kill(daemon, signal.SIGTERM)
        cluster.restart(daemon, wait_s=START_S)
    assert (send(name).digest, gateway.pulls) == (digest, 1)
    push()
    assert check(client, name)["image"]["digest"] == send(name).digest != digest
    assert gateway.pulls == 2


def test_if_the_first_host_fails_only_one_other_host_pulls(client, name, gateway):
    gateway.throttle = lambda _: SIX_HOURS_S if len(gateway.seen) == 1 else None
    for _ in range(2):
        assert check(client, name)["image"]
    assert gateway.pulls == 1


def test_a_private_image_is_pulled_once_and_described_to_nobody_else(client, send, name, gateway, log_in):
    gateway.is_private = True
    log_in()
    image = send(name)
    assert is_uploaded(image)
    assert (send(name), gateway.pulls) == (image, 1)
    assert [check(client, each)["image"] for each in (name, f"{name}@{image.digest}")] == [None, None]


def test_an_image_that_has_become_private_is_no_longer_described(client, send, name, gateway):
    digest = send(name).digest
    gateway.is_private = True
    answer = check(client, f"{name}@{digest}")
    assert answer["image"] is None
    assert "needs a login" in answer["problem"]


def test_an_outdated_login_does_not_keep_a_public_image_away(send, name, log_in):
    log_in("ann:of-last-year")
    assert not is_uploaded(send(name))


@pytest.mark.parametrize("methods", [("GET",), ("GET", "HEAD")], ids="+".join)
def test_a_public_image_stays_public_when_the_anonymous_limit_is_spent(send, push, gateway, log_in, methods):
    known = send(push())
    name = push()
    gateway.throttle = lambda request: (
        SIX_HOURS_S if request.is_anonymous and request.method in methods and "/manifests/" in request.path else None
    )
    assert send(f"{name}@{known.digest}").layers == known.layers
    with pytest.raises(ImageError, match=r"limits .*429.*docker login"):
        send(name)
    log_in()
    assert not is_uploaded(send(name))


def test_a_private_image_is_uploaded_although_the_hosts_are_throttled(send, name, gateway, log_in):
    def throttle(request):
        # The gateway checks tokens first, so the image can only turn private once the hosts have had their answers.
        gateway.is_private |= request.is_pull
        return SIX_HOURS_S if request.is_anonymous else None

    gateway.throttle = throttle
    log_in()
    assert is_uploaded(send(name))


def test_nothing_is_uploaded_while_it_is_unknown_whether_an_image_is_public(send, name, gateway, log_in):
    gateway.throttle = lambda request: SIX_HOURS_S if request.is_anonymous else None
    log_in()
    with pytest.raises(ImageError, match="429"):
        send(name)


def test_a_package_server_is_probed_only_through_a_proxy_that_the_installation_gets(client, cluster, gateway, proxy):
    def uses_proxy(asker):
        before = proxy.tunnels
        asker._run(plain.send("POST", "/v1/environments/check", {"urls": [f"https://{gateway.address}/a.whl"]}))
        return proxy.tunnels > before

    with Client(cluster.masters, token=client.add_user("ann").token, ca=cluster.ca) as ann:
        assert not uses_proxy(ann), "a sandbox does not get the proxy's login"
    assert uses_proxy(client)
