"""Random resource requests, host resources, and commands about limits, quotas and shares, for tests of the state.
[pure]"""

from __future__ import annotations

from random import Random
from typing import Any

from depalma.master.state import commands as c
from depalma.model.jobs import Alternative
from depalma.model.machines.gpus import Card

#: Fields that make a spec invalid. (A task that is too large for every host is valid.)
BAD_SPECS: tuple[dict[str, Any], ...] = (
    {"count": -1}, {"count": 0, "arguments": None}, {"first_index": -1}, {"argv": ()},
    {"cpus": 0.0}, {"cpus": float("nan")}, {"cpus": 7.0}, {"priority": 10**9}, {"code_index": 50},
    {"kind": "function"}, {"kind": "function", "argv": (), "function": "pkg:f"}, {"tags": ("",)}, {"group": "a b"},
    {"max_running": -1}, {"retries": 10**6}, {"env": {"a=b": "c"}}, {"timeout_s": float("inf")},
    {"alternatives": (Alternative(cpus=0),)}, {"alternatives": (Alternative(gpus=1.5),)},
    {"alternatives": (Alternative(),) * 9}, {"gpus": -1}, {"gpus": 1.5}, {"gpus": 0.005}, {"gpus": float("nan")},
    {"labels": ("a>b",)}, {"resources": {"gpus": 1}}, {"limits": {"t": 0}}, {"limits": {"": 1}},
)  # fmt: skip


def some_needs(rng: Random) -> dict[str, Any]:
    """Returns random fields of a spec; large requests are rare, or hardly any task would run."""
    fields: dict[str, Any] = {
        "cpus": rng.choice([1.0, 1.0, 0.5, 2.0]),
        "priority": rng.choice([0, 0, 5, -5]),
        "group": rng.choice(["", "", "", "g"]),
        "on_host": rng.choice(["", "", "", "h2"]),
        "user": rng.choice(["", "ann", "bob"]),
        "tags": rng.choice([(), (), ("t",), ("t", "u")]),
        "limits": rng.choice([None, None, None, None, None, None, {"t": 2}, {"v": 1}]),
    }
    if rng.random() < 0.15:
        fields |= {
            "memory_bytes": rng.choice([0, 0, 3 << 30]),
            "gpus": rng.choice([0, 0, 0, 1, 2, 0.5, 0.3, 0.9]),
            "resources": rng.choice([None, None, {"licence": 1}, {"licence": 2, "tape": 1}]),
            "labels": rng.choice([(), (), ("os=x",), ("a", "os!=y")]),
            "prefer": rng.choice([(), ("a=b",)]),
            "preempt": rng.random() < 0.2,
            "pack": rng.random() < 0.2,
            "timeout_s": rng.choice([0.0, 0.0, 10.0, 100.0]),
        }
        if not 0 < fields["gpus"] < 1 and rng.random() < 0.4:
            fields |= {"gpu_memory_bytes": rng.choice([4 << 30, 20 << 30]), "gpu_model": rng.choice(["", "", "a100"])}
        if rng.random() < 0.5:
            fields["alternatives"] = tuple(
                Alternative(
                    cpus=rng.choice([1.0, 0.5, 2.0]),
                    gpus=rng.choice([0, 0.5]),
                    memory_bytes=rng.choice([0, 1 << 30]),
                    resources=rng.choice([None, {"tape": 1}]),
                )
                for _ in range(rng.choice([1, 1, 2]))
            )
    return fields


def some_cards(rng: Random) -> tuple[Card, ...]:
    """Returns random GPUs of a host, in any order."""
    kinds = [("T400", 8), ("RTX 4090", 24), ("A100", 40), ("A100", 80)]
    cards = [Card(f"GPU-{gib}", model, gib << 30, is_instance=gib == 40, is_exclusive=gib == 8) for model, gib in kinds]
    cards.append(Card("GPU-unified", "GB10", 8 << 30, is_unified=True))
    return tuple(rng.sample(cards, rng.randint(0, len(cards))))


def some_resources(rng: Random) -> dict[str, int]:
    """Returns random resources of a host."""
    return dict(
        rng.choice([{}, {}, {"licence": 2}, {"licence": 1, "tape": 1}, {"licence": 0}, {"a b": 1}, {"tape": -1}])
    )


def order_command(rng: Random, request: str, now: float) -> c.AnyLogCommand:
    """Returns a random command about limits, quotas, shares or ageing."""
    match rng.choice(["limit", "limit", "share", "order", "quota"]):
        case "quota":
            kind, name = rng.choice([("tag", "t"), ("user", "*"), ("user", "ann"), ("group", "g"), ("host", "x")])
            wanted: list[dict[str, float]] = [
                {"slots": 3},
                {"slots": 0.5, "gpus": 1},
                {"gpus": 1.5},
                {"licence": 1},
                {"gpus": -1},
                {},
                {"a b": 1},
            ]
            lifted = rng.choice([None, (), ("slots",), ("gpus", "slots")])
            return c.SetQuota(request, kind, name, rng.choice([None, None, None, *wanted]), now, lifted)
        case "limit":
            kind, name = rng.choice(
                [("tag", "t"), ("tag", "u"), ("user", "*"), ("user", "ann"), ("group", "g"), ("host", "x")]
            )
            return c.SetLimit(request, kind, name, rng.choice([None, None, None, rng.choice([0, 1, 2, 5, -1])]), now)
        case "share":
            weight = rng.choice([0.5, 1.0, 3.0, 0.0, float("nan")])
            return c.SetShare(request, rng.choice(["ann", "bob", "eve", ""]), weight, now)
    return c.SetSchedulingPolicy(
        request, now, rng.choice([None, 60.0, 3600.0, 1.0]), rng.choice([None, 0.0, 100.0, 0.5])
    )
