"""Large values on their way from their producer over a peer to the masters, while machines lose power (ADR 0065)."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from chaos.lab.power import LabWithDisks
from chaos.mounts import MountedFileSystems
from chaos.network import Network
from chaos.waiting import wait_until
from depalma import Client
from depalma.deploy.local import processes
from depalma.model.data.manifests import BATCH_BYTES
from tests.chaos.test_power_cut import ctl

pytestmark = pytest.mark.timeout(600)

MIB = 2**20
SIZE_BYTES = 3 * MIB
MASTERS, HOSTS = ("m1", "m2", "m3"), ("h1", "h2", "h3")
#: On such a link each copy takes three seconds, in which a test can interfere.
SLOW_BITS_PER_S = 8 * MIB
SETTINGS = {"lease_s": 6.0, "master_data_bytes": 2**40, "host_data_bytes": 2**40, "backup_every_s": 0}


@pytest.fixture
def lab(needs: Callable[..., None], unseen: None, tmp_path: Path) -> Iterator[LabWithDisks]:
    needs("mkfs.ext4", "losetup", "setpriv", "tc")
    with Network(MASTERS + HOSTS) as network, contextlib.closing(MountedFileSystems(tmp_path)) as mounts:
        cluster = LabWithDisks(network, tmp_path, mounts, masters=3, agents=3, settings=SETTINGS)
        with cluster.started() as client:
            wait_until_settled(client)
            yield cluster


@pytest.fixture
def client(lab: LabWithDisks) -> Iterator[Client]:
    with lab.client(deadline_s=90) as connected:
        yield connected


def soon(what: str, look):
    return wait_until(look, within_s=120, what=what, every_s=0.05)


def wait_until_settled(client: Client) -> None:
    def is_settled() -> bool:
        storage = client.storage()
        return len(storage.hosts) == len(HOSTS) and not storage.blobs_on_hosts

    wait_until(is_settled, within_s=120, what="all hosts are there, and the masters have caught up", every_s=0.25)


def having(lab: LabWithDisks, names: tuple[str, ...], suffix: str) -> list[str]:
    """Returns the machines that have such a file of any chunked blob."""
    pattern = "?" * 64 + suffix
    return [name for name in names if any(lab.folder(name).glob(f"blobs/c*/{pattern}"))]


def slow_down(lab: LabWithDisks, *names: str, bits_per_s: int = SLOW_BITS_PER_S) -> None:
    for name in names:
        lab.network.throttle(name, bits_per_s, queue_s=0.05)


def produce(client: Client, host: str):
    """Returns a job whose result cannot be made again."""
    return client.map(os.urandom, [SIZE_BYTES], on_host=host)


def read(lab: LabWithDisks, job: int) -> bytes:
    with lab.client(deadline_s=90) as later:
        (value,) = later.job(job).results()  # This verifies it by its digest.
    return value


def stop_agents(lab: LabWithDisks) -> None:
    agents = [agent for host in HOSTS for agent in lab.processes(host, "agent")]
    for agent in agents:
        processes.send(agent, signal.SIGTERM)
    soon("the agents have stopped", lambda: not any(map(processes.alive, agents)))


def test_results_pass_the_leader_by_and_reach_the_masters_later(lab: LabWithDisks, client: Client) -> None:
    leader, network = lab.leader(), lab.network
    slow_down(lab, *HOSTS)
    received = {name: network.received_bytes(name) for name in (leader, *HOSTS)}
    sent_bytes = network.sent_bytes(leader)

    jobs = [job.wait(120) for job in [produce(client, host) for host in HOSTS]]

    assert network.received_bytes(leader) - received[leader] < SIZE_BYTES / 3
    assert [(network.received_bytes(host) - received[host]) // SIZE_BYTES for host in HOSTS] == [1, 1, 1]
    slow_down(lab, *HOSTS, bits_per_s=SLOW_BITS_PER_S // 16)
    assert "until the masters have fetched it" in ctl(lab, "show", jobs[-1].id)
    assert "is still only on hosts, and on its way to the masters" in ctl(lab, "doctor")

    for host in HOSTS:
        network.unthrottle(host)
    wait_until_settled(client)
    assert having(lab, HOSTS, ".kept") == []
    assert network.sent_bytes(leader) - sent_bytes < SIZE_BYTES
    lab.cut_power(leader, *HOSTS)
    assert [len(read(lab, job.id)) for job in jobs] == [SIZE_BYTES] * len(HOSTS)


def test_a_follower_that_missed_a_result_asks_the_leader_last(lab: LabWithDisks, client: Client) -> None:
    leader, (late, other), network = lab.leader(), lab.followers(), lab.network
    network.cut(late, HOSTS)
    sent_bytes = network.sent_bytes(leader)

    # With several batches, each master that is asked sends some.
    client.map(os.urandom, [3 * BATCH_BYTES]).wait(120)

    soon("all masters have it", lambda: having(lab, MASTERS, "") == list(MASTERS))
    assert network.sent_bytes(leader) - sent_bytes < BATCH_BYTES / 2

    network.cut(late, [other])
    produce(client, "h1").wait(120)
    soon("the leader has stepped in", lambda: len(list(lab.folder(late).glob("blobs/c*/" + "?" * 64))) == 2)


@pytest.mark.parametrize("victim", ["producer", "peer", "leader"])
def test_one_machine_loses_power_at_each_step(lab: LabWithDisks, client: Client, victim: str) -> None:
    slow_down(lab, *HOSTS)
    # The first step comes last, since a peer avoids a host for some minutes after a transfer from it has failed.
    for step in ("acknowledged", "the followers copy", "the peer copies"):
        leader, earlier_parts = lab.leader(), set(lab.directory.glob("*/blobs/c*/*.part"))

        def receivers(kind: str, earlier_parts=earlier_parts) -> list[str]:
            return [
                path.parents[2].name for path in set(lab.directory.glob(f"{kind}?/blobs/c*/*.part")) - earlier_parts
            ]

        job = produce(client, "h1")
        (peer,) = soon("the peer copies", lambda: receivers("h"))
        if step != "the peer copies":
            job.wait(120)
        if step == "the followers copy":
            assert leader not in soon(step, lambda: receivers("m"))
        name = {"producer": "h1", "peer": peer, "leader": leader}[victim]

        lab.cut_power(name)

        is_unacknowledged = (victim, step) == ("producer", "the peer copies")
        if not is_unacknowledged:
            job.wait(120)
            wait_until(
                lambda: not client.storage().blobs_on_hosts, within_s=120, what="the masters have it", every_s=0.25
            )
            assert len(read(lab, job.id)) == SIZE_BYTES
        lab.start(name)
        assert job.wait(120).state == "succeeded"
        wait_until_settled(client)


def test_both_holders_are_off_overnight(lab: LabWithDisks, client: Client) -> None:
    slow_down(lab, *HOSTS)
    job = client.command(
        ["sh", "-c", f"head -c {SIZE_BYTES} /dev/urandom >model; sha256sum model >sum"],
        outputs=["model", "sum"],
        on_host="h1",
    ).wait(120)
    producer, peer = having(lab, HOSTS, ".kept")
    (third,) = set(HOSTS) - {producer, peer}

    lab.cut_power(producer, peer)

    reader = client.command(["sha256sum", "--check", "sum"], inputs=[f"job:{job.id}"], on_host=third)
    soon("the reader waits", lambda: "no connected machine has" in client.get(f"/v1/jobs/{reader.id}")["verdict"])
    assert f"of job {job.id} is on no connected host" in ctl(lab, "doctor", code=1)

    lab.start(peer)
    assert reader.wait(120).logs() == "model: OK\n"
    soon("the masters have it", lambda: having(lab, MASTERS, "") == list(MASTERS))


def test_hosts_that_shut_down_together_hand_over_first(lab: LabWithDisks, client: Client) -> None:
    slow_down(lab, *HOSTS)
    job = produce(client, "h1").wait(120)
    assert having(lab, MASTERS, "") == []

    stop_agents(lab)

    lab.cut_power(lab.leader(), *HOSTS)
    assert len(read(lab, job.id)) == SIZE_BYTES


def test_a_host_hands_over_the_last_copy_even_from_its_cache(lab: LabWithDisks, client: Client) -> None:
    slow_down(lab, *MASTERS, bits_per_s=SLOW_BITS_PER_S // 16)
    client.drain_host("h3")
    value = client.submit(os.urandom, SIZE_BYTES)
    soon("the value is there", value.done)
    (job,) = client.jobs()
    client.undrain_host("h3")
    assert list(client.map(len, [value], on_host="h3").results(120)) == [SIZE_BYTES]
    lab.cut_power("h1", "h2")
    soon("only a cache has it", lambda: [blob for blob in client.storage().too_few_copies if not blob.hosts])
    soon("its holders are lost", lambda: [host.state for host in client.hosts()].count("lost") == 2)
    assert client.drain_host("h3").state == "draining"

    slow_down(lab, *MASTERS)
    stop_agents(lab)

    assert len(read(lab, job.id)) == SIZE_BYTES


def test_a_frozen_follower_holds_up_no_hand_over(lab: LabWithDisks, client: Client) -> None:
    frozen = lab.followers()[0]
    lab.signal(signal.SIGSTOP, frozen)
    jobs = [job.wait(120) for job in [produce(client, host) for host in HOSTS * 3]]

    stop_agents(lab)

    lab.cut_power(frozen, *HOSTS)
    assert {len(read(lab, job.id)) for job in jobs} == {SIZE_BYTES}


def test_hosts_that_are_drained_during_the_copy_do_not_count(lab: LabWithDisks, client: Client) -> None:
    slow_down(lab, *HOSTS, bits_per_s=SLOW_BITS_PER_S // 2)
    job = produce(client, "h1")
    (peer,) = soon("the peer copies", lambda: having(lab, HOSTS, ".part"))

    for host in ("h1", peer):
        client.drain_host(host)
    for host in HOSTS:
        lab.network.unthrottle(host)

    job.wait(120)
    assert len(having(lab, MASTERS, "")) >= 2


def test_the_masters_step_in_for_hosts_that_are_in_use_or_out_of_reach(lab: LabWithDisks, client: Client) -> None:
    def is_on_masters_at_once() -> bool:
        return not client.job(produce(client, "h1").wait(120).id).view().kept_on_hosts

    for host in ("h2", "h3"):
        client.pause_host(host)
    soon("the owners are there", lambda: [host.state for host in client.hosts()].count("owner") == 2)
    assert is_on_masters_at_once()
    assert having(lab, HOSTS, "") == ["h1"]

    client.unpause_host("h2")
    soon("an owner has left", lambda: client.host("h2").state == "up")
    lab.network.cut("h1", HOSTS)
    assert len(read(lab, produce(client, "h1").wait(120).id)) == SIZE_BYTES  # The leader relays, and so finds it out.
    assert is_on_masters_at_once()


def test_superseded_checkpoints_never_reach_the_masters(lab: LabWithDisks, client: Client) -> None:
    versions, follower = 10, lab.followers()[0]
    training = f"""
import depalma, os, pathlib
for _ in range({versions}):
    pathlib.Path("state/weights").write_bytes(os.urandom({SIZE_BYTES}))
    depalma.checkpoint()
"""
    received_bytes = lab.network.received_bytes(follower)

    assert client.command([sys.executable, "-c", training], checkpoint="state").wait(120).state == "succeeded"
    wait_until_settled(client)

    assert SIZE_BYTES < lab.network.received_bytes(follower) - received_bytes < versions * SIZE_BYTES / 2
