"""`top`: the live view. A thread asks the cluster, while the main thread draws and listens to keys."""

from __future__ import annotations

import os
import re
import select
import sys
import threading
import time
from contextlib import suppress
from importlib.util import find_spec
from types import TracebackType
from typing import Any

import click

from depalma.client.output.task_output import BOTH, AttemptOutput
from depalma.client.process.ctrl_c import plain_ctrl_c
from depalma.client.routes import gpus as gpu_routes
from depalma.client.routes import job_control
from depalma.client.routes import jobs as job_routes
from depalma.client.routes import masters as master_routes
from depalma.client.routes import scheduling_policy as policy_routes
from depalma.ctl.command import command
from depalma.ctl.interruptions import signals_raise
from depalma.ctl.render.output import show_value
from depalma.ctl.render.top_screen import Screen, TaskOutput, press, with_selection
from depalma.ctl.render.top_view import FRAME_LINES, ClusterPicture, render
from depalma.ctl.session import CliSession
from depalma.errors import DepalmaError, Rejected
from depalma.model.task_states import ACTIVE_STATES, WAITING_STATES

#: The screen and a task's output are updated three times a second, and the cluster as often as in the web UI.
PERIOD_S, _CLUSTER_PERIOD_S = 1 / 3, 1.0
_PATIENCE_S = 1.0
#: An answer older than this means that nobody leads, or nobody is reached.
_OVERDUE_S = _CLUSTER_PERIOD_S + 0.5
_JOBS = 60
_OUTPUT_LINES = 200
#: So many tasks before and after the shown one are fetched, for the arrow keys.
_NEIGHBOURS = 10

#: One key: an escape sequence, or any character.
_KEY = re.compile(r"\x1b[\[O][0-9;]*[@-~]|.", re.DOTALL)
_NAMES = {
    "\x1b[A": "up", "\x1b[B": "down", "\x1b[C": "right", "\x1b[D": "left",
    "\x1b[5~": "page-up", "\x1b[6~": "page-down",
    "\x1b[H": "home", "\x1b[1~": "home", "\x1b[F": "end", "\x1b[4~": "end",
    "\r": "enter", "\n": "enter", "\x03": "ctrl-c", "\x1b": "escape",
}  # fmt: skip


@command(
    "top",
    examples=(
        "depalmactl top",
        "depalmactl top | cat  # print it once, as plain text",
        "depalmactl top -o json | jq .rates",
    ),
)
@click.pass_obj
def top(session: CliSession) -> None:
    """Watch jobs, users and hosts live.

    The arrow keys select a job, Enter shows its output, c cancels it, and q quits. A large terminal also shows the
    masters and the latest events. If the cluster loses its leader, the view says so and recovers by itself.
    """
    if session.structured or session.output == "name":
        overview = session.run(master_routes.overview())
        show_value(session, overview, [], key="leader")
    elif sys.stdout.isatty():
        show(session)
    else:
        _print_once(session)


def _fetch_picture(session: CliSession, consistency: str | None = None) -> ClusterPicture:
    """Fetches all that one screen of `top` shows: the overview, the jobs, the users' shares and the GPUs.

    With `consistency="stale"`, a master that is not the leader may answer.
    """
    overview = session.run(master_routes.overview(consistency=consistency))
    filters = {"limit": _JOBS, "consistency": consistency}
    newest = session.run(job_routes.job_page(filters))
    jobs = {job["id"]: job for job in newest["jobs"]}
    # A job that runs or waits for days must not be pushed out by newer, short ones.
    for wanted in (ACTIVE_STATES, WAITING_STATES) if newest["more"] else ():
        listed = sum(job["state"] in wanted for job in jobs.values())
        if listed < min(_JOBS, sum(overview["jobs"].get(state, 0) for state in wanted)):
            page = session.run(job_routes.job_page({"state": ",".join(wanted), **filters}))
            jobs |= {job["id"]: job for job in page["jobs"]}
    users = session.run(policy_routes.policy(consistency=consistency))["users"]
    has_gpus = any(host["gpus"] for host in overview["hosts"])
    gpus = session.run(gpu_routes.first_page(consistency=consistency)) if has_gpus else None
    return ClusterPicture(overview, list(jobs.values()), time.time(), users=users, gpus=gpus)


def _interesting_task(session: CliSession, job: int) -> int:
    """Returns the index of a task that runs, else of one that has failed, else of the first."""
    for state in ("running", "failed", None):
        for task in session.run(job_routes.task_page(job, {"state": state, "limit": 1}))["tasks"]:
            return task["index"]
    return 0


def _fetch_output(session: CliSession, job: int, index: int) -> TaskOutput:
    """Returns the last lines of a task, or why it has none, and its neighbours for the arrow keys."""
    task = session.run(job_routes.task(f"{job}.{index}"))
    around = {"after": max(-1, index - _NEIGHBOURS), "limit": 2 * _NEIGHBOURS}
    near = session.run(job_routes.task_page(job, around))["tasks"]
    lines: list[str] = []
    if task["attempt"]:
        try:
            output = AttemptOutput(task["id"], BOTH, task["attempt"])
            found = session.run(output.tail(_OUTPUT_LINES))
            lines += [output.gap] if output.gap else []
            lines += [line.text for line in found]
        except Rejected as error:  # its host is gone, or it belongs to another user
            lines.append(str(error))
    else:
        lines.append(session.run(job_routes.job(job))["verdict"] or "This task has not started.")
    title = f"task {task['id']}, {task['state']}" + (f" on {task['host']}" if task["host"] else "")
    return TaskOutput(job, [other["index"] for other in near], index, title, lines or ["There is no output."])


class _Poller(threading.Thread):
    """Calls `poll` again and again, with connections of its own, until it is stopped."""

    def __init__(self, session: CliSession, timeout_s: float, period_s: float = PERIOD_S) -> None:
        super().__init__(name="top-poller", daemon=True)
        self._period_s = period_s
        self._session = CliSession(timeout_s=timeout_s, quiet=True)
        self._session.connect_to(session.connection)
        self.stopping = threading.Event()

    def run(self) -> None:
        while not self.stopping.is_set():
            started = time.monotonic()
            self.poll()
            self.stopping.wait(max(0.05, self._period_s - (time.monotonic() - started)))
        self._session.close()

    def poll(self) -> None:
        """Fetches once what this poller keeps up to date."""
        raise NotImplementedError


class _ClusterPoller(_Poller):
    """Polls the cluster's state for `top`. A failed request is shown in the picture, and does not end the thread."""

    def __init__(self, session: CliSession) -> None:
        super().__init__(session, _PATIENCE_S, _CLUSTER_PERIOD_S)
        self._last_good = time.time()
        self._took_s = _PATIENCE_S
        self._latest = ClusterPicture(None, (), time.time())

    def poll(self) -> None:
        """Fetches one picture from the leader or, if that fails, a possibly stale one from any master."""
        started = time.time()
        try:
            self._latest = _fetch_picture(self._session)
            self._last_good = time.time()
            self._took_s = self._last_good - started
        except DepalmaError as error:
            with suppress(DepalmaError):
                self._latest = _fetch_picture(self._session, consistency="stale")
            self._latest = self._latest._replace(trouble=str(error))

    def picture(self) -> ClusterPicture:
        """Returns the latest picture, with how long no leader has answered."""
        now, latest = time.time(), self._latest
        age_s = now - self._last_good
        missing = latest.trouble or age_s > _OVERDUE_S + self._took_s  # a slow link is no lost leader
        return latest._replace(now=now, without_leader_s=age_s if missing else None)


class _OutputPoller(_Poller):
    """Keeps the output that the `screen` shows. It has its own thread, because a host may be slow to answer."""

    screen = Screen()
    _latest: TaskOutput | None = None

    def poll(self) -> None:
        """Fetches the last output of the selected job, or forgets it while the screen shows no output.

        The task is the one that the user chose, else the one that is already shown, else a running or a failed one.
        """
        screen, job = self.screen, self.screen.selected
        if not screen.shows_output or job is None:
            self._latest = None
            return
        shown = self.output()
        try:
            if screen.task is not None:
                index = screen.task
            else:
                index = shown.task if shown and shown.indices else _interesting_task(self._session, job)
            self._latest = _fetch_output(self._session, job, index)
        except DepalmaError as error:
            self._latest = TaskOutput(job, lines=[str(error)])

    def output(self) -> TaskOutput | None:
        """Returns the selected job's output, or None while the last poll was still for another job."""
        latest = self._latest
        return latest if latest and latest.job == self.screen.selected else None


def show(session: CliSession) -> None:
    """Runs the live view of `top` on the whole terminal: redraws it and handles keys, until `q` or Ctrl-C."""
    from rich.console import Console
    from rich.live import Live

    console = Console(no_color=not session.color, highlight=False)
    cluster, outputs = _ClusterPoller(session), _OutputPoller(session, session.timeout_s)
    cluster.start()
    outputs.start()
    picture, screen = cluster.picture(), Screen()
    live = Live(console=console, screen=True, auto_refresh=False)
    try:
        with suppress(KeyboardInterrupt), signals_raise(), plain_ctrl_c(), _KeyPresses() as keys, live:
            while True:
                outputs.screen = screen
                if not (screen.paused or screen.scrolled):
                    picture = cluster.picture()._replace(output=outputs.output())
                screen = with_selection(screen, picture.jobs)
                live.update(render(picture._replace(screen=screen), *console.size), refresh=True)
                key = keys.wait(PERIOD_S)
                if not key:
                    continue
                reaction = press(screen, key, picture.jobs, picture.output, console.height - FRAME_LINES)
                screen = reaction.screen
                if reaction.quit:
                    return
                if reaction.cancel is not None:
                    screen = screen._replace(message=_cancel(session, reaction.cancel))
    finally:
        cluster.stopping.set()
        outputs.stopping.set()


def _cancel(session: CliSession, job: int) -> str:
    """Cancels a job, and returns what to tell the user."""
    try:
        cancelled = session.run(job_control.cancel([job]))
    except DepalmaError as error:
        return f"error: {error}"
    return f"Cancelled job {job}." if cancelled else f"Job {job} has already ended."


def _print_once(session: CliSession) -> None:
    """Prints one screen of `top` as plain text for a pipe or a file, without its last line, which lists the keys."""
    from rich.console import Console

    console = Console(no_color=True, highlight=False, width=100)
    with console.capture() as captured:
        console.print(render(_fetch_picture(session), 100, 200))
    without_keys = captured.get().splitlines()[:-1]
    click.echo("\n".join(line.rstrip() for line in without_keys).rstrip())


def key_names(typed: str) -> list[str]:
    """Splits terminal input into the names of keys. Over ssh, several keys often arrive in one read."""
    return [_NAMES.get(key.replace("\x1bO", "\x1b["), key) for key in _KEY.findall(typed)]


class _KeyPresses:
    """A context in which the terminal delivers each key at once and without echo. Its mode is restored afterwards.

    If stdin is not a terminal, and on Windows, no key is ever read, and `wait` only sleeps.
    """

    def __init__(self) -> None:
        self._terminal = sys.stdin.fileno() if sys.stdin.isatty() and find_spec("termios") else -1
        self._before: list[Any] = []
        self._keys: list[str] = []

    def __enter__(self) -> _KeyPresses:
        if self._terminal >= 0:
            import termios
            import tty

            self._before = termios.tcgetattr(self._terminal)
            tty.setcbreak(self._terminal)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._terminal >= 0:
            import termios

            termios.tcsetattr(self._terminal, termios.TCSADRAIN, self._before)

    def wait(self, timeout_s: float) -> str:
        """Returns the name of the next key, or "" if none is pressed within `timeout_s`."""
        if self._terminal < 0:
            time.sleep(timeout_s)
            return ""
        if not self._keys and select.select([self._terminal], [], [], timeout_s)[0]:
            typed = os.read(self._terminal, 4096).decode("utf-8", "replace")
            self._keys = key_names(typed) or ["ctrl-c"]  # An empty read means that the terminal is closed.
        return self._keys.pop(0) if self._keys else ""
