"""The variables that tell CUDA and ROCm which GPUs a process may see."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from depalma.model import JobSpec
from depalma.model.machines.gpu_fractions import WHOLE
from depalma.model.protocols.agents import Assignment

#: ROCm filters twice: its runtime by ROCR, and then HIP by its own variable or else by CUDA's.
CUDA, ROCR, HIP = "CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"


def gpu_variables(assignment: Assignment, spec: JobSpec, inherited: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables of an attempt that has GPUs. `inherited` is the agent's environment."""
    numbers, cards = assignment.gpus, assignment.cards
    variables = {"DEPALMA_GPUS": ",".join(map(str, numbers)), "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}
    if (parts := assignment.held_parts(spec)) < WHOLE:
        variables["DEPALMA_GPU_SHARE"] = str(parts / WHOLE)
    if cards:
        variables["DEPALMA_GPU_UUIDS"] = ",".join(card.uuid for card in cards)
        # DeepSpeed, vLLM and others turn the entries into numbers themselves, and fail on a UUID.
        variables[CUDA] = ",".join(card.uuid if card.cuda_index is None else str(card.cuda_index) for card in cards)
        if cards[0].vendor == "amd":
            # verl and some releases of Ray refuse ROCR beside the others, so each runtime gets its own variable.
            variables[HIP] = variables["GPU_DEVICE_ORDINAL"] = variables[CUDA]
            variables["OMP_DEFAULT_DEVICE"] = variables[CUDA].partition(",")[0]
    elif CUDA in inherited:
        listed = inherited[CUDA].split(",")
        variables[CUDA] = ",".join(listed[number].strip() for number in numbers if number < len(listed))
    else:
        variables[CUDA] = variables["DEPALMA_GPUS"]
    return variables


def selected(listed: str | None, names: Sequence[Sequence[str]]) -> list[int]:
    """Returns the indices of the devices that a `*_VISIBLE_DEVICES` value allows, in its order; all for None.

    `names` has each device's index and UUIDs. As in CUDA, a UUID may be shortened, and the list ends at the first
    entry that names no single device.
    """
    if listed is None:
        return list(range(len(names)))
    places: list[int] = []
    for entry in (each.strip().lower() for each in listed.split(",")):
        is_uuid = entry.startswith(("gpu-", "mig-"))
        meant = {name for own in names for name in own if name == entry or (is_uuid and name.lower().startswith(entry))}
        if len(meant) != 1:
            break
        places += [place for place, own in enumerate(names) if not meant.isdisjoint(own) and place not in places]
    return places
