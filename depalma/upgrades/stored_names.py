"""Spells the names in a new log command as the state has them.

Release 0.1 stored names without Unicode normalisation, also with decomposed accents, and the state compares names
exactly. As long as a limit, quota, share, label or webhook has such a name, it stands for the normalised one
(`model/text/names.py`).
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.state import commands as c
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.queue.label_constraints import rule_of
from depalma.master.state.steps import listed
from depalma.model import JobSpec
from depalma.model.text.names import normalised

#: Fields of commands and of specs, and the kind of the names in them.
_KINDS = {"user": "user", "users": "user", "tags": "tag", "limits": "tag", "labels": "label", "drop_labels": "label"}
_WITH_NAMES = (c.SetJobs, c.SetShare, c.AddHost, c.SetHost, c.AddWebhook, c.SetWebhook)


class _Spellings:
    """The state's names that are not ASCII. Those of a kind are collected once, when the first is looked up."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._by_kind: dict[str, dict[str, set[str]]] = {}

    def of(self, name: str, kind: str) -> str:
        """Returns the name as the state spells it, or normalised if the state does not have it."""
        if kind not in self._by_kind:
            self._by_kind[kind] = {}
            for known in _stored(kind, self._state):
                if not known.isascii():
                    self._by_kind[kind].setdefault(normalised(known), set()).add(known)
        stored = self._by_kind[kind].get(normalised(name), set())
        return name if name in stored else min(stored, default=normalised(name))


async def as_stored(command: c.AnyLogCommand, state: ClusterState) -> c.AnyLogCommand:
    """Returns a log command with its users, tags and labels in the Unicode form in which the state has them."""
    spellings = _Spellings(state)
    if isinstance(command, c.SubmitJob | c.AddSchedule):
        spec = _spec(command.spec, spellings)
        return command if spec is command.spec else replace(command, spec=spec)
    if isinstance(command, c.SubmitGraph):
        return replace(command, specs=tuple(await in_slices(listed(_spec(spec, spellings) for spec in command.specs))))
    if isinstance(command, c.SetLimit | c.SetQuota):
        return replace(command, name=_spelt(command.name, command.kind, spellings))
    if isinstance(command, _WITH_NAMES):
        fields = _KINDS.keys() & command.__struct_fields__
        return replace(command, **{name: _spelt(getattr(command, name), _KINDS[name], spellings) for name in fields})
    return command


def spec_as_stored(spec: JobSpec, state: ClusterState) -> JobSpec:
    """Returns a spec with its user, tags and labels in the Unicode form in which the state has them."""
    return _spec(spec, _Spellings(state))


def _spec(spec: JobSpec, spellings: _Spellings) -> JobSpec:
    """Returns a spec with its user, tags, limits and label rules in the Unicode form in which the state has them."""
    if "".join((spec.user, *spec.tags, *spec.labels, *spec.prefer, *(spec.limits or ()))).isascii():
        return spec
    names = {name: _spelt(getattr(spec, name), _KINDS[name], spellings) for name in ("user", "tags", "limits")}
    labels, prefer = (tuple(_rule(text, spellings) for text in rules) for rules in (spec.labels, spec.prefer))
    return replace(spec, labels=labels, prefer=prefer, **names)


def _rule(text: str, spellings: _Spellings) -> str:
    """Returns a rule on labels with its key and values spelt as in the state. A malformed rule is left unchanged."""
    with contextlib.suppress(ValueError):  # the state refuses it
        rule = rule_of(text)
        key, values = _spelt((rule.key, rule.values), "label", spellings)
        if (key, values) != (rule.key, rule.values):
            return f"{key} {rule.operator} {','.join(values)}".strip()
    return text


def _spelt(value: Any, kind: str, spellings: _Spellings) -> Any:
    """Returns a name, or a tuple or dict of names, spelt as in the state.

    `kind` says which names of the state count.
    """
    if isinstance(value, tuple):
        return tuple(_spelt(one, kind, spellings) for one in value)
    if isinstance(value, dict):
        return dict(_spelt(tuple(value.items()), kind, spellings))
    if not isinstance(value, str) or value.isascii():
        return value
    return spellings.of(value, kind)


def _stored(kind: str, state: ClusterState) -> Iterator[str]:
    """Yields the names of one kind (`label`, `user`, `tag`, …) that the state compares new names with."""
    if kind == "label":
        for host in state.hosts.values():
            yield from (*host.labels, *host.labels.values())
        return
    yield from state.limits.of_kind(kind)
    yield from (name for its_kind, name in state.quotas.most if its_kind == kind)
    for webhook in state.webhooks.by_name.values():
        yield from {"tag": webhook.tags, "user": webhook.users}.get(kind, ())
    if kind == "user":
        yield from (user.name for user in state.shares.by_user.values() if user.weight != 1)
