"""The command `depalma-agent`: runs a host's agent; `install` makes it a service, `helper` writes the root helper.

Exit codes: 0 told to stop · 2 usage or configuration · 3 the cluster refuses this agent, or its host was removed (do
not restart) · 4 cut off from all leaders for a whole lease, everything was killed · 5 another agent uses the directory
· 6 told by SIGUSR1 to leave its commands to the next agent (start it again) · 1 a fault of our own.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import os
import signal
import sys
from pathlib import Path

from depalma.agent.directory.agent_directory import DirectoryInUse
from depalma.agent.directory.disk_space import DISK_ERRORS, check_place
from depalma.agent.driver import EXIT_CUT_OFF, EXIT_FAULT, EXIT_REFUSED, Agent
from depalma.agent.host import joining
from depalma.agent.host.certificate import own_file
from depalma.agent.monitor import process_tree
from depalma.common import config as cluster_file
from depalma.common.files.buffers import reuse_freed_memory
from depalma.common.joining import JoinString
from depalma.common.security.certificates import CA_FILE
from depalma.common.security.trust import BadCA, Trust
from depalma.errors import ConfigError

EXIT_USAGE, EXIT_IN_USE = 2, 5

log = logging.getLogger(__name__)


async def _run(agent: Agent) -> int:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, agent.stop)
    loop.add_signal_handler(signal.SIGUSR1, agent.hand_over)
    return await agent.run()


def _trust(directory: Path, *, speaks_tls: bool) -> Trust | None:
    """Returns the CAs to trust, or None without TLS. Errors: ConfigError, if the CA file is missing or invalid."""
    file = directory / CA_FILE
    if not (speaks_tls or file.exists()):
        return None
    try:
        return Trust(file, own_file(directory) or "")
    except BadCA as error:
        raise ConfigError(f"{error}; the masters' API speaks TLS, and a host needs {CA_FILE} for it") from error


def _check_kernel() -> None:
    """Checks that `pidfd_open` works, which makes signals safe from the reuse of process ids. Errors: ConfigError."""
    try:
        os.close(process_tree.open_pidfd(os.getpid()))
    except OSError as error:
        advice = "an agent needs Linux 5.3 or newer, and a container must allow this system call"
        raise ConfigError(f"pidfd_open: {error.strerror}; {advice}") from error


def _join(args: argparse.Namespace) -> tuple[Path, str]:
    """Joins the cluster. Returns cluster file and name of the host. Errors: ConfigError, JoinFailed."""
    invitation = JoinString.read_from(sys.stdin.buffer) if args.join == "-" else JoinString.read(args.join)
    directory = args.config or joining.directory_of(invitation)
    return asyncio.run(joining.join(invitation, directory, patience_s=args.join_wait)), invitation.host


def main(argv: list[str] | None = None) -> None:
    """Runs the agent in the foreground."""
    words = sys.argv[1:] if argv is None else argv
    if words[:1] in (["install"], ["uninstall"]):
        from depalma.agent.host import service_commands

        sys.exit(service_commands.main(words))
    if words[:1] == ["helper"]:
        from depalma.agent.sandboxes import helper_program

        helper_program.main(words[1:])
        return
    parser = argparse.ArgumentParser(prog="depalma-agent", description="Runs the tasks of a Depalma cluster here.")
    parser.add_argument("--config", type=Path, help="the cluster file; with --join, the directory for it")
    parser.add_argument("--name", help="this host's name: of the cluster file, or by `host add`")
    parser.add_argument("--join", metavar="STRING", help="join with what `host invite` printed; -: read it from stdin")
    parser.add_argument("--join-wait", type=float, default=60.0, metavar="S", help="how long to look for a leader (60)")
    parser.add_argument("--no-cards", action="store_true", help="leave the GPUs to another agent of this machine")
    parser.add_argument("--log-level", default="info", choices=["debug", "info", "warning", "error"])
    args = parser.parse_args(words)
    if args.join is None and (args.config is None or args.name is None):
        parser.error("--config and --name are needed, or --join")
    logging.basicConfig(
        level=args.log_level.upper(), stream=sys.stderr, format="%(asctime)s %(levelname)s %(name)s: %(message)s"
    )
    gc.freeze()  # Garbage collections skip the objects that imports have created.
    reuse_freed_memory()
    try:
        _check_kernel()
        file, name = (args.config, args.name) if args.join is None else _join(args)
        config = cluster_file.load(file)
        host = config.host(name)
        check_place(host)
        directory = Path(config.secrets).expanduser()
        token = cluster_file.read_agent_token(file.parent / directory)
        trust = _trust(file.parent / directory, speaks_tls=config.scheme == "https")
        code = asyncio.run(_run(Agent(config, host, token, trust, file, offers_cards=not args.no_cards)))
    except joining.JoinFailed as error:
        log.error("%s", error)
        code = EXIT_REFUSED if error.refused else EXIT_CUT_OFF
    except ConfigError as error:
        log.error("%s", error)
        code = EXIT_USAGE
    except DirectoryInUse as error:
        log.error("%s", error)
        code = EXIT_IN_USE
    except OSError as error:
        if error.errno not in DISK_ERRORS:
            raise
        log.error(
            "the agent's directory cannot be used: %s. Free or repair the disk, then start the agent again", error
        )
        code = EXIT_FAULT
    sys.exit(code)


if __name__ == "__main__":
    main()
