"""`depalmactl notebook` with the real JupyterLab in Chromium, on hosts that the laptop cannot reach."""

from __future__ import annotations

import json
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest
from playwright.sync_api import Error as PlaywrightError
from playwright.sync_api import Page, expect

from chaos.waiting import wait_until
from depalma import Client, Rejected
from tests.browser.driver import chromium, sign_in
from tests.support.package_server import wheel_of
from tests.support.running_ctl import running_ctl
from tests.support.separate_hosts import SeparateHosts, separate_hosts

WITHIN_S = 100
URL = r"http://127\.0\.0\.1:\d+/lab\?token=\w{48}"
CELLS = (
    "import model; answer = model.RATE * 6; print('first', answer)",
    "from depalma import Client; print('second', answer, Client().submit(pow, answer, 2).result())",
    "%pip install --no-index late-1-py3-none-any.whl\nimport late; print('third', late.VALUE)",
    "with open('table.csv', 'w') as table: print('fourth', table.write('from a cell'))",
)
#: What a user may have on the host must not open the notebook to others. The search for language servers is slow.
HOST_CONFIG = {
    "ServerApp": {"port": 8888, "token": ""},
    "IdentityProvider": {"token": ""},
    "LanguageServerManager": {"autodetect": False},
}
NOTEBOOK = {
    "nbformat": 4,
    "nbformat_minor": 4,
    "metadata": {"kernelspec": {"name": "python3", "display_name": "Python 3"}},
    "cells": [
        {"cell_type": "code", "source": source, "metadata": {}, "outputs": [], "execution_count": None}
        for source in CELLS
    ],
}


@pytest.fixture
def lab(tmp_path) -> Iterator[SeparateHosts]:
    with separate_hosts(tmp_path) as made:
        yield made


@pytest.fixture
def page(lab) -> Iterator[Page]:
    with chromium(
        f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE {urlsplit(lab.urls[0]).hostname}"
    ) as browser:
        made = browser.new_page(reduced_motion="reduce")
        made.set_default_timeout(WITHIN_S * 1000)
        print_activity(made)
        yield made


def print_activity(page: Page) -> None:
    """Prints requests and errors, so that a failure shows whether JupyterLab was slow, got no answer, or crashed."""

    def report(text: str) -> None:
        print(f"{time.strftime('%X')} browser: {text}")  # noqa: T201

    page.on("request", lambda request: report(f"sent {request.method} {request.url}"))
    page.on("response", lambda response: None if response.ok else report(f"status {response.status} {response.url}"))
    page.on("requestfinished", lambda request: report(f"finished {request.url}"))
    page.on("requestfailed", lambda request: report(f"failed {request.url}: {request.failure}"))
    page.on("console", lambda message: report(f"{message.type}: {message.text}"))
    page.on("pageerror", lambda error: report(f"exception: {error.stack}"))
    page.on("crash", lambda _: report("the page has crashed"))


def open_notebook(page: Page, lab: SeparateHosts, job: str, name: str) -> None:
    """Opens a notebook and waits for its kernel. A failure shows the text of the page and JupyterLab's own log."""
    try:
        page.locator(".jp-DirListing-item", has_text=name).dblclick()
        page.locator("#jp-main-statusbar", has_text="| Idle").wait_for()
    except PlaywrightError as error:
        log = lab.ctl("logs", job, "--stderr", code=None)
        error.add_note(f"JupyterLab's log:\n{log.stdout}{log.stderr}")
        try:
            error.add_note(f"{page.url} shows:\n{page.inner_text('body', timeout=10_000)}")
        except PlaywrightError as unreadable:
            error.add_note(f"{page.url} cannot be read: {unreadable}")
        raise


def run_cell(page: Page, index: int, output: str) -> None:
    cell = page.locator(".jp-CodeCell").nth(index)
    cell.locator(".cm-content").click()
    page.keyboard.press("Control+Enter")
    expect(cell.locator(".jp-OutputArea")).to_contain_text(output, timeout=WITHIN_S * 1000)


def wait_for_text(path: Path, text: str) -> None:
    wait_until(lambda: path.exists() and text in path.read_text(), within_s=WITHIN_S, what=f"{text} in {path}")


def lose_host(lab: SeparateHosts, admin: Client, host: str) -> None:
    """Pulls its cable, so that it can neither save anything nor close a connection."""

    def is_declared_lost() -> bool:
        try:
            admin.declare_host_lost(host)
        except Rejected:  # It was heard a moment ago.
            return False
        return True

    lab.network.link(host, up=False)
    wait_until(is_declared_lost, within_s=WITHIN_S, what=f"the loss of {host}")


@pytest.mark.timeout(400)
def test_a_notebook_outlives_the_leader_its_host_and_its_job(lab, page):
    home, project, elsewhere = lab.laptop, lab.laptop / "project", lab.laptop / "elsewhere"
    project.mkdir()
    elsewhere.mkdir()
    (project / "model.py").write_text("RATE = 7\n")
    (project / "study.ipynb").write_text(json.dumps(NOTEBOOK))
    (project / ".gitignore").write_text("*.csv\n")
    (project / "late-1-py3-none-any.whl").write_bytes(wheel_of("late", "1", {"late.py": "VALUE = 5"}))
    (home / "token").touch(0o600)
    with lab.client() as admin:
        (home / "token").write_text(admin.add_user("ann").token)
    env = lab.client_environ | {"HOME": str(home), "DEPALMA_TOKEN_FILE": str(home / "token"), "BROWSER": "echo %s"}

    (lab.shared / "jupyter_server_config.json").write_text(json.dumps(HOST_CONFIG))
    # The hosts reach no index, so they take JupyterLab from this Python.
    options = "--python", sys.executable, "--env", f"JUPYTER_CONFIG_PATH={lab.shared}"
    with running_ctl("notebook", *options, env=env, cwd=project) as ctl:
        job, url = ctl.expect(r"job (\d+)"), ctl.expect(URL)
        origin, _, token = url.partition("/lab?token=")
        assert page.request.get(f"{origin}/api/contents").status == 403
        redirection = Path(ctl.expect(r"file://(.*\.html)"))
        assert redirection.stat().st_mode & 0o077 == 0
        page.goto(redirection.as_uri(), wait_until="commit")
        open_notebook(page, lab, job, "study.ipynb")
        run_cell(page, 0, "first 42")
        lab.kill_leader()
        run_cell(page, 1, "second 42 1764")
        run_cell(page, 2, "third 5")
        run_cell(page, 3, "fourth 11")
        wait_for_text(project / "table.csv", "from a cell")
        page.keyboard.press("Control+s")
        wait_for_text(project / "study.ipynb", "second 42 1764")
        assert not page.get_by_text("Jupyter news").count()

        sign_in(page, lab.urls[0], (home / "token").read_text(), f"/jobs/{job}")
        page.locator(".copyable", has_text=f"depalmactl notebook {job}").wait_for()
        with lab.client() as admin:
            task = admin.get(f"/v1/tasks/{job}.0")
            shown = [
                admin.get(f"/v1/jobs/{job}"),
                task,
                admin.job(int(job)).logs(stream="stderr"),
                list(admin.events(0)),
            ]
        assert shown[0]["asked"]["idle_s"] == 2 * 3600
        assert token not in str([shown, [each.info for each in psutil.process_iter(["cmdline"])]])
        ctl.process.send_signal(signal.SIGHUP)
        ctl.expect(f"to get back: depalmactl notebook {job}")
        assert not redirection.exists()

    with running_ctl("notebook", job, env=env, cwd=project) as ctl, lab.client() as admin:
        contents = ctl.expect(URL).replace("/lab?", "/api/contents/{}?").format
        (project / "model.py").write_text("RATE = 'edited on the laptop'\n")
        assert page.request.put(contents("model.py"), data={"type": "file", "format": "text", "content": "RATE = 8"}).ok
        twin = {"type": "file", "format": "text", "content": "twin"}
        assert page.request.put(contents("Model.py"), data=twin).ok
        # The user has to learn of a save that the cluster has not got.
        lab.ctl("exec", job, "--", "mkdir", ".notebooks/.depalma-new", env=env)
        assert "only on this host" in page.request.put(contents("Model.py"), data=twin).json()["message"]
        lab.ctl("exec", job, "--", "rmdir", ".notebooks/.depalma-new", env=env)
        assert page.request.patch(contents("study.ipynb"), data={"path": "final.ipynb"}).ok
        lose_host(lab, admin, task["host"])
        ctl.expect("now leads to")
        assert "second 42 1764" in page.request.get(contents("final.ipynb")).text()
        assert page.request.get(contents("study.ipynb")).status == 404
        assert page.request.get(contents("model.py")).json()["content"] == "RATE = 8"
        assert page.request.get(contents("Model.py")).json()["content"] == "twin"
        assert page.request.get(contents("table.csv")).json()["content"] == "from a cell"
        assert page.request.post(contents("").replace("contents/", "shutdown")).ok
        assert ctl.exit_code() == 0
        lab.network.link(task["host"], up=True)
    assert "edited on the laptop" in (project / "model.py").read_text()
    assert (project / f"model.job{job}.py").read_text() == "RATE = 8"

    lab.ctl("notebook", job, env=env, cwd=elsewhere)
    assert "second 42 1764" in (elsewhere / "final.ipynb").read_text()

    with running_ctl("notebook", *options, env=env, cwd=project) as ctl:
        job = ctl.expect(r"job (\d+)")
        ctl.expect(URL)
        lab.ctl("exec", job, "--", "sh", "-c", "cp table.csv last.csv && truncate -s 101M huge", env=env)
        ctl.process.send_signal(signal.SIGINT)
        assert ctl.exit_code() == 128 + signal.SIGINT
        assert "not stored with the notebook: huge (beyond the limit of 100 MiB" in ctl.output
        assert f"depalmactl result {job}.0 --all" in ctl.output
    assert (project / "last.csv").read_text() == "from a cell"
