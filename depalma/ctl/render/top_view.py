"""The live view of a cluster at one moment.

`render` is pure: the same picture and size give the same view. Every line is cut or filled to the width it has, and
every section to its share of the height, so nothing overflows; what does not fit is not built.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import click
from rich.cells import cell_len, chop_cells, set_cell_size
from rich.console import Group, RenderableType
from rich.text import Text

from depalma.ctl.commands.watching.events import event_text
from depalma.ctl.render.eta import estimate, filled_part, tasks_failed, tasks_text
from depalma.ctl.render.gpus import holders_text, states_text
from depalma.ctl.render.job_details import reported_numbers
from depalma.ctl.render.job_table import remark, running_time
from depalma.ctl.render.output import STATE_STYLES
from depalma.ctl.render.text_format import clean, count, duration
from depalma.ctl.render.text_format import slots as slots_text
from depalma.ctl.render.top_screen import Screen, TaskOutput, in_order
from depalma.model.task_states import FAILURE_STATES, FINAL_STATES, counts_of

if TYPE_CHECKING:
    from depalma.client.routes.json_types import (
        EventViewJson,
        GpuPageJson,
        GpuViewJson,
        HostViewJson,
        JobViewJson,
        MasterViewJson,
        OverviewJson,
        ShareViewJson,
    )


#: From this width on, machines stand beside jobs.
TWO_COLUMNS = 150
_GAP = 3
#: From this height on there is room for masters and events.
_TALL = 36
#: The header, the heading and the footer around a task's output.
FRAME_LINES = 3
_HELP = (
    "↑ ↓ or k j   Select a job, or scroll its output. Home and End work too.",
    "Enter        Show the output of the job, or why it waits. Esc goes back.",
    "← →          Show the output of the previous or the next task.",
    "c            Cancel the job. You are asked first.",
    "Space        Freeze the screen, or let it update again.",
    "?            Show or hide this help.",
    "q            Quit.",
)


class ClusterPicture(NamedTuple):
    """What is known at `now` (seconds since the epoch). `overview` is None before the first answer."""

    overview: OverviewJson | None
    jobs: Sequence[JobViewJson]
    now: float
    without_leader_s: float | None = None  #: for how long no leader has answered; None while one answers
    trouble: str = ""  #: the error of the last poll
    users: Sequence[ShareViewJson] = ()
    output: TaskOutput | None = None
    screen: Screen = Screen()
    gpus: GpuPageJson | None = None  #: the first page of the cluster's GPUs


class Section[R](NamedTuple):
    """A heading and its rows; rows that do not fit are left out, and the heading says how many there are."""

    title: str
    rows: Sequence[R]
    line: Callable[[R, int], Text]  #: draws a row for a given width
    note: str = ""
    focus: int = 0  #: the section scrolls so that this row is visible
    weight: int = 1  #: its share of the height


def render(picture: ClusterPicture, width: int, height: int) -> RenderableType:
    """Returns at most `height` lines of at most `width` cells."""
    width, height = max(width, 1), max(height, 1)
    lines = [_header(picture, width)]
    if picture.screen.help:
        lines += [_plain(f"  {line}", width) for line in _HELP]
    elif picture.screen.shows_output:
        lines += _output(picture, width, height - FRAME_LINES)
    elif picture.overview is None:
        words = picture.trouble or "asking the masters …"
        lines += [_plain("", width), *_wrapped(words, width, max(1, height - 3))]
    else:
        lines += _body(picture, picture.overview, width, height - 2)
    lines = lines[: max(1, height - 1)]
    if height > 2:
        lines += [_plain("", width)] * (height - 1 - len(lines))
        lines.append(_footer(picture, width))
    return Group(*lines[:height])


# ---------------------------------------------------------------- lines


def fit(text: object, width: int, *, right: bool = False) -> str:
    """Returns the text in exactly `width` cells: filled with spaces, or cut with `…`."""
    shown = clean(str(text))
    if cell_len(shown) > width:
        return set_cell_size(shown, width - 1) + "…" if width > 1 else set_cell_size(shown, max(width, 0))
    fill = " " * (width - cell_len(shown))
    return fill + shown if right else shown + fill


def bar(done: float, total: float, width: int, style: str, *, bad: float = 0) -> Text:
    """Returns a bar of `width` cells; the part `bad` of `done` is red."""
    drawn = filled_part(done / total if total > 0 else 0.0, width)
    bad_cells = min(len(drawn), max(1, int(bad / total * width + 0.5))) if bad and total else 0
    text = Text(no_wrap=True)
    text.append(drawn[: len(drawn) - bad_cells], style)
    text.append(drawn[len(drawn) - bad_cells :], "red")
    text.append("·" * (width - len(drawn)), "bright_black")
    return text


def _plain(text: str, width: int, style: str = "") -> Text:
    return Text(fit(text, width), style=style, no_wrap=True, overflow="crop", end="\n")


def _cut(text: Text, width: int) -> Text:
    """Truncates or pads a styled line in place to exactly `width` cells, and returns it."""
    text.no_wrap = True
    text.overflow = "crop"
    text.rstrip()
    text.truncate(width, overflow="ellipsis", pad=True)
    return text


def _wrapped(text: str, width: int, limit: int) -> list[Text]:
    """Returns a message as at most `limit` yellow lines, broken at the width regardless of words."""
    words = clean(text)
    space = max(1, width - 2)
    pieces = [words[start : start + space] for start in range(0, len(words), space)]
    return [_plain(f" {piece}", width, "yellow") for piece in pieces[:limit]]


def _header(picture: ClusterPicture, width: int) -> Text:
    """Returns the top line: cluster, leader and clock. It turns red, and says for how long, while no leader answers."""
    overview = picture.overview
    clock = time.strftime(" %H:%M:%S ", time.localtime(picture.now))
    left = " depalma"
    if overview is not None:
        leader = overview["leader"] or "?"
        left += f" {overview['cluster']}  leader {leader}  term {overview['term']}  index {overview['index']:,}"
    style = "bold reverse"
    if picture.without_leader_s is not None:
        left = f" no leader since {picture.without_leader_s:.1f} s"
        if overview is not None:
            left += f" (last: {overview['leader'] or '?'}, term {overview['term']}, index {overview['index']:,})"
        style = "bold white on red"
    if width <= len(clock) + 8:
        return _plain(left, width, style)
    return Text(fit(left, width - len(clock)) + clock, style=style, no_wrap=True, overflow="crop")


def _footer(picture: ClusterPicture, width: int) -> Text:
    """Returns the bottom line: the question before a cancellation, a message, the note on a pause, or else the keys."""
    screen = picture.screen
    if screen.asks_to_cancel is not None:
        job = next((job for job in picture.jobs if job["id"] == screen.asks_to_cancel), None)
        which = f" ({fit(job['name'], 24).rstrip()}, of {job['user']})" if job else ""
        return _plain(f" Cancel job {screen.asks_to_cancel}{which}? [y/N]", width, "bold reverse")
    if screen.message or picture.trouble:
        return _plain(f" {screen.message or picture.trouble}", width, "yellow")
    if screen.paused or screen.scrolled:
        return _plain(f" PAUSED: press {'Space' if screen.paused else 'End'} to continue", width, "yellow")
    if screen.shows_output:
        return _plain(" ↑↓ scroll   ←→ other task   c cancel   Esc back", width, "bright_black")
    return _plain(" ↑↓ select   Enter output   c cancel   Space pause   ? help   q quit", width, "bright_black")


def _output(picture: ClusterPicture, width: int, height: int) -> list[Text]:
    """Returns a heading and the end of a task's output, with long lines wrapped."""
    output = picture.output
    if output is None:
        return [_plain(" loading …", width, "bright_black")]
    numbers = next((reported_numbers(job) for job in picture.jobs if job["id"] == output.job), "")
    heading = Text.assemble(("OUTPUT", "bold cyan"), clean(f"  {output.title}  {numbers}"))
    end = len(output.lines) - picture.screen.scrolled
    rows: list[str] = []
    for line in output.lines[max(0, end - height) : end]:
        last_state = line.rstrip("\r").rpartition("\r")[2]  # progress bars redraw their line
        text = clean(click.unstyle(last_state).expandtabs())
        rows += chop_cells(text[: width * height], max(2, width)) or [""]
    is_at_top = picture.screen.scrolled and end <= height
    return [_cut(heading, width), *(_plain(row, width) for row in (rows[:height] if is_at_top else rows[-height:]))]


# ---------------------------------------------------------------- sections


def _body(picture: ClusterPicture, overview: OverviewJson, width: int, height: int) -> list[Text]:
    """Lays out the sections in one or two columns. A small terminal shows no events, and only unreachable masters."""
    queue = [_queue(overview, width)]
    space = height - len(queue)
    work: list[Section[Any]] = [_jobs(picture), _users(picture, overview)]
    machines: list[Section[Any]] = [_hosts(overview)]
    masters = _masters(overview)
    if picture.gpus:
        held_first = sorted(picture.gpus["gpus"], key=lambda gpu: not gpu["holders"])
        machines.append(Section("GPUS", held_first, _gpu_line, states_text(picture.gpus["states"])))
    if width >= TWO_COLUMNS or height >= _TALL:
        machines += [masters, _events(overview)]
    elif masters.note:
        machines.append(masters._replace(rows=[row for row in masters.rows if row["role"] == "unreachable"]))
    if width < TWO_COLUMNS:
        return queue + _stack([*work, *machines], width, space)
    left_width = max(80, (width - _GAP) // 2)
    left = _stack(work, left_width, space)
    right = _stack(machines, width - _GAP - left_width, space)
    empty_left, empty_right = Text(" " * left_width), Text(" " * (width - _GAP - left_width))
    lines = []
    for number in range(max(len(left), len(right))):
        line = Text(no_wrap=True, overflow="crop")
        line.append_text(left[number] if number < len(left) else empty_left)
        line.append(" " * _GAP)
        line.append_text(right[number] if number < len(right) else empty_right)
        lines.append(line)
    return queue + lines


def _stack(sections: Sequence[Section[Any]], width: int, space: int) -> list[Text]:
    """Returns the sections one below the other; each gets rows in turn until the room is used up."""
    weights = [section.weight for section in sections]
    shares = share_rows([len(section.rows) for section in sections], space - len(sections), weights)
    lines = []
    for section, share in zip(sections, shares, strict=True):
        if share <= 0 and section.rows and space < 2 * len(sections):
            continue  # The terminal is too low for all sections, and a heading without rows is of no use.
        hidden = f" {share} of {len(section.rows)}" if share < len(section.rows) else ""
        title = Text(no_wrap=True, overflow="crop")
        title.append(section.title, "bold cyan")
        title.append(f"{hidden}  {clean(section.note)}".rstrip(), "bright_black")
        lines.append(_cut(title, width))
        first = max(0, min(section.focus - share // 2, len(section.rows) - share))
        lines += [_cut(section.line(row, width), width) for row in section.rows[first : first + share]]
    return lines[: max(0, space)]


def share_rows(wanted: Sequence[int], space: int, weights: Sequence[int] = ()) -> list[int]:
    """Returns how many rows each section gets: in turns, each takes its weight (default: 1) while space lasts."""
    shares = [0] * len(wanted)
    while space > 0 and any(share < want for share, want in zip(shares, wanted, strict=True)):
        for number, want in enumerate(wanted):
            taken = min(weights[number] if weights else 1, want - shares[number], space)
            shares[number] += taken
            space -= taken
    return shares


def _queue(overview: OverviewJson, width: int) -> Text:
    """Returns the line QUEUE: the cluster's tasks by state and, if they fit, the rates of ends and submissions."""
    tasks = overview["tasks"]
    rates = overview["rates"]
    text = Text(no_wrap=True, overflow="crop")
    text.append("QUEUE", "bold cyan")
    running = tasks.get("running", 0) + tasks.get("assigned", 0)
    parts = [("queued", tasks.get("queued", 0), "blue"), ("running", running, "cyan")]
    others = ("held", *counts_of("success", "failure", "cut_short", "withdrawn"))
    parts += [(state, tasks.get(state, 0), STATE_STYLES[state]) for state in others]
    for state, number, style in parts:
        if number or state in ("queued", "running"):
            text.append(f"  {number:,} ", style if number else "")
            text.append(state)
    for name, per_s in (("finished", rates["finished_per_s"]), ("submitted", rates["submitted_per_s"])):
        rate = f"  {_rate(per_s)} {name}/s"
        if text.cell_len + len(rate) <= width:
            text.append(rate)
    return _cut(text, width)


def _rate(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:.1f}"


def _masters(overview: OverviewJson) -> Section[MasterViewJson]:
    masters = overview["masters"]
    out = sum(master["role"] == "unreachable" for master in masters)
    return Section("MASTERS", masters, _master_line, f"{out} out of reach" if out else "")


def _master_line(master: MasterViewJson, width: int) -> Text:
    text = Text()
    text.append(f" {fit(master['id'], 8)} ")
    text.append(fit(master["role"], 12), STATE_STYLES.get(master["role"], ""))
    if master["role"] != "unreachable":
        text.append(f"term {fit(master['term'], 5)} index {fit(format(master['applied_index'], ','), 11)}")
        if master["last_contact_s"] is not None and master["role"] != "leader":
            text.append(f" heard {duration(master['last_contact_s'])} ago", "bright_black")
    return text


def _hosts(overview: OverviewJson) -> Section[HostViewJson]:
    hosts = sorted(overview["hosts"], key=lambda host: (host["state"] == "up", host["name"]))
    up = [host for host in hosts if host["state"] == "up"]
    slots, used = overview["slots"], round(overview["used_slots"], 1)
    # A host in trouble stands first, so that it is seen even when not all fit.
    return Section("HOSTS", hosts, _host_line, f"{len(up)} of {len(hosts)} up, {used:g}/{slots} slots busy")


def _host_line(host: HostViewJson, width: int) -> Text:
    """Returns a host's row in `top`: its state, a bar of its used slots, its load, and its index in the code log."""
    text = Text()
    name_width = max(8, min(24, width - 68))
    bar_width = max(6, min(24, (width - name_width - 50) if width >= 60 else 6))
    load = host["load"]
    text.append(f" {fit(host['name'], name_width)} ")
    text.append(fit(host["state"], 9), STATE_STYLES.get(host["state"], ""))
    text.append_text(bar(host["running"], host["slots"], bar_width, "cyan"))
    text.append(f" {fit(slots_text(host['running'], host['slots']), 9)}")
    text.append(f"cpu {load['cpu_percent']:3.0f}%", _heat(load["cpu_percent"]))
    text.append(f" mem {load['memory_percent']:3.0f}%", _heat(load["memory_percent"]))
    gpus = [gpu["busy_percent"] for gpu in load["gpus"]]
    if gpus:
        text.append(f" gpu {sum(gpus) / len(gpus):3.0f}%")
    if host["code_index"]:
        text.append(f"  code {host['code_index']}", "bright_black")
    return text


def _gpu_line(gpu: GpuViewJson, width: int) -> Text:
    model = gpu["model"].removeprefix("NVIDIA ").removeprefix("GeForce ")
    text = Text(f" {fit(gpu['host'], max(8, min(24, width - 68)))} {gpu['number']:>2} {fit(model, 14)} ")
    text.append(fit(gpu["state"], 7), STATE_STYLES.get(gpu["state"], ""))
    text.append(clean(holders_text(gpu)))
    return text


def _heat(percent: float) -> str:
    """Returns the colour for a load."""
    if percent >= 90:
        return "red"
    return "yellow" if percent >= 70 else ""


def _users(picture: ClusterPicture, overview: OverviewJson) -> Section[ShareViewJson]:
    """Returns the section of the users who have running tasks or waiting jobs, those with the most slots first."""
    users = [user for user in picture.users if user["tasks"] or user["waiting"]]
    users.sort(key=lambda user: (-user["slots"], user["user"]))
    slots = sum(host["slots"] for host in overview["hosts"] if host["state"] == "up" or host["running"])
    return Section("USERS", users, partial(_user_line, slots), "" if users else "nobody uses the cluster now")


def _user_line(all_slots: int, user: ShareViewJson, width: int) -> Text:
    text = Text(f" {fit(user['user'] or '-', 12)} ")
    text.append_text(bar(user["slots"], all_slots, 12, "cyan"))
    # Short tasks that are sent ahead to a host count as slots too.
    text.append(f" {min(user['slots'], all_slots):g} of {count(all_slots, 'slot')}, {count(user['tasks'], 'task')}")
    if user["waiting"]:
        text.append(f", {count(user['waiting'], 'job')} waiting", "blue")
    return text


def _jobs(picture: ClusterPicture) -> Section[JobViewJson]:
    jobs = in_order(picture.jobs)
    focus = next((place for place, job in enumerate(jobs) if job["id"] == picture.screen.selected), 0)
    id_width = max((len(str(job["id"])) for job in jobs), default=1)
    line = partial(_job_line, picture, id_width)
    return Section("JOBS", jobs, line, "" if jobs else "none", focus, weight=3)


def _job_line(picture: ClusterPicture, id_width: int, job: JobViewJson, width: int) -> Text:
    """Returns a job's row in `top`: id, state, user, name and time, then its progress or why it waits or failed."""
    is_selected = job["id"] == picture.screen.selected
    text = Text(style="bold" if is_selected else "")
    text.append(f"{'>' if is_selected else ' '}{job['id']:>{id_width}}", "reverse" if is_selected else "")
    text.append(f" {fit(job['state'], 10)}", STATE_STYLES.get(job["state"], ""))
    text.append(f"{fit(job['user'], 8)} {fit(job['name'], max(8, min(32, (width - 54) // 2)))} ")
    text.append(f"{running_time(job, picture.now):>6} ", "bright_black")
    tasks = job["tasks"]
    failed = tasks_failed(job)
    if tasks["total"] > 1 or job.get("calls"):
        text.append(f"{tasks_text(job, ',')} ")
    ahead = None if job["state"] in FINAL_STATES or job["never_starts"] else estimate(job, picture.now)
    if ahead:
        text.append_text(bar(ahead.fraction, 1, max(6, width // 10), "green", bad=failed / tasks["total"]))
        text.append(f" {ahead.text()} ")
        text.append(f"{failed:,} failed " if failed else "", "red")
    elif remark(job):
        text.append(f"{remark(job)} ", "red" if failed or job["never_starts"] else "")
    text.append(clean(reported_numbers(job)), "bright_black")
    return text


def _events(overview: OverviewJson) -> Section[EventViewJson]:
    return Section("EVENTS", list(reversed(overview["events"])), _event_line)


def _event_line(event: EventViewJson, width: int) -> Text:
    text = Text(f" {time.strftime('%H:%M:%S', time.localtime(event['at']))} ", "bright_black")
    text.append(event_text(event), _event_style(event))
    return text


def _event_style(event: EventViewJson) -> str:
    """Returns an event's colour by words in its kind and state: red for a failure, yellow for what needs attention."""
    words = f"{event['kind']} {event['detail'].get('state', '')}"
    if any(word in words for word in FAILURE_STATES):
        return "red"
    return "yellow" if any(word in words for word in ("suspect", "cancel", "lagging", "returned")) else "default"
