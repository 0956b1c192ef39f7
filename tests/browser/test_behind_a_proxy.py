"""The web UI works through a real nginx, or says what to configure."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page

from depalma import LocalCluster
from tests.browser.driver import COMPLETE, READY, chromium
from tests.nginx import Nginx, running_nginx
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Iterator[LocalCluster]:
    with start_cluster(masters=3, agents=1, settings=STEADY, start_s=START_S) as made:
        yield made


@pytest.fixture(scope="module")
def nginx(cluster: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nginx]:
    with running_nginx(cluster.masters, tmp_path_factory.mktemp("nginx")) as running:
        yield running


@pytest.fixture(scope="module")
def page() -> Iterator[Page]:
    with chromium("--ignore-certificate-errors") as browser:
        made = browser.new_page()
        made.set_default_timeout(60_000)
        yield made


def paste_token(page: Page, url: str, cluster: LocalCluster) -> None:
    page.goto(url)
    page.get_by_label("paste your token").fill(Path(cluster.token_file).read_text().strip())
    page.keyboard.press("Enter")
    page.get_by_label("Your name").fill("ann")
    page.keyboard.press("Enter")


def test_it_says_what_the_proxy_must_pass_on(page: Page, nginx: Nginx, cluster: LocalCluster) -> None:
    paste_token(page, nginx.bare, cluster)
    page.get_by_text("a proxy must pass on").wait_for()
    paste_token(page, f"{nginx.bare}/no-websockets/ui", cluster)
    page.get_by_text("must pass on WebSockets").wait_for()


def test_it_waits_for_a_leader_that_works(page: Page, nginx: Nginx, cluster: LocalCluster) -> None:
    """Long polls that nothing ends stand for slow work, since the page does not say that they wait on purpose."""
    ask = """async ([module, token, path]) => {
        const { response, content } = await (await import(module)).request("GET", path, undefined, token);
        return [response.status, JSON.parse(new TextDecoder().decode(content))];
    }"""
    page.goto(f"{nginx.documented}/ui")
    token, path = Path(cluster.token_file).read_text().strip(), "/v1/jobs?wait=7s&index=1000000"
    with page.expect_response(lambda response: path in response.url) as outer:
        status, answer = page.evaluate(ask, [f"{nginx.documented}/ui/static/core/api.js", token, path])
    assert (outer.value.status, status, answer["jobs"]) == (202, 200, [])


def test_it_works_below_a_path_and_outlives_the_leader(page: Page, nginx: Nginx, cluster: LocalCluster) -> None:
    page.goto("about:blank")
    requested: list[str] = []
    page.on("request", lambda request: requested.append(request.url))
    paste_token(page, nginx.documented, cluster)
    page.locator(f".shell {READY}").wait_for()
    page.goto(f"{nginx.documented}/ui/jobs")
    page.locator(COMPLETE).wait_for()

    cluster.kill(cluster.leader())
    with cluster.client() as client:
        client.command(["true"], name="after-the-kill").wait(60)
    page.locator("a[href='/depalma/ui/jobs/1']").first.click()
    page.reload()

    page.locator("h1", has_text="after-the-kill").wait_for()
    assert [url for url in requested if not url.startswith(nginx.documented)] == []
