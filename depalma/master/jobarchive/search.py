"""The conditions of a `JobQuery` as SQL, for archived jobs. [pure]"""

from __future__ import annotations

from msgspec import Struct

from depalma.master.state.queries.job_matches import WILDCARD, JobQuery, graph_keys, parent_keys
from depalma.model.jobs import JobSpec
from depalma.model.text.names import spellings

#: A job's graph and its parent are rows of the table of tags, which no view shows. So the file's format stays.
_OF_GRAPH, _OF_PARENT = "\1graph ", "\1parent "


def hidden_tags(spec: JobSpec) -> tuple[str, ...]:
    """Returns the further rows that a job has in the table of tags."""
    return (*(_OF_GRAPH + key for key in graph_keys(spec)), *(_OF_PARENT + key for key in parent_keys(spec)))


class SqlCondition(Struct, frozen=True):
    """A condition on the table `jobs` for a WHERE clause, its values, and the index that supports it (empty: none)."""

    sql: str
    values: tuple[object, ...]
    index: str = ""


def conditions(wanted: JobQuery) -> list[SqlCondition]:
    """Returns the query as SQL conditions, without the tag, which has its own table."""
    found = []
    if wanted.user is not None:
        found.append(any_spelling("user", wanted.user, "jobs_user"))
    if wanted.name is not None:
        names = [_name(name) for name in spellings(wanted.name)]
        either = SqlCondition(f"({' OR '.join(one.sql for one in names)})", sum((one.values for one in names), ()))
        found.append(names[0] if len(names) == 1 else either)
    if wanted.graph is not None:
        tag = any_spelling("tag", _OF_GRAPH + wanted.graph)
        found.append(SqlCondition(f"id IN (SELECT job FROM tags WHERE {tag.sql})", tag.values))
    if wanted.parent is not None:
        pattern, has = (wanted.parent, "EXISTS") if wanted.parent else ("*", "NOT EXISTS")
        sql = f"{has} (SELECT 1 FROM tags INDEXED BY tags_job WHERE job = jobs.id AND tag GLOB ?)"
        found.append(SqlCondition(sql, (_OF_PARENT + pattern,)))
    if wanted.states:
        marks = ", ".join("?" * len(wanted.states))
        found.append(SqlCondition(f"state IN ({marks})", tuple(sorted(wanted.states)), "jobs_state"))
    if wanted.ended_since is not None or wanted.ended_before is not None:
        low = wanted.ended_since if wanted.ended_since is not None else 0.0
        high = wanted.ended_before if wanted.ended_before is not None else 1e18
        found.append(SqlCondition("finished >= ? AND finished < ?", (low, high), "jobs_finished"))
    if wanted.submitted_since is not None:
        found.append(SqlCondition("submitted >= ?", (wanted.submitted_since,)))
    if wanted.submitted_before is not None:
        found.append(SqlCondition("submitted < ?", (wanted.submitted_before,)))
    return found


def any_spelling(column: str, name: str, index: str = "") -> SqlCondition:
    """Returns the SQL condition that a column has this name, in any of its Unicode spellings."""
    forms = spellings(name)
    return SqlCondition(f"{column} IN ({', '.join('?' * len(forms))})", forms, index)


def _name(name: str) -> SqlCondition:
    """Returns the SQL condition for a job's name or a glob pattern.

    A literal prefix lets the index narrow the search.
    """
    fuzzed = WILDCARD.search(name)
    if fuzzed is None:
        return SqlCondition("name = ?", (name,), "jobs_name")
    # SQLite says [^…] where the shell, and fnmatch, say [!…].
    pattern = name.replace("[!", "[^")
    start = name[: fuzzed.start()]
    if not start or start[-1] in "\ud7ff\U0010ffff":  # these have no successor for the upper bound
        return SqlCondition("(name = ? OR name GLOB ?)", (name, pattern))
    return SqlCondition(
        "(name >= ? AND name < ? AND (name = ? OR name GLOB ?))",
        (start, start[:-1] + chr(ord(start[-1]) + 1), name, pattern),
        "jobs_name",
    )
