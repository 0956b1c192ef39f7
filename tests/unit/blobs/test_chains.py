"""Who fetches a blob from whom, and how a host changes to a spare."""

from __future__ import annotations

import asyncio
from collections import Counter
from pathlib import Path

import pytest

from depalma.agent.blobs.chain_fetch import ChainFetch
from depalma.common.blob_files.chunked_files import ChunkedFiles
from depalma.master.blobs.chains import LONGEST_CHAIN, Chains
from tests.unit.blobs.test_chunked_blobs import DATA, DIGEST, MANIFEST, damage, store

MB = 1_000_000


def introduce(chains: Chains, hosts: int, size_bytes: int, holders: tuple[str, ...] = ("0",)) -> dict[str, list[str]]:
    names = map(str, range(1, hosts + 1))
    return {name: chains.choose(name, [*holders, *chains.join(name, 0.0)], size_bytes) for name in names}


def test_a_few_hosts_form_one_chain_with_their_spares_before_them() -> None:
    peers = introduce(Chains(), 4, 40 * MB)
    assert list(peers.values()) == [["0"], ["1", "0"], ["2", "1", "0"], ["3", "2", "1"]]


def test_each_holder_begins_a_chain() -> None:
    peers = introduce(Chains(), 4, 40 * MB, ("a", "b"))
    assert [each[0] for each in peers.values()] == ["a", "b", "1", "2"]


@pytest.mark.parametrize(
    ("size_bytes", "most_readers", "most_depth"), [(MB, 10, 10), (10_000 * MB, 3, 3 * LONGEST_CHAIN)]
)
def test_a_thousand_hosts_have_short_chains_and_few_readers(
    size_bytes: int, most_readers: int, most_depth: int
) -> None:
    peers, depths = introduce(Chains(), 1000, size_bytes), {"0": 0}
    for host, others in peers.items():
        assert all(other in depths for other in others), "nobody waits for a host that began later"
        depths[host] = depths[others[0]] + 1
    assert max(depths.values()) <= most_depth
    assert max(Counter(others[0] for others in peers.values()).values()) <= most_readers


def test_a_host_that_asks_again_keeps_its_place() -> None:
    chains = Chains()
    introduce(chains, 5, 40 * MB)
    chains.leave("2")
    assert chains.choose("3", ["0", *chains.join("3", 1.0)], 40 * MB) == ["1", "0"]


@pytest.mark.parametrize("fault", ["none", "gone", "damaged", "stalled"])
async def test_a_spare_sends_only_what_the_source_does_not(tmp_path: Path, fault: str) -> None:
    source, empty, spare, target = (ChunkedFiles(tmp_path / name, synced=False) for name in "abcd")
    await store(spare)
    if fault == "stalled":
        await source.begin(MANIFEST)
    elif fault != "gone":
        await store(source)
    if fault == "damaged":
        damage(source.path(DIGEST), len(DATA) // 2)
    fetch = ChainFetch(target, DIGEST, {"source": source, "empty": empty, "spare": spare})
    tasks = asyncio.all_tasks()

    await fetch.run(target.begin)

    assert target.path(DIGEST).read_bytes() == DATA
    assert ("spare" in fetch.senders) == (fault != "none")
    assert list(fetch.errors) == (["source", "empty"] if fault in ("gone", "damaged") else [])
    assert asyncio.all_tasks() == tasks
