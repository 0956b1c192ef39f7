"""The tokens of users, browsers and tasks: `KIND_WHAT_PROOF`, in letters, digits and `_`.

The state has the SHA-256 of a personal token. The two others are stored nowhere: any master makes the same token again
from the masters' secret, and compares.
"""

from __future__ import annotations

import hashlib
import hmac
from functools import lru_cache

PERSONAL, BROWSER, TASK = "dpu", "dpb", "dpt"


def token_hash(token: str) -> str:
    """Returns the SHA-256 of a token, in hex."""
    return hashlib.sha256(token.encode("utf-8", "surrogateescape")).hexdigest()


def personal_token(secret: bytes, token_id: str, request: str) -> str:
    """Returns the token that a request makes: the same again, at any master, if the first answer was lost."""
    return f"{PERSONAL}_{token_id}_{proof(secret, f'personal {token_id} {request}')}"


def browser_token(secret: bytes, parent_id: str, parent_hash: str, expires_at: int) -> str:
    """Returns a token that stands for another one until a time, and only as long as that one is valid."""
    return f"{BROWSER}_{parent_id}_{expires_at}_{proof(secret, f'browser {parent_hash} {expires_at}')}"


def task_token(secret: bytes, job: int, submitted_at: float) -> str:
    """Returns the token with which the tasks of a job act as its user. The time tells it from a job with the same id
    in a cluster that began anew with the same secrets."""
    return f"{TASK}_{job}_{proof(secret, f'task {job} {submitted_at:.6f}')}"


def master_token(raft_secret: bytes) -> str:
    """Returns the masters' bearer token for each other; it is derived, so that the Raft secret itself is never sent."""
    return hashlib.sha256(b"depalma-master\0" + raft_secret).hexdigest()


def proof(secret: bytes, text: str) -> str:
    """Returns what only holders of the secret can compute from a text, in hex."""
    keyed = _keyed(secret).copy()
    keyed.update(text.encode("utf-8", "surrogateescape"))
    return keyed.hexdigest()


@lru_cache(maxsize=4)
def _keyed(secret: bytes) -> hmac.HMAC:
    """Each job needs a proof, and to set up the key takes longer than the rest."""
    return hmac.new(secret, b"depalma proof ", "sha256")
