"""Runs the agent of a local cluster without root, on a workstation with users (tests/workstation.py)."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterable
from contextlib import suppress

from depalma import LocalCluster
from tests import workstation
from tests.support.directories import paths_below
from tests.system.calm import START_S


def restart_agent(cluster: LocalCluster, host: str, kind: str, variables: Iterable[str]) -> None:
    """`kind` is the sandbox that the workstation allows, and `variables` are words such as `NAME=VALUE`."""
    top, entry = cluster.directory.parent, next(each for each in cluster.processes if each.id == host)
    cluster.kill(host, signal.SIGTERM)
    for path in (cluster.directory, *paths_below(cluster.directory)):
        with suppress(FileNotFoundError):
            os.lchown(path, workstation.AGENT, workstation.AGENT)
    wrapper = [sys.executable, workstation.__file__, kind, str(top), "/usr/bin/env", *variables]
    entry.argv = [*wrapper, *entry.argv[entry.argv.index("-m") - 1 :]]
    cluster.restart(host, wait_s=START_S)
