"""/v1/pilots: a program whose calls skip the log shows that it lives, and is introduced to the hosts of its pilots."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from functools import partial
from math import inf

from aiohttp import web

from depalma.common.blob_files.errors import BadBlob
from depalma.master.api.caller import Caller
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.blobs.host_links import HostLink, HostLinks
from depalma.master.leader.programs import Program
from depalma.model import AttemptRef
from depalma.model.attempts.pilots import program_of
from depalma.model.protocols.blobs import AdmitProgram, Introduction
from depalma.model.protocols.direct_calls import HostsWanted, PilotHosts

#: How long a poll waits for news.
WAIT_S = 1.0
#: A program is admitted to a host for so many leases, and that is prolonged once in a lease.
ADMITTED_LEASES = 6
_WANTED = BodyDecoder(HostsWanted)


async def poll(api: Api, request: web.Request) -> web.StreamResponse:
    """Tells a program with `durable=False` on which hosts it holds workers, with a ticket for each new host.

    While the program has an open job, the answer waits up to a second for news. The leader closes the jobs of a program
    that has not asked for the length of a lease.
    """
    wanted: HostsWanted = await api.parsed(request, _WANTED)
    programs = api.services.programs
    program = programs.heard(_submitter(api.caller), wanted.program)
    _prolong(api, program, wanted)
    program.polls += 1
    try:
        return api.reply(request, await _wait_for_news(api, program, wanted))
    finally:
        program.polls -= 1
        programs.heard(_submitter(api.caller), wanted.program)


def hosts_of_pilots(api: Api, program: str) -> dict[str, str]:
    """Returns the hosts on which the caller's program has live pilots, each with the `proven_user` of these."""
    caller = api.caller
    jobs = filter(caller.owns, api.services.programs.jobs_of(_submitter(caller), program))
    return {attempt.host: job.proven_user for job in jobs for attempt in job.running.values()}


def _submitter(caller: Caller) -> str:
    """Returns the `submitted_by` of the caller's jobs. Even an administrator has only the programs of that name."""
    return caller.name if caller.proven else ""


async def _wait_for_news(api: Api, program: Program, wanted: HostsWanted) -> PilotHosts:
    """Returns the answer as soon as it has news, or the program has no open job. Errors: Problem no_leader."""
    programs, until_s = api.services.programs, time.monotonic() + WAIT_S
    asked = set(wanted.known)
    while True:
        await api.state_at_rest()
        if not programs.is_leading:
            raise Problem("no_leader", "this master stopped leading while the request waited; ask again")
        program.has_news.clear()
        hosts = _introductions(api, program, wanted, asked)
        moved = [pilot for pilot in wanted.doubted if _has_moved(api, wanted.program, pilot)]
        left_s = until_s - time.monotonic() if any(job.open for job in program.jobs.values()) else 0.0
        if hosts or moved or programs.slots != wanted.slots or left_s <= 0:
            return PilotHosts(hosts, moved, programs.slots)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(left_s):
                await program.has_news.wait()


def _has_moved(api: Api, program: str, pilot: AttemptRef) -> bool:
    """Returns whether the log says that a pilot of the caller's program has ended, and its task was queued again."""
    job, caller = api.state.jobs.get(pilot[0]), api.caller
    if job is None or not job.spec.pilots_of or program_of(job.spec) != program:
        return False
    history = job.histories.get(pilot[1] - job.first)
    is_own = caller.owns(job) and job.submitted_by == _submitter(caller)
    return is_own and history is not None and 0 < pilot[2] <= history.last


def _introductions(api: Api, program: Program, wanted: HostsWanted, asked: set[str]) -> list[Introduction]:
    """Begins to introduce the hosts of pilots that are not yet in `asked`, and returns the introductions that are done.

    One that takes longer than this poll goes to the next. One that has failed is tried again then.
    """
    hosts, pending = hosts_of_pilots(api, wanted.program), program.introductions
    for_s = ADMITTED_LEASES * api.services.config.settings.lease_s
    for host in sorted(hosts.keys() - asked - pending.keys()):
        order = AdmitProgram(hosts[host], wanted.program, for_s, secrets.token_hex())
        pending[host] = asyncio.create_task(_introduce(api.services.blobs.hosts, host, order))
        pending[host].add_done_callback(lambda _: program.has_news.set())
    asked.update(pending)
    done = [pending.pop(host).result() for host in list(pending) if pending[host].done()]
    return [one for one in done if one.name in hosts and one.name not in wanted.known]


async def _introduce(links: HostLinks, host: str, order: AdmitProgram) -> Introduction:
    """Has a host accept a ticket, and returns how to reach it; an empty introduction if it does not answer."""
    # An agent that has just connected gets tasks a moment before it opens its connection for blobs.
    for _ in range(100):
        if (link := links.of(host)) is not None:
            return await links.admit(link, order)
        await asyncio.sleep(WAIT_S / 100)
    return Introduction()


def _prolong(api: Api, program: Program, wanted: HostsWanted) -> None:
    """Prolongs the program's admission to the hosts that it knows, once in a lease, and waits for none of them."""
    caller, blobs, lease_s = api.caller, api.services.blobs, api.services.config.settings.lease_s
    # Values outlive the program's jobs, so the user cannot be taken from those.
    users = {caller.name, *caller.submits_for} if caller.proven else {""}
    for link in filter(None, map(blobs.hosts.of, wanted.known)):
        if time.monotonic() < program.prolonged_s.get(link.host, -inf) + lease_s:
            continue
        program.prolonged_s[link.host] = time.monotonic()
        for user in users:
            order = AdmitProgram(user, wanted.program, ADMITTED_LEASES * lease_s)
            blobs.tasks.start((link.host, order), partial(_tell, link, order, lease_s))


async def _tell(link: HostLink, order: AdmitProgram, timeout_s: float) -> None:
    with contextlib.suppress(BadBlob):  # It is told again after a lease.
        await link.call(order, timeout_s)


ROUTES = (
    Route("POST", "/v1/pilots", Permission.SUBMIT, poll, Mode.WRITE, "Ask where a program holds workers",
          body=_WANTED, returns=PilotHosts),
)  # fmt: skip
