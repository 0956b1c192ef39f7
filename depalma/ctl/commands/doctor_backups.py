"""What `doctor` says about the masters' backups."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from depalma.ctl.render.text_format import duration, listed

#: A backup is late when it has missed two turns, and this much time for saving it.
_SPARE_S = 600.0


def backup_findings(masters: list[dict[str, Any]]) -> Iterator[tuple[str, str, str]]:
    """Yields status, check and detail; nothing of masters that are unreachable or too old to save backups."""
    known = {master["id"]: master["backup"] for master in masters if master.get("backup")}
    if off := [name for name, backup in known.items() if not backup["every_s"]]:
        yield "warn", "backup", f"{listed(off)}: no snapshots are saved; set settings.backup_every_s"
    saving = {name: backup for name, backup in known.items() if name not in off}
    copying = {name: backup for name, backup in saving.items() if backup["copy_to"]}
    if saving:
        yield from _of_place("backup", saving, "", "" if copying else "; settings.backup_dir adds a second place")
    if copying:
        places = listed(sorted({backup["copy_to"] for backup in copying.values()}))
        yield from _of_place("backup copy", copying, "copy_", f" ({places})")


def _of_place(check: str, backups: dict[str, Any], prefix: str, remark: str) -> Iterator[tuple[str, str, str]]:
    ages = [(age_s, name) for name, backup in backups.items() if (age_s := backup[f"{prefix}age_s"]) is not None]
    problems: dict[str, list[str]] = {}
    for name, backup in backups.items():
        if problem := backup[f"{prefix}problem"]:
            problems.setdefault(problem, []).append(name)
    if ages:
        age_s, name = min(ages)
        is_late = age_s > 2 * backups[name]["every_s"] + _SPARE_S
        yield "warn" if is_late else "ok", check, f"the newest snapshot is {duration(age_s)} old, of {name}{remark}"
    elif problems:
        yield "warn", check, f"no snapshot is saved{remark}"
    else:
        yield "ok", check, f"no snapshot yet: the first comes a minute after a master's start{remark}"
    for problem, names in problems.items():
        yield "warn", check, f"{listed(names)}: {problem}"
