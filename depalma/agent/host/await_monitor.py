"""`python -m depalma.agent.host.await_monitor HOST`: what systemd runs when an agent's service stops.

Once the agent has crashed, systemd kills the rest of the service as soon as this program has ended. The monitor needs
that time to tell the masters, so that the host's work moves at once. It must not wait for the next agent: systemd
starts that only when nothing of the service is left.
"""

from __future__ import annotations

import os
import sys
import time

from depalma.agent.monitor import takeover
from depalma.common.files.pause_file import local_agents

_LOOK_S = 0.1


def main(host: str) -> None:
    """Waits until the monitor of a crashed agent has exited.

    It returns at once if the agent lives (systemd then sets MAINPID), since the agent waits for its monitor itself.
    """
    if os.environ.get("MAINPID"):
        return
    if _has_monitor(host):
        sys.stderr.write("waiting for the monitor to tell the masters\n")
    while _has_monitor(host):  # systemd limits the time
        for agent in local_agents():
            if agent.host == host:
                takeover.dismiss(str(agent.directory))
        time.sleep(_LOOK_S)


def _has_monitor(host: str) -> bool:
    return any(agent.runs and agent.host == host for agent in local_agents())


if __name__ == "__main__":
    main(sys.argv[1])
