"""The requests to webhooks: body, headers and signature, and the pause before a retry. [pure]"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Mapping
from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import NamedTuple

import msgspec

import depalma
from depalma.master.state.jobs import Job
from depalma.master.state.outbox import Webhook
from depalma.master.state.snapshot.new_cluster import NUMBERS_JUMP
from depalma.model import EventView, JobSpec

#: Pause after a failure: doubles from the first to the last value, reduced at random by up to JITTER.
BACKOFF_S = (0.5, 60.0)
JITTER = 0.25
#: Limit of an accepted `Retry-After`.
MAX_RETRY_AFTER_S = 3600.0

_json = msgspec.json.Encoder()
#: A message has at most six values, so it stays below Discord's limit of 2,000 characters.
_VALUE_CHARACTERS = 250
#: A backtick would end the code span. Slack reads `<!channel>` and `<URL|label>` even inside of one.
_HARMLESS = str.maketrans("`<>", "'‹›")


class Outcome(NamedTuple):
    """What came of one try to deliver an event."""

    error: str = ""  #: empty if it was delivered
    retry_after_s: float = 0.0  #: as the receiver asks
    is_dropped: bool = False  #: it is not tried again, despite the error


def url_of(webhook: Webhook) -> str:
    """Returns the URL to which a webhook's events are posted: its own, with a version of the API if it is Discord's.

    Discord hands out URLs without a version. These get its API 6, whose `Retry-After` counts milliseconds.
    """
    return re.sub(r"^(https://(?:\w+\.)?discord(?:app)?\.com/api)/webhooks/", r"\1/v10/webhooks/", webhook.url)


def body_of(
    webhook: Webhook, cluster: str, number: int, missing: int | None, event: EventView, job: Job | None
) -> bytes:
    """Returns the JSON of one delivery, the same for each retry as long as the state has its job."""
    spec = job.spec if job is not None else None
    about = None if spec is None else {"name": spec.name, "user": spec.user, "tags": spec.tags}
    text = _chat_text(cluster, event, spec, missing)
    return _json.encode(
        {
            "id": number,
            "webhook": webhook.name,
            "cluster": cluster,
            "missing": missing,
            "event": event,
            "job": about,
            # Chat services show the field that they know, and ignore the others.
            "text": text,  # Slack, Mattermost
            "content": text,  # Discord
            "allowed_mentions": {"parse": []},  # Discord
        }
    )


def missing_before(number: int, position: int) -> int | None:
    """Returns how many ids before this one were lost; None: unknown, because the cluster was restored."""
    gap = number - position - 1
    return gap if gap < NUMBERS_JUMP else None


def signature(secret: str, timestamp: str, body: bytes) -> str:
    """Returns `v1=` and the HMAC-SHA256 of timestamp, a dot and the body, in hex."""
    return "v1=" + hmac.new(secret.encode(), timestamp.encode() + b"." + body, hashlib.sha256).hexdigest()


def headers_of(webhook: Webhook, number: int, kind: str, body: bytes, now: float) -> dict[str, str]:
    """Returns the headers of one delivery, with its id and a signature over the timestamp and the body."""
    timestamp = str(int(now))
    return {
        "Content-Type": "application/json",
        "User-Agent": f"depalma/{depalma.__version__}",
        "Depalma-Webhook": webhook.name,
        "Depalma-Id": str(number),
        "Depalma-Event": kind,
        "Depalma-Timestamp": timestamp,
        "Depalma-Signature": signature(webhook.secret, timestamp, body),
    }


def pause_s(failures: int, jitter: float, retry_after_s: float) -> float:
    """Returns the pause after this many failures in a row; `jitter` is random, 0..1."""
    first, last = BACKOFF_S
    # The limit avoids an overflow.
    backoff = min(last, first * 2.0 ** min(failures - 1, 30))
    return max(backoff * (1 - JITTER * jitter), retry_after_s)


def retry_after_s(headers: Mapping[str, str], now: float) -> float:
    """Returns the receiver's Retry-After in seconds, which may be given as a date; 0 if it is missing or invalid."""
    text = headers.get("Retry-After", "").strip()
    if text.isascii() and text.isdigit():
        return min(float(text[:12]), MAX_RETRY_AFTER_S)
    try:
        at = parsedate_to_datetime(text) if text else None
        seconds = 0.0 if at is None else (at if at.tzinfo else at.replace(tzinfo=UTC)).timestamp() - now
    except ValueError, OverflowError:
        return 0.0
    return min(max(0.0, seconds), MAX_RETRY_AFTER_S)


def plain(text: str, limit: int = 200) -> str:
    """Returns text from another machine, shortened and without characters that could disturb a terminal or a log."""
    shown = "".join(character if character.isprintable() else "?" for character in text)
    return shown if len(shown) <= limit else shown[: limit - 1] + "…"


def _chat_text(cluster: str, event: EventView, spec: JobSpec | None, missing: int | None) -> str:
    """Returns an event as a message that Slack, Discord and Mattermost show alike.

    What users have written is in code spans, where it formats nothing and notifies nobody.
    """
    words = [_code(cluster), event.kind]
    if event.task is not None:
        words.append(f"task {event.job}.{event.task}")
    elif event.job is not None:
        words.append(f"job {event.job}")
    if spec is not None and spec.name:
        words.append(_code(spec.name))
    if spec is not None and spec.user:
        words.append(f"of {_code(spec.user)}")
    if event.host:
        words.append(f"on {_code(event.host)}")
    lines = [" ".join(words)]
    details = ", ".join(f"{key}: {value}" for key, value in event.detail.items() if value not in (None, ""))
    if details:
        lines.append(_code(details))
    if event.failure is not None:
        lines.append(f"Cause: {_code(event.failure.cause)}")
    if missing:
        lines.append(f"Earlier events that were dropped: {missing}")
    return "\n".join(lines)


def _code(text: str) -> str:
    """Returns text as a Markdown code span: shortened, on one line, without characters that could end the span."""
    shown = "".join(character if character.isprintable() else " " for character in text[:_VALUE_CHARACTERS])
    ellipsis = "…" if len(text) > _VALUE_CHARACTERS else ""
    return f"`{shown.translate(_HARMLESS) or ' '}{ellipsis}`"
