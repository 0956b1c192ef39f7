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
    """Derives a user's token from the request that creates it.

    If the response is lost, a retry of the request gets the same token from any master.
    """
    return f"{PERSONAL}_{token_id}_{proof(secret, f'personal {token_id} {request}')}"


def browser_token(secret: bytes, sign_in: str, parent_id: str, parent_hash: str, expires_at: int) -> str:
    """Derives the token of a browser's sign-in, which acts as its parent token until `expires_at`."""
    signature = proof(secret, f"browser {sign_in} {parent_hash} {expires_at}")
    return f"{BROWSER}_{sign_in}_{parent_id}_{expires_at}_{signature}"


def task_token(secret: bytes, job: int, submitted_at: float) -> str:
    """Derives the token with which the tasks of a job act as the job's user.

    `submitted_at` tells the job from one with the same id in a cluster that began anew with the same secrets.
    """
    return f"{TASK}_{job}_{proof(secret, f'task {job} {submitted_at:.6f}')}"


def master_token(raft_secret: bytes) -> str:
    """Returns the masters' bearer token for each other; it is derived, so that the Raft secret itself is never sent."""
    return hashlib.sha256(b"depalma-master\0" + raft_secret).hexdigest()


def proof(secret: bytes, text: str) -> str:
    """Returns the HMAC-SHA256 of a text in hex, which only holders of the secret can compute."""
    keyed = _keyed(secret).copy()
    keyed.update(text.encode("utf-8", "surrogateescape"))
    return keyed.hexdigest()


@lru_cache(maxsize=4)
def _keyed(secret: bytes) -> hmac.HMAC:
    """Returns an HMAC that is set up with the secret, for callers to copy.

    It is cached because each job needs a proof, and setting up the key takes longer than the rest.
    """
    return hmac.new(secret, b"depalma proof ", "sha256")
