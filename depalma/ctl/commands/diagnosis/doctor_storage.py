"""What `doctor` says about the store: its room, its quotas, the copies of blobs, and the masters' backups."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from depalma.client.routes import storage as storage_routes
from depalma.ctl.commands.administration.usage_of_users import next_to_go_text
from depalma.ctl.commands.diagnosis.doctor_finding import Finding
from depalma.ctl.commands.installation.after_restore import hold_findings
from depalma.ctl.render.text_format import count, duration, listed, size
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import BackupGapJson, HostedBlobJson, MasterViewJson, StorageViewJson

_MOST_NAMED = 10
_MOST_USERS = 3
#: A budget is nearly full, or full, when less than this fraction of it is free.
_NEARLY_FULL, _FULL = 0.2, 0.05
#: `doctor` warns if the masters have been fetching their backlog of blobs from hosts for this long.
_LATE_S = 600.0

#: A backup is late when it is older than two intervals plus this allowance for saving it.
_SPARE_S = 600.0


def storage_findings(session: CliSession) -> Iterator[Finding]:
    """Yields the use of budgets and quotas, and the data that has too few copies."""
    storage = session.run(storage_routes.storage())
    yield from room_findings(storage)
    yield from hold_findings(storage["held_after_restore"], lacks_room=bool(storage["awaiting_room"]))
    for blob in storage["too_few_copies"][:_MOST_NAMED]:
        yield _too_few_copies(blob, storage["copies"])
    if len(storage["too_few_copies"]) > _MOST_NAMED:
        yield Finding("warn", "copies", "more blobs have too few copies; the web UI lists them")


def room_findings(storage: StorageViewJson) -> Iterator[Finding]:
    """Yields findings about how full the blob store is, who fills it, and what the masters have yet to fetch."""
    budgets = _of_budgets(storage)
    yield budgets
    if waiting := storage["awaiting_room"]:  # A budget may have much room left, and yet too little for a result.
        users = listed([user or "the shared token" for user in waiting], limit=_MOST_USERS)
        tasks = f"{count(sum(waiting.values()), 'ended task')} of {users}"
        yield Finding("fail", "room", f"the store has no room for {tasks}; see: depalmactl usage --users")
    if storage["next_to_go"]:
        yield Finding("ok" if budgets.status == "ok" else "warn", "results", next_to_go_text(storage["next_to_go"]))
    for user in storage["users"]:
        if user["quota_bytes"] is not None and user["stored_bytes"] > (1 - _NEARLY_FULL) * user["quota_bytes"]:
            used = f"{user['user']} stores {size(user['stored_bytes'])} of {size(user['quota_bytes'])}"
            yield Finding("warn", "quota", f"{used}; past that, uploads and submissions are refused, and tasks wait")
    yield from _backlog(storage)


def _backlog(storage: StorageViewJson) -> Iterator[Finding]:
    """Yields a finding about the blobs that the masters are still fetching. It is a warning only if they are late."""
    if backlog := storage["backlog_blobs"]:
        largest = [blob for blob in storage["only_on_hosts"] if blob["awaits_masters"]]
        names = [f"data set {name}" for blob in largest for name in blob["data_sets"]]
        names += [f"job {job}" for blob in largest if not blob["data_sets"] for job in blob["jobs"]]
        owners = f", the largest of {listed(dict.fromkeys(names), limit=_MOST_NAMED)}" if names else ""
        what = count(backlog, "blob") + owners
        text = f"{size(storage['backlog_bytes'])} is still only on hosts, and on its way to the masters: {what}"
        if storage["backlog_age_s"] < _LATE_S:
            yield Finding("ok", "backlog", text)
        else:
            waited = count(int(storage["backlog_age_s"] // 60), "minute")
            yield Finding("warn", "backlog", f"{text}; they have been behind for {waited}")


def _of_budgets(storage: StorageViewJson) -> Finding:
    """Returns how full the disk budgets of the masters and hosts are.

    The store is full when the masters are full and too few hosts have room for the copies of a blob. That is a failure
    only if no old results can be evicted.
    """
    used_bytes, budget_bytes = storage["master_bytes"], storage["master_budget_bytes"]
    room_bytes = storage["master_room_bytes"] or 0
    detail = f"the masters use {size(used_bytes)} of {size(budget_bytes)}"
    if room_bytes < budget_bytes - used_bytes:
        detail += f", and the leader's disk has room for {size(room_bytes)}"
    # The free fraction of each host's budget.
    free = {host["name"]: host["room_bytes"] / max(1, host["budget_bytes"]) for host in storage["hosts"]}
    short = [
        f"{host['name']} ({size(host['room_bytes'])})" for host in storage["hosts"] if free[host["name"]] < _NEARLY_FULL
    ]
    if room_bytes >= _NEARLY_FULL * budget_bytes and not short:
        return Finding("ok", "data", detail)
    if short:
        detail += f"; little room is left on {listed(short, limit=_MOST_NAMED)}"
    largest = storage["users"][:_MOST_USERS]
    totals = {user["user"] or "the shared token": user["stored_bytes"] + user["old_bytes"] for user in largest}
    if named := [f"{name} ({size(total_bytes)})" for name, total_bytes in totals.items() if total_bytes]:
        detail += f"; the most is stored by {listed(named)}; see: depalmactl usage --users"
    if room_bytes < _FULL * budget_bytes and sum(part >= _FULL for part in free.values()) < storage["copies"]:
        if storage["next_to_go"]:
            return Finding("warn", "data", f"the store is full, so old results make room for new ones: {detail}")
        return Finding("fail", "data", f"the store is full, so large results wait: {detail}")
    return Finding("warn", "data", detail)


def _too_few_copies(blob: HostedBlobJson, wanted: int) -> Finding:
    """Returns the finding for a blob with fewer than `wanted` copies. It fails if no host has a durable copy."""
    owners = [f"data set {name}" for name in blob["data_sets"]] + [f"job {job}" for job in blob["jobs"]]
    what = f"blob {blob['id']} of {listed(owners, limit=3) or 'the code log or a schedule'}"
    if not blob["hosts"]:
        usual_advice = "the masters are fetching it" if blob["awaits_masters"] else "see whether all hosts are up"
        advice = blob["problem"] or usual_advice
        where = "is on no connected host" if blob["size_bytes"] is None else "is only in the caches of hosts"
        return Finding("fail", "copies", f"{what} {where}; {advice}")
    counted, where = wanted - blob["missing_copies"], f"on {listed(blob['hosts'])}"
    if counted < len(blob["hosts"]):
        where += "; a host that is drained or leaving does not count, and a machine counts once"
    copies = f"{counted} of {wanted} copies ({where})"
    return Finding("warn", "copies", f"{what} has {copies}: {blob['problem'] or 'another is being made'}")


class _Place(NamedTuple):
    """The state of one master's backups in one place: its own directory, or `settings.backup_dir`."""

    every_s: float
    age_s: float | None
    problem: str
    gap: BackupGapJson | None


def backup_findings(masters: list[MasterViewJson]) -> Iterator[tuple[str, str, str]]:
    """Yields status, check and detail for the masters' backups and for their copies.

    Masters that are unreachable are left out.
    """
    known = {master["id"]: backup for master in masters if (backup := master["backup"])}
    if off := [name for name, backup in known.items() if not backup["every_s"]]:
        yield "warn", "backup", f"{listed(off)}: no snapshots are saved; set settings.backup_every_s"
    saving = {name: backup for name, backup in known.items() if name not in off}
    copying = {name: backup for name, backup in saving.items() if backup["copy_to"]}
    own = {name: _Place(one["every_s"], one["age_s"], one["problem"], one["gap"]) for name, one in saving.items()}
    copies = {
        name: _Place(one["every_s"], one["copy_age_s"], one["copy_problem"], one["copy_gap"])
        for name, one in copying.items()
    }
    if own:
        yield from _of_place("backup", own, "" if copying else "; settings.backup_dir adds a second place")
    if copies:
        places = listed(sorted({backup["copy_to"] for backup in copying.values()}))
        yield from _of_place("backup copy", copies, f" ({places})")
    saved = [place for place in (*own.values(), *copies.values()) if place.age_s is not None]
    if saved and all(place.gap and place.gap["is_failure"] for place in saved):
        advice = "make room, bring its hosts back, or release the job with: depalmactl set JOB --no-keep"
        yield "fail", "backup", f"the newest backups have all failed, since they lack data of a kept job; {advice}"


def _of_place(check: str, backups: dict[str, _Place], remark: str) -> Iterator[tuple[str, str, str]]:
    """Yields the age of the newest backup that any master has in one place, and each problem with that place."""
    ages = [(age_s, name) for name, backup in backups.items() if (age_s := backup.age_s) is not None]
    problems: dict[str, list[str]] = {}
    for name, backup in backups.items():
        if problem := backup.problem or (backup.gap["text"] if backup.gap else ""):
            problems.setdefault(problem, []).append(name)
    if ages:
        age_s, name = min(ages)
        is_late = age_s > 2 * backups[name].every_s + _SPARE_S
        yield "warn" if is_late else "ok", check, f"the newest snapshot is {duration(age_s)} old, of {name}{remark}"
    elif problems:
        yield "warn", check, f"no snapshot is saved{remark}"
    else:
        yield "ok", check, f"no snapshot yet: the first comes a minute after a master's start{remark}"
    for problem, names in problems.items():
        yield "warn", check, f"{listed(names)}: {problem}"
