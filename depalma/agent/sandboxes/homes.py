"""Measures the home directories of users' sandboxes, and offers their caches to the host's budget for eviction.

A cache is one entry of `~/.cache`, such as `pip` or `huggingface`. It goes as a whole, since few programs cope with
half of one. Nothing else in a home is ever deleted.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from depalma.agent.blobs.blob_cache import BlobCache, Derived
from depalma.agent.directory import scratch_walk
from depalma.agent.directory.agent_directory import move, opened_directory

_CACHES = ".cache"
_MEASURE_S = 10.0
#: At most this share of the time is spent on measuring.
_SHARE = 0.01
_BLOCK_BYTES = 512


@dataclass
class _Cache:
    size_bytes: int = 0
    used_at: float = 0.0


@dataclass
class _Home:
    other_bytes: int = 0
    caches: dict[str, _Cache] = field(default_factory=dict)


class Homes:
    """The homes in the agent's directory `root`. `is_in_use` tells whether a user has work on this host."""

    def __init__(self, root: Path, budget: BlobCache, is_in_use: Callable[[str], bool]) -> None:
        self._root = root
        self._budget = budget
        self._is_in_use = is_in_use
        self._homes: dict[str, _Home] = {}
        budget.derived.append(self._evictable)

    def sizes(self) -> dict[str, int]:
        """Returns the bytes in each user's home, as last measured."""
        homes = self._homes.items()
        return {user: home.other_bytes + sum(each.size_bytes for each in home.caches.values()) for user, home in homes}

    async def watch(self) -> None:
        """Measures the homes periodically, until it is cancelled."""
        while True:
            began_s = time.monotonic()
            await self.measure()
            await asyncio.sleep(max(_MEASURE_S, (time.monotonic() - began_s) / _SHARE))

    async def measure(self) -> None:
        """Measures all homes, and evicts what then exceeds the budget."""
        if not self._homes and not (self._root / "people").exists():
            return
        self._homes = await asyncio.to_thread(
            lambda: {home.parent.name: _measured(home) for home in self._root.glob("people/*/home")}
        )
        self._budget.home_bytes = sum(home.other_bytes for home in self._homes.values())
        self._budget.evict()

    def _evictable(self) -> Iterator[Derived]:
        """Yields each cache in the users' homes as a candidate for eviction from the host's disk budget."""
        for user, home in self._homes.items():
            for name, cache in home.caches.items():
                yield Derived("", cache.size_bytes, cache.used_at, partial(self._evict, user, name))

    def _evict(self, user: str, name: str) -> bool:
        """Moves one cache of a user to the trash, unless she has work on this host. Returns whether it was moved."""
        if self._is_in_use(user):
            return False
        try:
            # A task may have made the directory a link, which the agent must not follow.
            with opened_directory(f"{self._root}/people/{user}/home/{_CACHES}") as caches:
                move(f"{caches}/{name}", f"{self._root}/trash/cache.{secrets.token_hex(8)}")
        except OSError:
            return False
        del self._homes[user].caches[name]
        return True


def _measured(directory: Path) -> _Home:
    """Walks a home directory, and returns the size and last use of each cache, and the size of the rest."""
    home = _Home()
    with contextlib.suppress(OSError):
        for entry in scratch_walk.files(str(directory), str(directory)):
            status = entry.status
            size_bytes = status.st_blocks * _BLOCK_BYTES // max(1, status.st_nlink)  # Installers make hard links.
            top, *below = entry.name.split(os.sep, 2)
            if top == _CACHES and below:
                cache = home.caches.setdefault(below[0], _Cache())
                cache.size_bytes += size_bytes
                cache.used_at = max(cache.used_at, status.st_atime, status.st_mtime)
            else:
                home.other_bytes += size_bytes
    return home
