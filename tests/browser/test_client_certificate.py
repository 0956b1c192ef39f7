"""Agents are asked for their certificates; a browser, which would make its user choose one, is not."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

pytest.importorskip("playwright", reason="tests of the web UI need Chromium and `pip install -e '.[browser]'`")

from tests.browser.driver import chromium
from tests.system.calm import CALM, START_S


def test_a_browser_is_not_asked_for_a_certificate(start_cluster, tmp_path: Path) -> None:
    log = tmp_path / "network.json"
    with start_cluster(masters=1, agents=0, settings={**CALM, "api_tls": "on"}, start_s=START_S) as cluster:
        assert Path(cluster.ca).with_name("hosts.crt").exists()  # without it nobody is asked
        with chromium("--ignore-certificate-errors", f"--log-net-log={log}") as browser:
            page = browser.new_page()
            page.goto(f"{cluster.masters[0]}/healthz")
            opens = "url => new Promise((onopen, onerror) => Object.assign(new WebSocket(url), {onopen, onerror}))"
            page.evaluate(opens, cluster.masters[0].replace("https", "wss") + "/v1/watch")
    logged = json.loads(log.read_text())
    numbers, seen = logged["constants"]["logEventTypes"], {event["type"] for event in logged["events"]}
    assert numbers["SSL_CONNECT"] in seen
    assert numbers["SSL_CLIENT_CERT_REQUESTED"] not in seen
