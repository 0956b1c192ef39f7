"""Mail reaches a server on loopback, although that is out of order at first and the leader dies."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme

from depalma import LocalCluster
from tests.compat.command_surface import run
from tests.mail_server import MailServer, running_mail_server, tls_for


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MailServer]:
    ca = trustme.CA()
    ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with running_mail_server() as running:
        running.tls = tls_for("127.0.0.1", ca)
        yield running


def test_mail_outlives_the_leader(server: Any, fresh_cluster: Callable[..., LocalCluster], wait_until: Any) -> None:
    server.is_open = False
    server.refusals["nobody@lab.example"] = ["550 who?"] * 10
    settings = {"smtp": server.setting, "mail_from": "cluster@lab.example"}
    cluster = fresh_cluster(masters=3, agents=1, settings=settings)
    with cluster.client() as client:
        wait_until(client.webhooks)
        for to in ("nobody@lab.example", ""):  # They hold up nothing. The name of this user is no address.
            client.command(["true"], user="no body", mail_type="end", mail_user=to).wait(60)
        failing = ["sh", "-c", "echo no font >&2; exit 3"]
        client.command(failing, name="grün", user="ann", mail_type="ALL").wait(60)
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


def test_a_refused_test_mail_is_not_called_delivered(
    server: MailServer, fresh_cluster: Callable[..., LocalCluster], wait_until: Any
) -> None:
    server.refusals["cluster@lab.example"] = ["554 5.7.1 Relay access denied"]
    cluster = fresh_cluster(masters=1, agents=1, settings={"smtp": server.setting, "mail_from": "cluster@lab.example"})
    webhook = ["--masters", cluster.masters[0], "--token-file", cluster.token_file, "webhook"]
    with cluster.client() as client:
        wait_until(client.webhooks)

        code, printed = run([*webhook, "test", "@mail", "--wait", "60"])

        assert code == 1
        assert "554 5.7.1 Relay access denied" in printed
        assert run([*webhook, "test", "@mail", "--wait", "60"])[0] == 0
        assert client.webhook("@mail").error == ""
