"""What the user of `top` is looking at, and how keys change that. It does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from depalma.model.task_states import ACTIVE_STATES, FINAL_STATES, WAITING_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson


_FAR = 10**9
_MOVES = {"up": -1, "k": -1, "down": 1, "j": 1, "page-up": -10, "page-down": 10, "home": -_FAR, "end": _FAR}


class Screen(NamedTuple):
    """The state of the user interface."""

    selected: int | None = None  #: the id of a job, so that the selection stays on it when the rows move
    shows_output: bool = False
    task: int | None = None  #: whose output is shown; None: the most interesting one
    scrolled: int = 0  #: lines back from the end of the output
    asks_to_cancel: int | None = None
    paused: bool = False
    help: bool = False
    message: str = ""


class TaskOutput(NamedTuple):
    """The end of one task's output."""

    job: int
    indices: Sequence[int] = ()  #: the tasks between which the arrow keys move
    task: int = 0
    title: str = ""
    lines: Sequence[str] = ()


class Reaction(NamedTuple):
    """What a key leads to."""

    screen: Screen
    cancel: int | None = None
    quit: bool = False


def in_order(jobs: Sequence[JobViewJson]) -> list[JobViewJson]:
    """Returns running jobs first, then waiting ones, then those that have ended; each newest first."""
    places = {state: place for place, state in enumerate(ACTIVE_STATES + WAITING_STATES)}
    return sorted(jobs, key=lambda job: (places.get(job["state"], len(places)), -job["id"]))


def with_selection(screen: Screen, jobs: Sequence[JobViewJson]) -> Screen:
    """Selects the first job if the selected one is no longer listed."""
    if screen.shows_output or any(job["id"] == screen.selected for job in jobs):
        return screen
    return screen._replace(selected=in_order(jobs)[0]["id"] if jobs else None)


def press(screen: Screen, key: str, jobs: Sequence[JobViewJson], output: TaskOutput | None, height: int) -> Reaction:
    """Returns the reaction of `top` to a key: the next screen, and whether to cancel a job or to quit.

    `jobs` and `output` are what is shown, and `height` is the number of lines for output. Cancelling takes two keys:
    `c` sets `asks_to_cancel`, and the next key answers that question.
    """
    screen = screen._replace(message="")
    if key == "ctrl-c":
        return Reaction(screen, quit=True)
    if screen.asks_to_cancel is not None:
        return Reaction(screen._replace(asks_to_cancel=None), screen.asks_to_cancel if key in ("y", "Y") else None)
    if key in ("q", "Q") and not screen.shows_output:
        return Reaction(screen, quit=True)
    if screen.help or key in ("?", "h"):
        return Reaction(screen._replace(help=not screen.help))
    if key in (" ", "p"):
        return Reaction(screen._replace(paused=not screen.paused))
    if screen.selected is None:
        return Reaction(screen)
    if key == "c":
        if any(job["id"] == screen.selected and job["state"] in FINAL_STATES for job in jobs):
            return Reaction(screen._replace(message=f"Job {screen.selected} has already ended."))
        return Reaction(screen._replace(asks_to_cancel=screen.selected))
    if screen.shows_output:
        return Reaction(_in_output(screen, key, output, height))
    if key in ("enter", "l"):
        return Reaction(Screen(screen.selected, shows_output=True))
    ids = [job["id"] for job in in_order(jobs)]
    return Reaction(screen._replace(selected=_moved(ids, screen.selected, _MOVES.get(key, 0))))


def _in_output(screen: Screen, key: str, output: TaskOutput | None, height: int) -> Screen:
    """Returns the screen after a key in the view of a task's output: back to the jobs, another task, or scrolled."""
    if key in ("escape", "enter", "q", "Q"):
        return Screen(screen.selected)
    if output is None:
        return screen
    if key in ("left", "right"):
        current = output.task if screen.task is None else screen.task
        task = _moved(output.indices, current, 1 if key == "right" else -1)
        return Screen(screen.selected, shows_output=True, task=task)
    scrolled = min(screen.scrolled - _MOVES.get(key, 0), len(output.lines) - height)
    return screen._replace(scrolled=max(0, scrolled))


def _moved(items: Sequence[int], current: int, steps: int) -> int:
    """Returns the item that is `steps` away from the current one, stopping at either end of the list."""
    if current not in items:
        return current
    return items[max(0, min(len(items) - 1, items.index(current) + steps))]
