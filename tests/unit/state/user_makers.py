"""Makers of random commands about users: a part of the fuzzer of conftest.py."""

from __future__ import annotations

import random
from typing import Any

from depalma.master.state import commands as c


class UsersMakers:
    """Needs what the fuzzer has: the bench, chance, ids of requests, names of hosts."""

    bench: Any
    rng: random.Random

    def request(self) -> str:
        raise NotImplementedError

    def host_name(self) -> str:
        raise NotImplementedError

    def person(self) -> c.AnyLogCommand:
        """With few names and ids, so that they meet."""
        rng, now, request = self.rng, self.bench.now, self.request()
        name, token = rng.choice(["ann", "ann", "bob", "Ann"]), rng.choice("abcdex") * 12
        role, others = rng.choice(["viewer", "user", "admin", "king"]), rng.choice([(), (), ("ann",), ("bob", "bob")])
        commands: list[c.AnyLogCommand] = [
            c.AddUser(request, name, role, others, token, "1" * 64, now + 500, now),
            c.SetUser(request, name, now, rng.choice([None, role]), rng.choice([None, others])),
            c.RemoveUser(request, name, now),
            c.AddToken(request, name, token, "2" * 64, now + rng.choice([-1, 5, 500]), now),
            c.RevokeTokens(request, name, rng.choice([None, token]), now),
            c.NoteTokenUses({token: now}, now),
            c.AddSignIn(token, "shared", name, now + rng.choice([5, 500]), now),
            c.EndSignIn(request, token, now),
            c.SetHostUser(request, self.host_name(), rng.choice(["", name]), now),
            c.PauseHost(request, self.host_name(), rng.choice([None, now + 5]), now, name),
            c.UnpauseHost(request, self.host_name(), now),
        ]
        return rng.choice(commands)
