"""Tells the variables that Depalma has set for a task from those of its user. [pure] Standard library only.

A task may submit a job with all of its variables, by `sbatch` or `env=os.environ`. Its rank, its GPUs or its number of
threads would be wrong there. So whoever sets variables for a task also sets a record of them, which is a variable whose
name begins with `RECORD`. A record is a list of these words, with values quoted as in URLs:

```
NAME=VALUE          it is Depalma's for as long as it has this value
NAME=VALUE<USERS    likewise, and that value has replaced one of the user
NAME+=ENTRY         Depalma has added this entry to a search path
NAME                it is Depalma's whatever its value
```

An entry, and a name that stands alone, may have a `*`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from functools import lru_cache
from urllib.parse import quote, unquote

RECORD = "DEPALMA_SET_FOR_"


def record_of(variables: Mapping[str, str], submitted: Mapping[str, str]) -> str:
    """Returns the record of variables that are set over the `submitted` ones."""
    words = []
    for name, value in variables.items():
        if name.startswith("DEPALMA_"):  # The monitor may still change these.
            words.append(name)
        else:
            words.append(f"{name}={quoted(value)}" + (f"<{quoted(submitted[name])}" if name in submitted else ""))
    return " ".join(sorted(words))


@lru_cache(maxsize=64)  # Each call of a loop is a job, and all have the same values.
def quoted(value: str) -> str:
    """Returns a value or an entry as a record has it."""
    return quote(value, safe="/:,=", errors="surrogateescape")


def _unquoted(text: str) -> str:
    return unquote(text, errors="surrogateescape")


def users_variables(environ: Mapping[str, str]) -> Mapping[str, str]:
    """Returns variables without those that the records among them name, and without the records.

    Single variables that a task passes on come without a record, and so all stay.
    """
    if not any(name.startswith(RECORD) for name in environ):
        return environ
    left = {name: value for name, value in environ.items() if not name.startswith(RECORD)}
    for name, operator, text in _words(environ):
        if not operator:
            left = {other: value for other, value in left.items() if not fnmatchcase(other, name)}
        elif name in left and operator == "=":
            ours, has_replaced, users = text.partition("<")
            if quoted(left[name]) == ours:
                del left[name]
                left |= {name: _unquoted(users)} if has_replaced else {}
        elif name in left:
            entries = [entry for entry in left.pop(name).split(":") if not fnmatchcase(quoted(entry), text)]
            left |= {name: ":".join(entries)} if entries else {}
    return left


def depalmas_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that the records name, and the records. A recorded value replaces the present one."""
    found = {name: value for name, value in environ.items() if name.startswith(RECORD)}
    for name, operator, text in _words(environ):
        if operator == "=" and name in environ:
            found[name] = _unquoted(text.partition("<")[0])
        else:
            found |= {other: value for other, value in environ.items() if fnmatchcase(other, name)}
    return found


def _words(environ: Mapping[str, str]) -> Iterator[tuple[str, str, str]]:
    """Yields the name, the operator and the quoted text of each word of the records."""
    for record in sorted(name for name in environ if name.startswith(RECORD)):
        for word in environ[record].split():
            name, equals, text = word.partition("=")
            yield (name[:-1], "+=", text) if name.endswith("+") else (name, equals, text)
