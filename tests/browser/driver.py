"""A headless Chromium for tests, screenshots and benchmarks: the machine's own, driven by Playwright."""

from __future__ import annotations

import json
import os
import shutil
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from uuid import uuid4

from playwright.sync_api import Browser, Page, sync_playwright

#: Matches once a view has all its data.
READY = "main:has(h1):not(:has([aria-busy]))"
#: Matches once the web UI needs no more files.
COMPLETE = "html[data-complete]"
#: They keep the browser off the network.
FLAGS = (
    "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
)  # fmt: skip


def find_chromium() -> str | None:
    """Returns the program that `CHROMIUM` names, or one on PATH: the headless shell first, which costs less."""
    found = map(shutil.which, ("chromium-headless-shell", "chromium", "chromium-browser"))
    return os.environ.get("CHROMIUM") or next(filter(None, found), None)


@contextmanager
def chromium(*flags: str, **options: Any) -> Iterator[Browser]:
    """Runs a browser; the options are those of Playwright's `launch`."""
    program = find_chromium()
    if program is None:
        raise FileNotFoundError("no chromium on PATH: install it, or name it in CHROMIUM")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=[*FLAGS, *flags], **options)
        try:
            yield browser
        finally:
            browser.close()


def call(master: str, token: str, method: str, path: str, body: object = None) -> Any:
    """Returns a master's answer to one request, which is repeated while there is no leader."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"Authorization": f"Bearer {token}", "Idempotency-Key": uuid4().hex}
    request = urllib.request.Request(master + path, data, headers, method=method)
    deadline = time.monotonic() + 60
    while True:
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=90) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code != 503 or time.monotonic() > deadline:
                raise
            error.close()
            time.sleep(0.1)


def sign_in(page: Page, master: str, token: str, view: str = "/") -> None:
    """Opens a view by a one-time link, as `depalmactl ui` does."""
    page.goto(f"{master}/ui{view}#code={call(master, token, 'POST', '/v1/sign-ins')['code']}")
    page.locator(f".shell {READY}").wait_for()


def visit(page: Page, view: str) -> None:
    """Goes to a view without loading the web UI again, as a click on a link does."""
    page.evaluate("async (url) => (await import('/ui/static/core/router.js')).navigate(url)", f"/ui{view}")
    page.locator(READY).wait_for()
