"""Tells a task about its gang."""

from __future__ import annotations

from depalma.agent.core.events import LocalAttempt
from depalma.agent.core.needs import RendezvousNeed
from depalma.agent.gangs.rendezvous import interfaces
from depalma.agent.launch.feature import Feature, Preparer
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.launch.variables import Source
from depalma.model.attempts.rendezvous import Roster


class GangFeature(Feature):
    """The members of a job over several hosts also meet before they start, and so learn each other's addresses."""

    def __init__(self, meet: Preparer) -> None:
        self.preparers = {RendezvousNeed: meet}

    def add_to(self, plan: LaunchPlan) -> None:
        if plan.spec.gang or plan.spec.hosts:
            plan.attempt_variables += (Source.DEFAULT, _of_torch), (Source.TASK, _of_gang)


def _of_gang(attempt: LocalAttempt) -> dict[str, str]:
    """Returns the `DEPALMA_GANG_*` variables, which tell a task its rank and where the other members are."""
    hosts, roster = attempt.argument.gang, attempt.argument.roster
    if not hosts:
        return {}
    variables = {
        "DEPALMA_GANG_RANK": str(attempt.rank),
        "DEPALMA_GANG_SIZE": str(len(hosts)),
        "DEPALMA_GANG_HOSTS": ",".join(hosts),
    }
    if roster is None:
        return variables
    return variables | {
        "DEPALMA_GANG_ADDRESSES": ",".join(roster.addresses),
        "DEPALMA_GANG_PORTS": ",".join(map(str, roster.ports)),
        "DEPALMA_GANG_INTERFACE": _interface(roster, attempt.rank),
    }


def _interface(roster: Roster, rank: int) -> str:
    return interfaces().get(roster.addresses[rank], "")


def _of_torch(attempt: LocalAttempt) -> dict[str, str]:
    """Returns the variables by which PyTorch, torchrun, Gloo and NCCL find the other members of a gang."""
    roster, rank = attempt.argument.roster, attempt.rank
    if roster is None:
        return {}
    interface, processes = _interface(roster, rank), len(attempt.argument.gpus) or 1
    size = len(roster.addresses)
    common = {"MASTER_ADDR": roster.addresses[0], "MASTER_PORT": roster.master_port, "NODE_RANK": rank}
    options = common | {"NNODES": size, "NPROC_PER_NODE": processes, "LOCAL_ADDR": roster.addresses[rank]}
    variables = common | {"RANK": rank, "WORLD_SIZE": size}
    variables |= {f"PET_{name}": value for name, value in options.items()}  # the defaults of torchrun's options
    if processes == 1:  # Where LOCAL_RANK is set, Lightning starts no processes for further GPUs.
        variables |= {"LOCAL_RANK": 0, "LOCAL_WORLD_SIZE": 1}
    if interface:  # Gloo would take the address of the host's name, often 127.0.1.1. For NCCL, `=` means no prefix.
        variables |= {"GLOO_SOCKET_IFNAME": interface, "TP_SOCKET_IFNAME": interface}
        variables["NCCL_SOCKET_IFNAME"] = f"={interface}"
    return {name: str(value) for name, value in variables.items()}
