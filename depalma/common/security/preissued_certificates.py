"""A master's certificates for the years to come, so that it renews without the CA's key and without a majority.

They are comment lines of its `master-ID.pem`, which every reader of PEM skips: `# reserve BEGIN END BASE64`.
"""

from __future__ import annotations

import base64
import re
from datetime import UTC, datetime, timedelta

from depalma.common.security.certificates import MEMBER_DAYS, CertificateAuthority

_LINE = re.compile(
    rb"^# reserve (\d{1,12}) (\d{1,12}) ((?:[A-Za-z0-9+/]{4})+(?:[A-Za-z0-9+/]{2}[A-Za-z0-9+/=]=)?)\n", re.M
)
#: A certificate is taken only when it has been valid for so long: the clocks of others may be slow.
_MARGIN_S = 30 * 86_400


def issue(ca: CertificateAuthority, cluster: str, master_id: str, address: str, now: datetime | None = None) -> bytes:
    """Returns the contents of a master's file: its certificate and key, followed by a reserve of further ones.

    The certificates of the reserve begin a year apart, and cover the CA's whole life.
    """
    begin, last = now or datetime.now(UTC), ca.certificate.not_valid_after_utc
    parts: list[bytes] = []
    while True:
        pem = ca.issue(cluster, master_id, address=address, now=begin)
        end = min(last, begin + timedelta(days=MEMBER_DAYS))
        parts = parts or [pem]
        parts.append(b"# reserve %d %d %s\n" % (begin.timestamp(), end.timestamp(), base64.b64encode(pem)))
        if end == last:
            return b"".join(parts)
        begin += timedelta(days=MEMBER_DAYS / 2)


def advanced(data: bytes, now: float) -> bytes:
    """Returns a master's PEM file with the newest due one of its pre-issued certificates at the top, where it is used.

    These certificates, the reserve, are comment lines of the file. None of them is dropped, because the clock may be
    wrong.
    """
    lines = list(_LINE.finditer(data))
    if not lines or base64.b64encode(data[: lines[0].start()]) not in (line[3] for line in lines):
        return data  # There is no reserve, or somebody has installed a certificate that is not from it.
    due = [line for line in lines if int(line[1]) + _MARGIN_S <= now] or lines[:1]
    return base64.b64decode(due[-1][3]) + data[lines[0].start() :]


def lasts_until(data: bytes) -> float:
    """Returns when the last pre-issued certificate in a master's PEM file expires; 0 if the file has none."""
    return max((float(line[2]) for line in _LINE.finditer(data)), default=0.0)
