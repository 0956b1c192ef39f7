"""What `doctor` says about the masters' backups."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from depalma.ctl.render.text_format import duration, listed

if TYPE_CHECKING:
    from depalma.client.routes.json_types import BackupGapJson, MasterViewJson

#: A backup is late when it is older than two intervals plus this allowance for saving it.
_SPARE_S = 600.0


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
    # Masters of the previous release tell of no gaps.
    own = {name: _Place(one["every_s"], one["age_s"], one["problem"], one.get("gap")) for name, one in saving.items()}
    copies = {
        name: _Place(one["every_s"], one["copy_age_s"], one["copy_problem"], one.get("copy_gap"))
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
