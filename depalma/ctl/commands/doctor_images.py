"""What `doctor` says about hosts that cannot run container images."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import msgspec

from depalma.ctl.commands.doctor_finding import Finding
from depalma.ctl.render.text_format import listed
from depalma.model.hosts import Isolation

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostViewJson

#: The sysctl settings that allow user namespaces on Ubuntu, on Debian and on any kernel. `sysctl -e` skips those that a
#: kernel lacks.
_SETTINGS = (
    "kernel.apparmor_restrict_unprivileged_userns=0 kernel.unprivileged_userns_clone=1 user.max_user_namespaces=65536"
)
_STEP = f"printf '%s\\n' {_SETTINGS} | sudo tee /etc/sysctl.d/99-depalma.conf | sudo sysctl -e -p -"


def image_findings(hosts: list[HostViewJson]) -> Iterator[Finding]:
    """Yields a warning that names the hosts which deny user namespaces, with the shell line that allows them."""
    names = [host["name"] for host in hosts if msgspec.convert(host["isolation"], Isolation).denies_namespaces]
    if names:
        problem = f"{listed(names, limit=10)}: user namespaces are denied, so jobs with --image do not run there"
        advice = f"To allow them for all programs of a host, run this there and restart its agent: {_STEP}"
        yield Finding("warn", "images", f"{problem}. {advice}")
