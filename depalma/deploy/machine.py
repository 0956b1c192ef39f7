"""What `depalmactl cluster` runs on a machine. It reads a request from stdin, and prints the reply.

keeper.py starts and stops daemons. This module adds what upgrades need: which release each daemon runs, whether a
master stays up, agents without a record, and the removal of old releases.

A release is removed when nothing uses it any more, on this machine or on another with the same home directory.
"""

from __future__ import annotations

import contextlib
import fcntl
import gc
import json
import os
import platform
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from depalma import __version__
from depalma.client.http.connections import FAILURES, HttpConnection
from depalma.common.security.certificates import CA_FILE
from depalma.common.security.trust import Trust
from depalma.common.service import launch
from depalma.deploy import joined_agents, keeper
from depalma.deploy.joined_agents import JoinedAgent
from depalma.deploy.keeper import RecordedDaemon
from depalma.deploy.messages import (
    REPLY_MARK,
    DaemonReport,
    DaemonSpec,
    HelperReply,
    HelperRequest,
    decode_request,
    encode,
)

#: A master has come up when it has served for so long without a break.
STEADY_S = 2.0
_PRINT_DIGEST = "from depalma.deploy.wheels import own_digest; print(own_digest())"


def handle(request: HelperRequest) -> HelperReply:
    """Carries out a request, and marks each report with an id of this machine and account."""
    reports = []
    if request.action == "prune":
        os.utime(sys.prefix)  # Without --python, later requests go to the newest environment of the release.
        remove_unused_releases(Path.home())
    elif request.action == "verify":
        reports = [_verified(request, master) for master in request.daemons]
    else:
        reports = _keep(request)
    here = f"{launch.boot_id()} {Path.home()}"
    reports = [replace(report, machine_id=here) for report in reports]
    return HelperReply(version=__version__, python=platform.python_version(), reports=tuple(reports))


def _keep(request: HelperRequest) -> list[DaemonReport]:
    """Passes a request on to keeper.py, and also applies it to agents that keeper.py has no record of.

    These joined with an invitation and were started by hand. Returns the reports on all daemons, with the release of
    each.
    """
    named = {daemon.name for daemon in request.daemons}
    stops = request.action in ("stop", "kill")
    by_hand = {}
    for agent in joined_agents.running(request.cluster) if request.only != "master" else ():
        name = f"agent-{agent.host}"
        if RecordedDaemon(request.cluster, name).identity:
            continue
        if request.action == "look":
            by_hand[name] = _of_joined(agent)
        elif name in named or (stops and not request.named_only):
            agent.stop(request.patience_s)
            if stops:
                by_hand[name] = replace(_of_joined(agent), running=False, pid=0, did="stopped", differs="")
    directory = keeper.clusters_directory() / request.cluster
    records = _records(directory)  # The records are read first, because `stop` deletes them.
    reports = keeper.handle(request).reports
    records |= _records(directory)
    recorded = {report.name: _with_release(report, directory, records) for report in reports}
    return list((recorded | by_hand).values())


def _records(directory: Path) -> dict[str, tuple[list[str], str]]:
    """Returns the argv and the fingerprint of each daemon's last start, even if that was before a reboot."""
    found = {}
    for file in directory.glob("*/process.json"):
        try:
            record = json.loads(file.read_bytes())
        except OSError, ValueError:  # a power cut may leave it empty
            continue
        found[file.parent.name] = record["argv"], record["fingerprint"]
    return found


def _with_release(report: DaemonReport, directory: Path, records: dict[str, tuple[list[str], str]]) -> DaemonReport:
    """Adds to a report how the daemon was last started, which is what a rollback needs to start it that way again."""
    if report.name not in records:
        return replace(report, was_stopped=(directory / report.name / "cluster.yaml").exists())
    argv, fingerprint = records[report.name]
    file = Path(argv[argv.index("--config") + 1])
    own = file.parent == directory / report.name
    other = not _is_this_release(argv[0])
    return replace(
        report,
        python=argv[0],
        other_release=other,
        fingerprint=fingerprint,
        config="" if own else str(file),
        cluster_file=file.read_bytes() if own and other and file.exists() else b"",
    )


def _of_joined(agent: JoinedAgent) -> DaemonReport:
    """Returns the report on a joined agent that was started by hand."""
    return DaemonReport(
        role="agent",
        id=agent.host,
        running=True,
        pid=agent.process.pid,
        differs="restart",
        python=agent.python,
        other_release=not _is_this_release(agent.python),
        config=str(agent.config),
    )


def _is_this_release(python: str) -> bool:
    """Returns whether an interpreter has the same release of Depalma as this process.

    Environments that `cluster up` has installed are compared by path, and others by the digest of their files.
    """
    if Path(python).is_relative_to(Path(sys.prefix).parent):
        return Path(python).is_relative_to(sys.prefix)
    try:  # somebody's own installation
        done = subprocess.run([python, "-P", "-c", _PRINT_DIGEST], capture_output=True, text=True, check=False)
    except OSError:
        return False
    from depalma.deploy.wheels import own_digest  # seldom needed, and slow to import

    return done.stdout.strip() == own_digest()


def _verified(request: HelperRequest, master: DaemonSpec) -> DaemonReport:
    """Waits until a master has been ready for STEADY_S without a break, and returns its report.

    The report has a problem if the master exits, or is still not ready after the request's `patience_s`.
    """
    daemon = RecordedDaemon(request.cluster, master.name)
    since = time.monotonic()
    deadline, problem = since + request.patience_s, ""
    while not problem and time.monotonic() < since + STEADY_S:
        if not daemon.identity:
            problem = daemon.look(master).problem or "ended"
        elif not _serves(daemon.directory, master):
            since = time.monotonic()
            if since > deadline:
                problem = f"does not serve at {master.url}/{master.ready_page} after {request.patience_s:g} s"
        time.sleep(0.1)
    directory = daemon.directory.parent
    return _with_release(replace(daemon.look(master), problem=problem), directory, _records(directory))


def _serves(directory: Path, master: DaemonSpec) -> bool:
    """Returns whether a master says that it has come up."""
    trust = Trust(directory / "secrets" / CA_FILE) if master.url.startswith("https:") else None
    connection = HttpConnection.to(master.url, trust, timeout_s=5.0)
    try:
        connection.request("GET", f"/{master.ready_page}")
        return connection.getresponse().status == 200
    except FAILURES:
        return False
    finally:
        connection.close()


def main() -> None:
    """Reads the request from stdin and prints the reply."""
    gc.freeze()  # Otherwise the garbage collection at exit takes a sixth of this short run.
    os.umask(0o077)
    reply = replace(handle(decode_request(sys.stdin.buffer.read())), executable=sys.executable)
    sys.stdout.buffer.write(b"\n" + REPLY_MARK.encode() + encode(reply) + b"\n")


def remove_unused_releases(home: Path) -> None:
    """Deletes each installed release that no daemon's record, no systemd unit and no running process refers to."""
    releases = home / ".local/state/depalma/env"
    with (releases / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # install.py takes the same lock.
        uses = b"\n".join(_uses(home))
        for release in releases.iterdir():
            if release.is_dir() and os.fsencode(f"/{release.name}/") not in uses:
                (release / "complete").unlink(missing_ok=True)
                shutil.rmtree(release, ignore_errors=True)  # NFS keeps files that are open: these go the next time


def _uses(home: Path) -> Iterator[bytes]:
    """Yields every text that may contain the path of a release in use: records, units, argvs and DEPALMA_PYTHON."""
    state = home / ".local/state/depalma"
    records = state.glob("clusters/*/*/*.json")
    units = home.glob(".config/systemd/user/depalma-*.service")
    processes = (Path("/proc", name, "cmdline") for name in os.listdir("/proc") if name.isdigit())
    for file in (*records, *units, *processes):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            yield file.read_bytes()
    # A command outlives upgrades, and runs `depalmactl` and Slurm's commands from the release that started it.
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            environment = Path("/proc", name, "environ").read_bytes().split(b"\0")
            yield from (entry for entry in environment if entry.startswith(b"DEPALMA_PYTHON="))


if __name__ == "__main__":
    main()
