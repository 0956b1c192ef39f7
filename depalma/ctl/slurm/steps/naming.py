"""Chooses the names in SLURM_JOB_NODELIST. Scripts connect to them, so each must lead to its node from all nodes."""

from __future__ import annotations

import ipaddress
import os
import signal
import socket
from collections.abc import Sequence

from depalma.ctl.slurm.steps.nodes import Node

_RESOLVE_S = 2


def all_resolve(nodes: Sequence[Node]) -> bool:
    """Returns whether the machines' names are distinct and resolve here to their addresses.

    Many do not: Debian resolves a machine's own name to 127.0.1.1.
    """
    if len({node.machine for node in nodes}) < len(nodes):
        return False
    # A lookup may hang. A process can be ended then, and unlike a thread it holds no lock when tasks are forked.
    pid = os.fork()
    if pid == 0:
        is_right = False
        try:
            signal.alarm(_RESOLVE_S)
            is_right = all(map(_resolves, nodes))
        finally:
            os._exit(0 if is_right else 1)
    return os.waitpid(pid, 0)[1] == 0


def _resolves(node: Node) -> bool:
    """Returns whether the name of a node's machine resolves here to the node's address."""
    return node.address in [found[4][0] for found in socket.getaddrinfo(node.machine, None)]


def named_by_address(nodes: Sequence[Node]) -> list[Node]:
    """Returns the nodes with their addresses as names. The hosts of a local cluster get 127.0.0.1, .2 and so on."""
    if all(node.address == "127.0.0.1" for node in nodes):
        return [node._replace(name=str(ipaddress.ip_address(node.address) + at)) for at, node in enumerate(nodes)]
    return [node._replace(name=node.address) for node in nodes]
