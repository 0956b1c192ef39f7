"""Keeps a replica's TLS credentials up to date: renews, reloads changed files, and warns of expiry."""

from __future__ import annotations

import asyncio
import logging
import time
from pathlib import Path

from depalma.common.event_loop import sleep_aligned
from depalma.common.security.certificates import CertificateFiles
from depalma.common.security.secret_files import keep_renewed
from depalma.consensus import tls
from depalma.consensus.tls import Credentials
from depalma.errors import ConfigError

logger = logging.getLogger(__name__)

#: how often the files are checked for changes
CHECK_S = 2.0
#: how often it is checked whether the next certificate is due, by the wall clock, which may jump
RENEW_S = 3_600.0
#: the log warns this long before the certificate expires, and repeats that at these intervals before and after
WARN_S = 30 * 86_400.0
REMIND_S = 12 * 3_600.0
EXPIRED_REMIND_S = 3_600.0


class CredentialStore:
    """Holds the newest valid credentials, for new connections; open connections keep theirs."""

    credentials: Credentials  #: set by `load`

    def __init__(self, files: CertificateFiles, me: str) -> None:
        self._files = files
        self._me = me
        self._loaded_fingerprints: object = None
        self._renewed_at = 0.0
        self._warned: tuple[bool, float] | None = None  # whether it had expired, and when that was logged

    def load(self) -> None:
        """Renew the certificate if that is due, and read the files for the first time. Raises ConfigError."""
        self._renew()
        self._loaded_fingerprints = self._fingerprints()
        self.credentials = tls.load(self._files, self._me)
        self._warn_of_expiry()

    def seconds_left(self) -> float:
        """Seconds until this replica's certificate expires, negative afterwards."""
        return self.credentials.expires_at - time.time()

    async def watch(self) -> None:
        """Reload changed files until cancelled. Unusable files are logged and change nothing.

        A thread reads the files, since they may be on a network file system that hangs.
        """
        loop = asyncio.get_running_loop()
        while True:
            await sleep_aligned(CHECK_S)
            try:
                found = await loop.run_in_executor(None, self._read_if_changed)
            except ConfigError as error:
                logger.error("the new certificates are not used: %s", error)
            else:
                if found is not None:
                    self._replace(found)
            self._warn_of_expiry()

    def _renew(self) -> None:
        """Switch the certificate file to the next pre-issued certificate, if one is due. A failure is only logged."""
        self._renewed_at = time.time()
        if self._files.renew_for:
            try:
                keep_renewed(self._files, self._me)
            except (ConfigError, OSError) as error:
                logger.error("the certificate cannot be renewed: %s", error)

    def _read_if_changed(self) -> Credentials | None:
        """Return new credentials if the certificate files have changed, else None. Blocks. Raises ConfigError."""
        # The wall clock may have been set back, hence `abs`.
        if abs(time.time() - self._renewed_at) > RENEW_S or self._fingerprints() != self._loaded_fingerprints:
            self._renew()
        fingerprints = self._fingerprints()
        if fingerprints == self._loaded_fingerprints:
            return None
        self._loaded_fingerprints = fingerprints  # before reading, so that a change meanwhile is noticed next time
        return tls.load(self._files, self._me)

    def _fingerprints(self) -> object:
        """Return a value that changes whenever the file of the CA or of this member's certificate does."""
        return [_fingerprint(file) for file in (self._files.authority, self._files.member)]

    def _replace(self, credentials: Credentials) -> None:
        """Use these credentials for new connections, and log that."""
        self.credentials = credentials
        self._warned = None
        end = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(credentials.expires_at))
        believed = credentials.dialing.cert_store_stats()["x509_ca"]
        logger.info(
            "new certificates: ours is valid until %s; %d %s believed; they are used for new connections",
            end,
            believed,
            "CA is" if believed == 1 else "CAs are",
        )

    def _warn_of_expiry(self) -> None:
        """Log that the certificate expires soon or has expired, unless the same was logged recently."""
        left = self.seconds_left()
        expired = left <= 0
        pause = EXPIRED_REMIND_S if expired else REMIND_S
        now = time.monotonic()
        if left > WARN_S or (self._warned and self._warned[0] == expired and now < self._warned[1] + pause):
            return
        self._warned = expired, now
        renew = "renew it with: depalmactl cluster init -f FILE --renew"
        if not expired:
            logger.warning("the certificate %s ends in %.1f days; %s", self._files.member, left / 86_400, renew)
        else:
            logger.error(
                "the certificate %s has expired: connections that stand go on, new ones are refused; %s",
                self._files.member,
                renew,
            )


def _fingerprint(file: Path) -> object:
    """Return a value that changes when the file is written, replaced, or gets another mode."""
    try:
        found = file.stat()
    except OSError as error:
        return error.errno
    return found.st_ino, found.st_size, found.st_ctime_ns
