"""Warns of groups, hosts and mail that a job asks for and the cluster lacks. No refusal: they may be added later."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from depalma.client.routes import hosts as host_routes
from depalma.client.routes import submissions
from depalma.ctl.render.text_format import clean, listed
from depalma.ctl.session import CliSession


def warn_of_unknown_places(session: CliSession, specs: Sequence[Mapping[str, Any]]) -> None:
    """Warns once of each group or host that the specs name and the cluster lacks, and of mail that will not be sent.

    The cluster is asked only if a spec names any of these.
    """
    # A script for Slurm asks for the mail of the cluster that it was written for.
    if any(spec.get("mail_type") and not spec.get("slurm_script") for spec in specs):
        _warn_if_no_mail(session)
    wanted = {
        (kind, spec[field])
        for spec in specs
        for kind, field in (("group", "group"), ("host", "on_host"))
        if spec.get(field)
    }
    hosts = session.run(host_routes.hosts()) if wanted else []
    known = {"host": {host["name"] for host in hosts}, "group": {group for host in hosts for group in host["groups"]}}
    for kind, name in sorted(wanted):
        if name not in known[kind]:
            names = {one.lower(): one for one in sorted(known[kind])}
            from difflib import get_close_matches

            near = get_close_matches(name.lower(), names, n=1)
            hint = (
                f"did you mean {names[near[0]]}?"
                if near
                else f"there are: {listed(names.values(), limit=10) or 'none'}"
            )
            session.warn(f"there is no {kind} {clean(name)} ({hint}); the job waits until there is")


def _warn_if_no_mail(session: CliSession) -> None:
    """Warns if the cluster has no mail server."""
    status = session.run(submissions.mail_status())
    if status is None or not status["enabled"]:
        session.warn("no mail will be sent: an administrator has to set `smtp` in the cluster file")
