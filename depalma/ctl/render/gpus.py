"""GPUs in words: what a job asks for, what it uses, and who has a card."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.ctl.render.text_format import duration, listed, size

if TYPE_CHECKING:
    from depalma.client.routes.json_types import (
        AlternativeJson,
        AskedJson,
        CurrentGpuUseJson,
        GpuHolderJson,
        GpuViewJson,
    )


#: A GPU that has been idle for less than this is not shown as idle.
_IDLE_SHOWN_S = 60


def asked_text(asked: AskedJson | AlternativeJson) -> str:
    """Returns `2 GPUs of model a100`; empty if the job asks for none."""
    gpus, model, memory_bytes = asked.get("gpus", 0), asked.get("gpu_model", ""), asked.get("gpu_memory_bytes", 0)
    if not (gpus or model or memory_bytes):
        return ""
    from depalma.model.machines.gpus import CardFilter

    number = "1 GPU" if gpus in (0, 1) else f"{gpus:g} GPUs"
    return CardFilter(model, memory_bytes, shares=bool(memory_bytes) and not gpus).described(number)


def use_text(use: CurrentGpuUseJson | GpuHolderJson | None, limit_s: float = 0) -> str:
    """Returns `85% busy, 12 GiB`, and says if the task is idle. `limit_s` is the job's `--idle-gpu`."""
    if not use:
        return ""
    words = [] if use["busy_percent"] is None else [f"{use['busy_percent']:.0f}% busy"]
    if use["memory_bytes"] is not None:
        words.append(size(use["memory_bytes"]))
    if use["idle_s"] and limit_s:
        words.append(f"idle for {duration(use['idle_s'])}: it is ended after {duration(limit_s)}")
    elif use["idle_s"] >= _IDLE_SHOWN_S:
        words.append(f"idle for {duration(use['idle_s'])}")
    return listed(words)


def holders_text(gpu: GpuViewJson) -> str:
    """Returns the tasks that hold a GPU and, if the master gives one, the reason why it is not given out."""
    texts = []
    for holder in gpu["holders"]:
        who = f"{holder['user']} {holder['task'] or 'worker of job ' + str(holder['job'])}".strip()
        texts.append(f"{who} ({use_text(holder)})" if use_text(holder) else who)
    return "; ".join(filter(None, [*texts, gpu["reason"]]))


def free_text(gpu: GpuViewJson) -> str:
    """Returns the free share of a GPU: as memory if its size is known, else as a fraction."""
    if not gpu["free_share"]:
        return "-"
    return size(int(gpu["memory_bytes"] * gpu["free_share"])) if gpu["memory_bytes"] else f"{gpu['free_share']:g}"


def states_text(states: Mapping[str, int]) -> str:
    """Returns `3 free, 5 taken`."""
    return listed(f"{number} {state}" for state, number in states.items())
