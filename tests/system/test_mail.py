"""Mail reaches a server on loopback, although that is out of order at first and the leader dies."""

from __future__ import annotations

import email.policy
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from depalma import LocalCluster
from depalma.model.mail import MAIL_TYPE, MAIL_USER
from depalma.security.certificates import CertificateAuthority


class Conversation(socketserver.StreamRequestHandler):
    server: Any

    def handle(self) -> None:
        self.wfile.write(b"220 hello\r\n" if self.server.is_open else b"421 later\r\n")
        while self.server.is_open and (line := self.rfile.readline().lower()):
            if line.startswith(b"starttls"):
                self.wfile.write(b"220 go on\r\n")
                with self.server.tls.wrap_socket(self.request, server_side=True) as tls, tls.makefile("rb") as lines:
                    self.take_mail(tls, lines)
                return
            self.wfile.write(b"250-hello\r\n250 STARTTLS\r\n")

    def take_mail(self, tls: ssl.SSLSocket, lines: Any) -> None:
        for line in lines:
            if line.lower() == b"data\r\n":
                tls.sendall(b"354 go on\r\n")
                data = b"".join(iter(lambda: lines.readline() or b".\r\n", b".\r\n"))
                message = email.message_from_bytes(data, policy=email.policy.default)
                self.server.mails[message["Message-ID"]] = message
            tls.sendall(b"550 who?\r\n" if b"<nobody@" in line else b"250 ok\r\n")


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Any]:
    (tmp_path / "pem").write_bytes(CertificateAuthority.make("lab").issue("lab", "mail"))
    made: Any = socketserver.TCPServer(("127.0.0.1", 0), Conversation)
    made.is_open, made.mails, made.tls = False, {}, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    made.tls.load_cert_chain(tmp_path / "pem")
    thread = threading.Thread(target=made.serve_forever)
    thread.start()
    with made:
        yield made
        made.shutdown()
        thread.join()


def test_mail_outlives_the_leader(server: Any, fresh_cluster: Callable[..., LocalCluster], wait_until: Any) -> None:
    settings = {"smtp": f"127.0.0.1:{server.server_address[1]}", "mail_from": "cluster@lab.example"}
    cluster = fresh_cluster(masters=3, agents=1, settings=settings)
    with cluster.client() as client:
        wait_until(client.webhooks)
        for to in ("nobody@lab.example", "ann@lab.example\nBcc: bob@lab.example"):  # they hold up nothing
            client.command(["true"], env={MAIL_TYPE: "end", MAIL_USER: to}).wait(60)
        failing = ["sh", "-c", "echo no font >&2; exit 3"]
        client.command(failing, name="grün", user="ann", env={MAIL_TYPE: "ALL"}).wait(60)
        assert "421" in wait_until(lambda: client.webhook("@mail").error)

        cluster.kill(cluster.leader())
        server.is_open = True
        wait_until(lambda: client.webhook("@mail").waiting == 0)

    began, failed = server.mails.values()
    assert (began["From"], began["To"]) == ("cluster@lab.example", "ann@lab.example")
    assert began["Subject"].endswith("job 3 (grün) began")
    assert failed["Subject"].endswith("job 3 (grün) failed")
    assert "exit code 3" in failed.get_content()
    assert "no font" in failed.get_content()
