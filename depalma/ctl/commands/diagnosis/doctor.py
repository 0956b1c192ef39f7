"""`doctor`: checks the cluster and the connection to it, and says how to fix what is wrong."""

from __future__ import annotations

import http.client
import json
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from email.utils import parsedate_to_datetime
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click
import msgspec

from depalma import __version__
from depalma.client.routes import code as code_routes
from depalma.client.routes import hosts as host_routes
from depalma.client.routes import masters as master_routes
from depalma.client.routes import schedules as schedule_routes
from depalma.client.routes import users as user_routes
from depalma.ctl import failures
from depalma.ctl.command import command
from depalma.ctl.commands.diagnosis.doctor_finding import Finding
from depalma.ctl.commands.diagnosis.doctor_storage import backup_findings, storage_findings
from depalma.ctl.commands.diagnosis.doctor_trust import trust_findings
from depalma.ctl.commands.diagnosis.version import Releases, fetch_releases, releases_in_words
from depalma.ctl.commands.machines.gpus import gpu_findings
from depalma.ctl.commands.machines.hosts import python_differences
from depalma.ctl.commands.submission.cron import schedule_problems
from depalma.ctl.render.output import Column, Row, show_rows
from depalma.ctl.render.text_format import count, listed
from depalma.ctl.session import CliSession
from depalma.errors import DepalmaError
from depalma.model.machines.hosts import Isolation
from depalma.model.machines.releases import release_of
from depalma.model.protocols.http_headers import USER_AGENT

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostViewJson
    from depalma.common.security.trust import Trust

_PROBE_S = 2.0
#: A larger clock skew is reported. The `Date` header has a resolution of only one second.
_SKEW_S = 3.0
_LOOPBACK = ("127.0.0.1", "localhost", "::1")
_NOT_APART = "users are not kept apart, since it has no sandbox; allow user namespaces there"
_OWN_ACCOUNT = (
    "move them or, beside a master, give the agent another account by `ssh: ACCOUNT@MACHINE` in its entry of the "
    "cluster file"
)

#: The sysctl settings that allow user namespaces on Ubuntu, on Debian and on any kernel. `sysctl -e` skips those that a
#: kernel lacks.
_SETTINGS = (
    "kernel.apparmor_restrict_unprivileged_userns=0 kernel.unprivileged_userns_clone=1 user.max_user_namespaces=65536"
)
_STEP = f"printf '%s\\n' {_SETTINGS} | sudo tee /etc/sysctl.d/99-depalma.conf | sudo sysctl -e -p -"


@command("doctor", examples=("depalmactl doctor", "depalmactl doctor -o json", "depalmactl --context lab doctor"))
@click.pass_obj
def doctor(session: CliSession) -> None:
    """Check the context, every master, the token, the leader, versions, clocks, hosts, their accounts, code and data.

    Each line is ok, warn or fail, and says what to do. The exit code is 1 if a check fails.
    """
    found = list(_findings(session))
    rows = [finding._asdict() for finding in found]
    columns: Sequence[Column[Row]] = (
        Column("STATE", lambda row: row["status"]),
        Column("CHECK", lambda row: row["check"]),
        Column("DETAIL", lambda row: row["detail"]),
    )
    show_rows(session, rows, columns, key="check")
    if any(finding.status == "fail" for finding in found):
        sys.exit(failures.FAILED)


def _findings(session: CliSession) -> Iterator[Finding]:
    """Runs all checks in order. It stops early if no cluster is configured, or no master can serve it."""
    try:
        connection = session.connection
    except DepalmaError as error:
        yield Finding("fail", "context", f"{error}. To try things out: depalmactl dev --detach")
        return
    yield Finding("ok", "context", f"{connection.origin}: {listed(connection.masters)}")
    if not connection.token:
        yield Finding("warn", "token", "none is set; give --token-file, or set DEPALMA_TOKEN")
    alive = 0
    for url in connection.masters:
        finding = _master(url, connection.trust)
        alive += finding.status != "fail"
        yield finding
    if not alive:
        yield Finding("fail", "leader", "no master answers: are they running, and is the network between up?")
        return
    yield from _guarded("leader", _leader, session)
    yield from _guarded("versions", _versions, session)
    yield from _guarded("hosts", _hosts, session)
    yield from _guarded("code", _code, session)
    yield from _guarded("gpus", gpu_findings, session)
    yield from _guarded("schedules", _schedules, session)
    yield from _guarded("data", storage_findings, session)
    yield from _guarded("certificates", trust_findings, session)


def _guarded(check: str, probe: Callable[[CliSession], Iterator[Finding]], session: CliSession) -> Iterator[Finding]:
    """Yields the findings of one check, and turns its error into a failed finding, so that the other checks run."""
    try:
        yield from probe(session)
    except DepalmaError as error:
        yield Finding("fail", check, str(error))


def _master(url: str, trust: Trust | None) -> Finding:
    """Checks that one master answers, is ready, and has the same time as this machine. It does not fail over."""
    from depalma.client.http.connections import HttpConnection

    connection = HttpConnection.to(url, trust, timeout_s=_PROBE_S)
    try:
        connection.request("GET", master_routes.READY_PATH, headers={"User-Agent": USER_AGENT})
        answer = connection.getresponse()
        body = answer.read()
    except (OSError, http.client.HTTPException) as error:
        return Finding("fail", f"master {url}", f"{str(error) or type(error).__name__}: start it, or remove it here")
    finally:
        connection.close()
    skew = _skew(answer.getheader("Date"))
    if answer.status == 409:  # The master does not serve this program's release.
        return Finding("warn", f"master {url}", _detail(body))
    if answer.status != 200:
        return Finding("warn", f"master {url}", f"not ready: {_detail(body)}")
    if skew is not None and abs(skew) > _SKEW_S:
        return Finding("warn", f"master {url}", f"its clock is {skew:+.0f} s from the one here; use NTP")
    return Finding("ok", f"master {url}", f"ready ({answer.getheader('Depalma-Master') or 'no id'})")


def _skew(date: str | None) -> float | None:
    """Returns by how many seconds the `Date` header of an answer is ahead of this machine's clock."""
    if not date:
        return None
    return parsedate_to_datetime(date).timestamp() - time.time()


def _detail(body: bytes) -> str:
    """Returns why a master is not ready, given its answer, or the start of that answer if it is not JSON."""
    try:
        return str(json.loads(body).get("detail", ""))
    except ValueError, AttributeError:
        return body[:100].decode("utf-8", "replace")


def _leader(session: CliSession) -> Iterator[Finding]:
    """Yields who leads, how many more masters may fail without losing the majority, and the state of the backups."""
    masters = session.run(master_routes.masters())["masters"]
    leaders = [master["id"] for master in masters if master["role"] == "leader"]
    yield Finding(
        "ok" if leaders else "fail", "leader", f"{listed(leaders) or 'none'} of {count(len(masters), 'master')}"
    )
    down = [master["id"] for master in masters if master["role"] == "unreachable"]
    if down:
        left = (len(masters) - 1) // 2 - len(down)
        yield Finding("warn", "masters", f"out of reach: {listed(down)}; {max(0, left)} more may fail")
    yield from map(Finding._make, backup_findings(masters))


def _versions(session: CliSession) -> Iterator[Finding]:
    """Yields whether the masters, the agents and this program are of one release."""
    yield from version_findings(fetch_releases(session))


def _hosts(session: CliSession) -> Iterator[Finding]:
    """Yields how many hosts are up, their health problems, and whether they can run images and isolate users."""

    hosts = session.run(host_routes.hosts())
    # After a restart of all masters, the replicated state still lists hosts as up that the leader has not heard from
    # yet.
    unheard = [host["name"] for host in hosts if host["state"] == "up" and host["last_seen_s"] is None]
    up = [host for host in hosts if host["state"] == "up" and host["last_seen_s"] is not None]
    if not hosts:
        yield Finding("warn", "hosts", "none has joined yet: jobs wait until one does")
        return
    other = [f"{host['name']} ({host['state']})" for host in hosts if host["state"] != "up"]
    other += [f"{name} (not heard by this leader yet)" for name in unheard]
    slots = sum(host["slots"] for host in up)
    if not other:
        status = "ok"
    elif up or unheard:
        status = "warn"
    else:
        status = "fail"
    detail = f"{len(up)} of {len(hosts)} up with {count(slots, 'slot')}"
    yield Finding(status, "hosts", detail + (f"; not up: {listed(other, limit=10)}" if other else ""))
    for host in hosts:
        status, effect = ("fail", "; it gets no work") if host["failed_check"] else ("warn", "")
        for problem in host["problems"]:
            yield Finding(status, "health", f"{host['name']}: {problem['text']}{effect}")
    yield from (Finding("warn", "python", line) for line in python_differences(hosts))
    is_local = all(urlsplit(url).hostname in _LOOPBACK for url in session.connection.masters)
    is_local = is_local and all(host["address"] in _LOOPBACK for host in hosts if host["address"])
    yield from _image_findings(hosts)
    has_people = session.run(user_routes.whoami())["has_people"]
    yield from isolation_findings(hosts, has_people=has_people, is_local=is_local)


def isolation_findings(hosts: list[HostViewJson], *, has_people: bool, is_local: bool) -> Iterator[Finding]:
    """Yields findings about the accounts under which agents run, and about how their sandboxes isolate users.

    Without personal users (`has_people`), everybody shares one token and nobody has to be isolated, so problems are
    only warnings. If the whole cluster is also on this machine (`is_local`), nothing is reported.
    """
    import msgspec

    from depalma.model.machines.hosts import NO_SANDBOX, Isolation

    if is_local and not has_people:
        return
    known = {host["name"]: one for host in hosts if (one := msgspec.convert(host["isolation"], Isolation)).method}
    keys = listed(sorted({key for one in known.values() for key in one.keys}), limit=10)
    grave = "fail" if has_people else "warn"
    checks: list[tuple[Callable[[Isolation], object], str, str]] = [
        (lambda one: one.is_root, grave, "the agent runs as root; start it under an account of its own"),
        (lambda one: one.keys, grave, f"the agent's account holds keys ({keys}); {_OWN_ACCOUNT}"),
    ]
    if has_people:
        checks += [
            (lambda one: one.refuses_personal_jobs, "fail", NO_SANDBOX),
            (lambda one: one.method == "none" and not one.refuses_personal_jobs, "warn", _NOT_APART),
            (lambda one: one.method == "landlock", "warn", "only Landlock keeps users apart; allow user namespaces"),
        ]
    found = [
        Finding(status, "isolation", f"{listed(names, limit=10)}: {words}")
        for applies, status, words in checks
        if (names := [name for name, one in known.items() if applies(one)])
    ]
    yield from found
    if has_people and known and not found:
        yield Finding("ok", "isolation", f"by {listed(sorted({one.method for one in known.values()}))}")


def _code(session: CliSession) -> Iterator[Finding]:
    """Yields the newest index of the code log (the numbered changes of the hosts' code), and which hosts lag."""
    status = session.run(code_routes.status())
    lagging = [row["host"] for row in status["hosts"] if row["lag"]]
    detail = f"the log is at {status['index']}"
    yield Finding(
        "warn" if lagging else "ok", "code", detail + (f"; behind: {listed(lagging, limit=10)}" if lagging else "")
    )


def _schedules(session: CliSession) -> Iterator[Finding]:
    """Yields a warning for each schedule that skips its runs until a person acts."""
    for line in schedule_problems(session.run(schedule_routes.schedules())):
        yield Finding("warn", "schedules", line)


def version_findings(releases: Releases) -> Iterator[Finding]:
    """Yields a warning for each part that is not of the masters' release, with the step that mends it."""
    if len(set(map(release_of, releases.masters))) > 1:
        yield _warning(f"the masters differ: {releases_in_words(releases.masters)}; run: depalmactl cluster up")
        return
    cluster = next(iter(releases.masters), __version__)
    others = {
        version: hosts for version, hosts in releases.agents.items() if release_of(version) != release_of(cluster)
    }
    if others:
        agents = releases_in_words(others)
        problem = f"the masters run {cluster}, and these agents of another release get no new tasks: {agents}"
        yield _warning(f"{problem}; run: depalmactl cluster up")
    if release_of(__version__) != release_of(cluster):
        step = f"install Depalma {cluster} here, or upgrade the cluster: depalmactl cluster up"
        yield _warning(f"the masters run {cluster}, and this program is {__version__}; {step}")
    elif not others:
        versions = sorted({__version__, *releases.masters, *releases.agents})
        yield Finding("ok", "versions", f"{' or '.join(versions)} everywhere")


def _warning(detail: str) -> Finding:
    return Finding("warn", "versions", detail)


def _image_findings(hosts: list[HostViewJson]) -> Iterator[Finding]:
    """Yields a warning that names the hosts which deny user namespaces, with the shell line that allows them."""
    names = [host["name"] for host in hosts if msgspec.convert(host["isolation"], Isolation).denies_namespaces]
    if names:
        problem = f"{listed(names, limit=10)}: user namespaces are denied, so jobs with --image do not run there"
        advice = f"To allow them for all programs of a host, run this there and restart its agent: {_STEP}"
        yield Finding("warn", "images", f"{problem}. {advice}")
