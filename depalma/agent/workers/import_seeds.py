"""Warns of a user's module that sets a seed when it is imported, since tasks then repeat each other's numbers."""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from collections.abc import Iterator
from functools import lru_cache

from depalma.agent.workers.library_globals import is_user_module

_WARNING = (
    "the module {name} sets a seed when it is imported, so all tasks that import it anew draw the same random numbers, "
    "and others may not get the seed; if tasks draw numbers, set the seed in your function, as from its argument"
)
#: A line that is not indented, such as `torch.manual_seed(0)`, `seed_everything()` or `rng = default_rng(0)`.
#: The state of a generator does not tell whether it came from a seed, so the source is searched.
#: Only the start of a line counts, because a long line of data would cost much time and memory.
_SEEDING_LINE = rb"""(?mx)
    ^ (?= \w )
    (?: (?! \b (?: def | class | lambda | __name__ ) \b ) [^\n\#] ){0,1000}?  # code that runs at once, and no comment
    (?: seed \w* \(  |  \b (?: default_rng | RandomState | Random | PCG64 ) \( [^)] )
"""


def seed_warnings(modules: list[tuple[str, str]]) -> Iterator[str]:
    """Yields a warning for each of the user's modules that sets a seed. Each module is given with its file."""
    for name, file in modules:
        if file.endswith(".py") and is_user_module({"__name__": name, "__file__": file}) and _sets_seed(file):
            yield _WARNING.format(name=name)


@lru_cache(maxsize=4096)
def _sets_seed(path: str) -> bool:
    try:
        with open(path, "rb") as file:
            source = file.read().removeprefix(BOM_UTF8)
    except OSError:
        return False
    has_a_word = any(word in source for word in (b"seed", b"default_rng", b"Random", b"PCG64"))  # a quick test
    return has_a_word and re.search(_SEEDING_LINE, source) is not None
