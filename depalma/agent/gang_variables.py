"""The variables that tell a task about its gang."""

from __future__ import annotations

from depalma.agent.core.events import LocalAttempt
from depalma.agent.host.addresses import interfaces
from depalma.model.rendezvous import Roster


def gang_variables(attempt: LocalAttempt) -> dict[str, str]:
    """Returns the variables that describe its gang; none if it is in none."""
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
    interface = interfaces().get(roster.addresses[attempt.rank], "")
    defaults = _of_torch(roster, attempt.rank, interface, processes=len(attempt.argument.gpus) or 1)
    return {
        **{name: value for name, value in defaults.items() if name not in attempt.job.spec.env},
        **variables,
        "DEPALMA_GANG_ADDRESSES": ",".join(roster.addresses),
        "DEPALMA_GANG_PORTS": ",".join(map(str, roster.ports)),
        "DEPALMA_GANG_INTERFACE": interface,
    }


def _of_torch(roster: Roster, rank: int, interface: str, processes: int) -> dict[str, str]:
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
