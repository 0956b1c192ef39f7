"""The step daemon: on each node of a job with several, it starts the tasks that an srun of another node asks for.

It also chooses the names in SLURM_JOB_NODELIST. Scripts connect to them, so each must lead to its node from all nodes.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import shlex
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from depalma.ctl.slurm.steps import channel, nodes, variables
from depalma.ctl.slurm.steps.channel import Channel
from depalma.ctl.slurm.steps.children import SIGNALS, Children, raise_file_limit, run_with_children
from depalma.ctl.slurm.steps.node_tasks import Launch, NodeTasks
from depalma.ctl.slurm.steps.nodes import Node

_RETRY_S = 0.05

_RESOLVE_S = 2


def main(environ: Mapping[str, str]) -> int:
    """Runs until the script has ended. On the first node, it prints the script's variables when all are ready."""
    raise_file_limit()
    run_with_children(Daemon(environ).run())
    return 0


class Daemon:
    """The first node's daemon connects to all others, and tells them about each other."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = dict(environ)
        self._own = int(environ["DEPALMA_GANG_RANK"])
        ports = map(int, environ["DEPALMA_GANG_PORTS"].split(","))
        self._endpoints = list(zip(environ["DEPALMA_GANG_ADDRESSES"].split(","), ports, strict=True))
        self._identity = nodes.state_path(environ, "identity")
        self._nodes: list[Node] = []  #: empty until the daemons have met
        self._script_is_over = asyncio.Event()

    async def run(self) -> None:
        """Meets the other daemons, and then serves steps until the script has ended. Errors: OSError."""
        self._children = Children()
        tls = channel.tls_context(self._identity, is_server=True)
        server = await asyncio.start_server(self._accept, *self._endpoints[self._own], ssl=tls)
        with contextlib.ExitStack() as stack:
            stack.callback(server.close)
            if self._own == 0:
                others = await asyncio.gather(*map(self._reach, range(1, len(self._endpoints))))
                for other in others:
                    stack.callback(other.close)
                await self._lead(others)
            # The first daemon is killed with the rest of its task, and that closes its connections.
            await self._script_is_over.wait()

    async def _reach(self, number: int) -> Channel:
        """Connects to the daemon of another node, and retries until that listens."""
        address, port = self._endpoints[number]
        while True:
            try:
                return await channel.connect(address, port, self._identity)
            except ConnectionRefusedError:  # Not started yet. If it never does, its failure ends the gang.
                await asyncio.sleep(_RETRY_S)
            except OSError as error:
                host = self._environ["DEPALMA_GANG_HOSTS"].split(",")[number]
                raise channel.unreachable(host, address, port, error) from error

    async def _lead(self, others: Sequence[Channel]) -> None:
        """Runs the first node's side of the handshake, and prints the variables that job.sh exports for the script.

        It collects the descriptions of all nodes, asks whether each can resolve the machines' names, falls back to
        addresses if one cannot, and sends the final list.
        """

        async def ask_all(question: object) -> list[Any]:
            """Sends a value to the daemons of all other nodes, and returns the answer of each."""
            for other in others:
                other.send_value(question)
            return [await other.receive_value() for other in others]

        found = [self._describe(), *[Node(*await other.receive_value()) for other in others]]
        if not (all(await ask_all(found)) and _all_resolve(found)):
            found = _named_by_address(found)
        await ask_all(found)
        for name, value in self._settle(found).items():
            sys.stdout.write(f"export {name}={shlex.quote(value)}\n")
        sys.stdout.flush()
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # job.sh reads to the end

    async def _follow(self, first: Channel) -> None:
        """Runs another node's side of the handshake with the first daemon, and then waits for the end of the script.

        The first daemon's connection closes when the script has ended.
        """
        try:
            first.send_value(self._describe())
            first.send_value(_all_resolve([Node(*fields) for fields in await first.receive_value()]))
            self._settle([Node(*fields) for fields in await first.receive_value()])
            first.send_value("ready")
            await first.receive()
        finally:
            self._script_is_over.set()

    def _describe(self) -> Node:
        return nodes.describe(self._environ, *self._endpoints[self._own])

    def _settle(self, found: Sequence[Node]) -> dict[str, str]:
        """Ends the handshake: saves the final list of the job's nodes for srun, and returns this node's new variables.

        It also installs the wrappers that the nodes need, and makes this daemon ignore signals from here on.
        """
        added = [variables.of_job(found, number) for number in range(len(found))]
        self._nodes = [node.with_variables(own) for node, own in zip(found, added, strict=True)]
        self._environ |= added[self._own]
        nodes.save(self._environ, self._nodes, self._own)
        self._link_wrappers()
        # Signals to the job are for its script and steps. Even after TERM, the script may run a step to clean up.
        for number in SIGNALS - {signal.SIGCHLD}:
            signal.signal(number, signal.SIG_IGN)
        return added[self._own]

    def _link_wrappers(self) -> None:
        """Puts wrappers from on_host/ into the job's PATH, where its nodes lack what those of a Slurm cluster have."""
        wrappers = {}
        if any(node.name != node.machine for node in self._nodes):
            wrappers["hostname"] = "hostname.sh"
        if len({node.paths.get("PWD") for node in self._nodes}) > 1:
            path = self._environ.get("PATH", "")  # on_host/job.sh has put the directory of a variant there.
            variant = next((name for name in ("without-bash", "with-bash-env") if f"/{name}:" in path), "")
            wrappers["mpirun"] = wrappers["mpiexec"] = os.path.join(variant, "mpirun.sh")
        for program, wrapper in wrappers.items():
            os.symlink(f"../../slurm/{wrapper}", nodes.state_path(self._environ, f"bin/{program}"))

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serves a connection. The first comes from the first daemon, and each later one from an srun."""
        # The other end reports a lost connection. The end of the script cancels the steps that are left.
        with (
            contextlib.closing(Channel(reader, writer)) as connection,
            contextlib.suppress(ConnectionError, asyncio.CancelledError),
        ):
            if not self._nodes:
                await self._follow(connection)
                return
            tasks = NodeTasks(self._moved(Launch(*await connection.receive_value())), connection, self._children)
            tasks.start({})
            await tasks.serve()

    def _moved(self, launch: Launch) -> Launch:
        """Returns a launch with the paths and variables of srun's node replaced by those of this node."""
        origin, here = self._nodes[launch.origin], self._nodes[self._own]
        return launch._replace(
            argv=[nodes.moved_text(word, origin, here) for word in launch.argv],
            directory=nodes.moved_text(launch.directory, origin, here),
            environ=nodes.moved_environment(launch.environ, origin, here, self._environ),
            variables={name: nodes.moved_text(value, origin, here) for name, value in launch.variables.items()},
        )


def _all_resolve(nodes: Sequence[Node]) -> bool:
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


def _named_by_address(nodes: Sequence[Node]) -> list[Node]:
    """Returns the nodes with their addresses as names. The hosts of a local cluster get 127.0.0.1, .2 and so on."""
    if all(node.address == "127.0.0.1" for node in nodes):
        return [node._replace(name=str(ipaddress.ip_address(node.address) + at)) for at, node in enumerate(nodes)]
    return [node._replace(name=node.address) for node in nodes]
