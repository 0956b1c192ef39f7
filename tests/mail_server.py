"""A small SMTP server on loopback that keeps the mail it takes, and refuses what it is told to."""

from __future__ import annotations

import contextlib
import email.policy
import socketserver
import ssl
import threading
from collections.abc import Iterator
from email.message import EmailMessage
from typing import Any

import trustme


class MailServer(socketserver.TCPServer):
    allow_reuse_address = True

    def __init__(self, address: tuple[str, int]) -> None:
        super().__init__(address, _Conversation)
        self.setting = f"{address[0]}:{self.server_address[1]}"  #: for `smtp` in the cluster file
        self.is_open = True
        self.tls: ssl.SSLContext | None = None  #: if set, STARTTLS is offered
        self.begins_with_tls = False  #: as on port 465
        #: The next answers to a recipient's address, to `DATA` or to `STARTTLS`. When they are used up, it accepts.
        self.refusals: dict[str, list[str]] = {}
        self.mails: dict[str, EmailMessage] = {}  #: by Message-ID
        self.delivered_to: list[str] = []
        self.plain_mails = 0  #: how many came without TLS
        self.greeted_by = ""


class _Conversation(socketserver.StreamRequestHandler):
    server: MailServer

    def handle(self) -> None:
        self.recipients: list[str] = []
        answer = "220 hello" if self.server.is_open else "421 later"
        if self.server.begins_with_tls:
            try:
                self._start_tls()
            except OSError:  # The client has refused the certificate.
                return
        while True:
            self.wfile.write(f"{answer}\r\n".encode())
            if answer.startswith("421"):
                return
            if answer == "220 start TLS":
                try:
                    self._start_tls()
                except OSError:  # The client has refused the certificate.
                    return
            line = self.rfile.readline().decode().strip()
            if not line:
                return
            answer = self._answer(line)

    def finish(self) -> None:
        super().finish()
        self.request.close()

    def _start_tls(self) -> None:
        assert self.server.tls is not None
        self.rfile.close()
        self.request = self.server.tls.wrap_socket(self.request, server_side=True)
        self.setup()

    def _answer(self, line: str) -> str:
        verb, _, argument = line.partition(" ")
        is_plain = not isinstance(self.request, ssl.SSLSocket)
        match verb.upper():
            case "EHLO":
                self.server.greeted_by = argument
                return "250-hello\r\n250 STARTTLS" if self.server.tls and is_plain else "250 hello"
            case "STARTTLS":
                return (
                    self.server.refusals["STARTTLS"].pop(0) if self.server.refusals.get("STARTTLS") else "220 start TLS"
                )
            case "RCPT":
                recipient = argument.partition("<")[2].rstrip(">")
                if self.server.refusals.get(recipient):
                    return self.server.refusals[recipient].pop(0)
                self.recipients.append(recipient)
            case "DATA":
                self.wfile.write(b"354 go on\r\n")
                data = b"".join(iter(lambda: self.rfile.readline() or b".\r\n", b".\r\n"))
                if self.server.refusals.get("DATA"):
                    return self.server.refusals["DATA"].pop(0)
                message = email.message_from_bytes(data, policy=email.policy.default)
                self.server.mails[message["Message-ID"]] = message
                self.server.plain_mails += is_plain
                self.server.delivered_to += self.recipients
        return "250 ok"


def tls_for(name: str, ca: trustme.CA, **options: Any) -> ssl.SSLContext:
    """Returns the context of a server whose certificate is for this name or address."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert(name, **options).configure_cert(context)
    return context


@contextlib.contextmanager
def running_mail_server(address: tuple[str, int] = ("127.0.0.1", 0)) -> Iterator[MailServer]:
    with MailServer(address) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
