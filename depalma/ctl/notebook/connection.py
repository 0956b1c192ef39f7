"""The user's side of a notebook job: it forwards the ports, opens the browser, and fetches what is saved."""

from __future__ import annotations

import asyncio
import html
import os
import queue
import re
import shlex
import tempfile
import threading
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

import click
import msgspec

from depalma.client import api_call
from depalma.client.forwarding.forwarder import Forwarder, LocalPort
from depalma.client.forwarding.target import ENDED, Target
from depalma.client.routes import jobs
from depalma.client.sessions import exec, exec_session
from depalma.client.transfers.task_archives import fetch_checkpoint
from depalma.ctl.commands.watching.ui import open_in_browser
from depalma.ctl.follow_output import follow_task
from depalma.ctl.forwarding import Narrator
from depalma.ctl.notebook import write_back
from depalma.ctl.notebook.on_host import TOKEN_VARIABLE
from depalma.ctl.notebook.write_back import WriteBack
from depalma.ctl.render.job_ending import ending
from depalma.ctl.render.output import print_document
from depalma.ctl.render.text_format import clean
from depalma.ctl.render.working_directories import offer_of
from depalma.ctl.session import CliSession
from depalma.ctl.waiting import WaitingNotice
from depalma.errors import DepalmaError, NoLeader, Rejected
from depalma.model.api.views import ExecGranted
from depalma.model.attempts.ports import NOTEBOOK_PORT
from depalma.model.task_states import FAILURE_STATES, FINAL_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import AskedJson, JobViewJson

_LOOK_EVERY_S = 1.0
_MOST_NAMED = 20
#: A browser has started within this time.
_BROWSER_START_S = 60.0

_MIB = 1 << 20


class NotebookConnection:
    """Forwards the ports of one notebook job and copies its saved files into `root`, while the subcommand runs."""

    def __init__(self, session: CliSession, job: int, root: Path) -> None:
        self._session = session
        self._job = job
        self._write_back = WriteBack(root, job)
        self._fetched = ""  #: the digest of the last checkpoint
        self._warned: set[str] = set()
        self._cleanup = ExitStack()

    def attend(self) -> int:
        """Follows the job to its end, fetches its last files, and returns the exit code.

        Errors: Rejected, KeyboardInterrupt.
        """
        view = self._session.run(jobs.job(self._job))
        if view["state"] not in FINAL_STATES:
            with self._cleanup:
                view = self._forward_until_final(view)
        self._fetch(view)
        self._name_left_out()
        self._session.narrate(ending(view))
        if view["archived"]:
            self._session.warn("the job is in the archive, which does not keep its files")
        if view["state"] == "failed":
            for line in ((view["failure"] or {}).get("stderr") or "").splitlines():
                click.echo(f"  {clean(line)}", err=True)
        else:
            self._tell_how_to_reopen(view)
        # A notebook that has been open until its time limit is no error.
        return int(view["state"] in FAILURE_STATES and view["state"] != "timed_out")

    def look_once_more(self) -> None:
        """Fetches the saved files once more after Ctrl-C, which often follows a save at once, or has ended the job."""
        with suppress(DepalmaError, OSError):  # The laptop may be offline, or the terminal closed.
            view = api_call.run(jobs.job(self._job), self._session.connections.call)
            self._fetch(view)
            if view["state"] in FINAL_STATES:
                self._name_left_out()
                self._tell_how_to_reopen(view)

    def _tell_how_to_reopen(self, view: JobViewJson) -> None:
        """Prints the command line that starts a new notebook with the files and resources of this ended one."""
        self._session.narrate(clean(reopening_advice(view["asked"] or {}, self._write_back.root)))

    def _name_left_out(self) -> None:
        """Warns of files that the notebook's cells wrote but that are not in its checkpoint, and so were not copied
        here.

        If the host still has files of the task, it also says how to fetch them.
        """
        session, left_out = self._session, sorted(self._write_back.left_out.items())
        for name, why in left_out[:_MOST_NAMED]:
            session.warn(clean(f"not stored with the notebook: {name} ({why})"))
        if len(left_out) > _MOST_NAMED:
            session.warn(f"not stored with the notebook: {len(left_out) - _MOST_NAMED:,} more files")
        task = session.run(jobs.task(f"{self._job}.0"))
        has_missed_last_commit = task["exit_code"] != 0
        if (left_out or has_missed_last_commit) and (offer := offer_of(session, task)):
            session.narrate(f"on its host the notebook left {offer}")

    def _forward_until_final(self, view: JobViewJson) -> JobViewJson:
        """Forwards the job's ports and fetches each new checkpoint until the job is over. Returns its last view."""
        session = self._session
        answered: queue.SimpleQueue[LocalPort] = queue.SimpleQueue()
        narrator = Narrator(session, lambda port, _: answered.put(port), watches_job=True)
        assert view["asked"] is not None
        ports = [LocalPort(name) for name in view["asked"]["ports"]]
        notice = WaitingNotice(session)
        with closing(Forwarder(session.connections, Target(self._job), ports, narrator)) as forwarder:
            while view["state"] not in FINAL_STATES:
                with suppress(queue.Empty):
                    self._announce(answered.get(timeout=_LOOK_EVERY_S))
                error = forwarder.ended.exception() if forwarder.ended.done() else None
                if error is not None and not (isinstance(error, Rejected) and error.code == ENDED):
                    raise error
                with suppress(NoLeader):  # The open tab needs this URL when the laptop is online again.
                    view = session.run(jobs.job_when_over(self._job, wait_s=0))
                    notice.tell(view)
                    self._fetch(view)
        return view

    def _announce(self, port: LocalPort) -> None:
        """Prints the URL of a port that has answered. For JupyterLab's port, it adds the token and opens a browser."""
        session = self._session
        if port.remote != NOTEBOOK_PORT:
            session.narrate(f"port {port.remote}: {port.url}")
            return
        threading.Thread(target=self._pass_on_notices, name="notices", daemon=True).start()
        url = f"{port.url}lab?token={quote(self._token(), safe='')}"
        if session.structured:
            print_document(session, {"job": self._job, "url": url})
        else:
            click.echo(url)
            if not self._open_browser(url):
                session.narrate("no browser could be started here; open the link above")

    def _pass_on_notices(self) -> None:
        """Follows the job's stderr in a thread, and shows the lines that begin with `depalma:` as warnings.

        These come from the agent, such as its warning before the idle limit, and from on_host.py. The rest is
        JupyterLab's log, which is not shown.
        """
        while True:
            try:
                for chunk in follow_task(self._session, f"{self._job}.0", "stderr", silent=True, tail=1):
                    # The note on output beyond the limit has brackets around it.
                    for notice in re.findall(r"(?m)^\[?depalma: (.*?)\]?$", chunk.data.decode(errors="replace")):
                        self._session.warn(clean(notice))
                return
            except NoLeader:
                continue
            except DepalmaError:  # The main thread reports a refusal.
                return

    def _token(self) -> bytes:
        """Reads JupyterLab's token by an exec session, so that exactly those who may enter the task can learn it."""

        async def grant() -> ExecGranted:
            return self._session.run(exec.ask(self._job, None, ["printenv", TOKEN_VARIABLE]))

        return asyncio.run(exec_session.run_in(self._session.connections, grant, b"", None)).stdout.strip()

    def _open_browser(self, url: str) -> bool:
        """Opens a URL that contains the token, and returns whether a browser was started.

        The browser gets a private file that redirects to the URL, since `ps` would show the token among its arguments.
        The file is in the home directory, because a browser in a snap can read neither /tmp nor hidden directories.
        """
        try:
            with tempfile.NamedTemporaryFile(
                "w", prefix="depalma-notebook-", suffix=".html", dir=Path.home(), delete=False
            ) as file:
                page = Path(file.name)
                self._cleanup.callback(page.unlink, missing_ok=True)
                file.write(f'<!doctype html><meta http-equiv="refresh" content="0;url={html.escape(url)}">')
        except OSError:
            return False
        removal = threading.Timer(_BROWSER_START_S, page.unlink, kwargs={"missing_ok": True})
        self._cleanup.callback(removal.cancel)
        removal.start()
        return open_in_browser(page.as_uri())

    def _fetch(self, view: JobViewJson) -> None:
        """Copies the files of the job's newest checkpoint into the user's directory, unless that is done already.

        A failure is only a warning, printed once, and the next call tries again.
        """
        digest = (view["checkpoint"] or {}).get("digest", "")
        if digest in ("", self._fetched):
            return
        try:
            with tempfile.TemporaryDirectory() as directory:
                warnings = list(
                    self._write_back.apply(self._session.run(fetch_checkpoint(f"{self._job}.0", directory)))
                )
        except (DepalmaError, OSError, ValueError, msgspec.DecodeError) as error:
            cause = error.strerror if isinstance(error, OSError) else error
            warnings = [f"the saved files are only in the cluster: {cause}"]
        else:
            if not self._fetched and self._write_back.handled:
                self._session.narrate(f"saved files are copied to {self._write_back.root}")
            self._fetched = digest
            try:
                write_back.remember_files(self._write_back.root, self._write_back.copied)
            except OSError as error:
                warnings.append(f"the next notebook will lack the files that the project ignores: {error}")
        for warning in warnings:
            if warning not in self._warned:
                self._warned.add(warning)
                self._session.warn(clean(warning))


def reopening_advice(asked: AskedJson, root: Path) -> str:
    """Returns advice with the command line for a new notebook like the ended one, whose files are in `root`."""
    project, image = asked.get("project") or {}, asked.get("image") or {}
    options = {
        "--project": "source" in project and root != Path.cwd() and os.path.relpath(root),
        "--cpus": asked.get("cpus", 1) != 1 and f"{asked['cpus']:g}",
        "--memory": _size(asked.get("memory_bytes") or 0),
        "--gpus": asked.get("gpus"),
        "--gpu-memory": _size(asked.get("gpu_memory_bytes") or 0),
        "--gpu-model": asked.get("gpu_model"),
        "--group": asked.get("group"),
        "--image": image.get("reference"),
        "--python": not image and project.get("interpreter"),
    }
    words = ["depalmactl", "notebook"]
    for flag, value in options.items():
        if value:
            words += [flag, str(value)]
    for data in asked.get("data") or ():
        words += ["--data", f"{data['name']}={data['path']}" if data.get("path") else data["name"]]
    return f"to open its files again, start a new notebook, and repeat any --with: {shlex.join(words)}"


def _size(size_bytes: int) -> str:
    """Returns a size as the value of an option, such as `512M` or `8G`, or "" for less than 1 MiB."""
    mebibytes = size_bytes // _MIB
    if not mebibytes:
        return ""
    return f"{mebibytes}M" if mebibytes % 1024 else f"{mebibytes // 1024}G"
