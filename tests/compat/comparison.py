"""What a program written against one release would miss in another: a pure function of two surfaces.

A surface is section → owner → member → facts. An owner is something that has members: a module, a class, a command, a
route, a body. `@<OWNER>` in a fact points to another owner of the section. Those names are only labels: a class that
is called otherwise, or is reached by another way first, is compared by what it offers.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

Facts = dict[str, Any]
Owners = dict[str, dict[str, Facts]]
Surface = dict[str, Owners]

POINTER = re.compile(r"@<([^>]*)>")

#: What somebody meets who uses what is gone.
GONE = {
    "python": "a program that uses it ends with an AttributeError, an ImportError or a TypeError",
    "commands": "a script that uses it ends with exit code 2 (usage)",
    "http": "a program that sends it is refused (400, 404 or 405), or misses it in the answer",
    "files": "a file that has it is refused",
    "metrics": "dashboards and alerts that name it stay empty",
    "environment": "a script that reads or sets it finds, or changes, nothing",
    "exit codes": "a script that acts on it does something else",
    "error codes": "a program that acts on it does not know what it was told",
    "events": "a program or a webhook that waits for it waits for ever",
}
#: Whoever copes with the second copes with the first.
_INSTEAD = {"int": "float", "integer": "number", "bool": "int"}


def broken(recorded: Surface, today: Surface) -> list[str]:
    """Returns a line for each thing of the recorded surface that does not hold today. What was added is no matter."""
    return [
        f"{section}: {place}: {problem}"
        for section, owners in recorded.items()
        for place, problem in _section(owners, today.get(section, {}), f"is gone: {GONE[section]}")
    ]


def _section(old: Owners, new: Owners, gone: str) -> Iterator[tuple[str, str]]:
    pointed_at = {label for members in old.values() for facts in members.values() for label in _pointers(facts)}
    pairs = [(owner, owner) for owner in old if owner not in pointed_at]
    seen = set(pairs)
    for was, now in pairs:  # grows while it is walked through
        if now not in new:
            yield was, gone
            continue
        for name, facts in old[was].items():
            place = f"{was}{'' if name[:1] in '.(' else ' '}{name}"
            if name not in new[now]:
                # A function that is gone is said once, and not again for each of its parameters.
                if "(" not in name or name.partition("(")[0] in new[now] or name.startswith("("):
                    yield place, gone
                continue
            yield from ((place, problem) for problem in _facts(facts, new[now][name]))
            for pair in zip(_pointers(facts), _pointers(new[now][name]), strict=False):
                if pair not in seen:
                    seen.add(pair)
                    pairs.append(pair)
        for name, facts in new[now].items():
            function = name.partition("(")[0]
            if (
                name not in old[was]
                and facts.get("required")
                and (not function or "(" not in name or function in old[was])
            ):
                yield (
                    f"{was}{'' if name[:1] in '.(' else ' '}{name}",
                    "is new and has to be given: who does not know it is refused",
                )


def _facts(old: Facts, new: Facts) -> Iterator[str]:
    if new.get("required") and not old.get("required"):
        yield "has to be given now: who leaves it out is refused"
    if "position" in old and old["position"] != new.get("position"):
        now = new.get("position", "none")
        yield f"had position {old['position']}, now {now}: who gives it by position gives something else"
    if old.get("keyword") and not new.get("keyword"):
        yield "has no name any more: who gives it by name gets a TypeError"
    if old.get("repeatable") and not new.get("repeatable"):
        yield "can be given once only: of several, all but one are lost"
    for fact in ("is", "environment"):
        if fact in old and old[fact] != new.get(fact):
            yield f"was {old[fact]}, now {new.get(fact, 'none')}: who relies on that goes wrong"
    if lost := sorted(set(old.get("names", ())) - set(new.get("names", ()))):
        yield f"is no longer the same as {', '.join(lost)}: who relies on that goes wrong"
    if "takes" in old and (lost := _missing(old["takes"], new.get("takes", []))):
        yield f"no longer takes {', '.join(lost)}: who gives that is refused"
    if "gives" in old:
        words = [kind for kind in old["gives"] if _is_word(kind)]
        if lost := _missing(words, new.get("gives", [])):
            yield f"is never {', '.join(lost)} now: who waits for that waits for ever"
        others = [kind for kind in new.get("gives", ["nothing"]) if not (words and _is_word(kind))]
        if more := _missing(others, old["gives"]):
            yield f"may be {', '.join(more)} now, and was {' or '.join(map(_shape, old['gives']))}: nobody expects that"


def _missing(kinds: list[str], among: list[str]) -> list[str]:
    """Returns the kinds that are not among the others, nor covered by one of them."""
    known = {_shape(kind) for kind in among}
    known |= {kind.removesuffix("|null") for kind in known}  # entries that may be null can still be the other thing
    if "anything" in known:
        return []
    if known & {"string", "str"}:
        kinds = [kind for kind in kinds if not _is_word(kind)]
    return [kind for kind in map(_shape, kinds) if kind not in known and _INSTEAD.get(kind) not in known]


def _is_word(kind: str) -> bool:
    return kind.startswith("'")


def _shape(kind: str) -> str:
    return POINTER.sub("an object", kind)


def _pointers(facts: Facts) -> list[str]:
    return [label for fact in ("takes", "gives") for kind in facts.get(fact, ()) for label in POINTER.findall(kind)]
