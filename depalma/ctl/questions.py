"""Asks before a write, with the master's own words for what it will do (api/previews.py)."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import previews
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.errors import Rejected

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall

YES = click.option("-y", "--yes", is_flag=True, help="Do not ask at a terminal.")


def confirmed[T](
    session: CliSession,
    call: Callable[[], ApiCall[T]],
    question: str,
    *,
    yes: bool,
    unless: Callable[[Any], bool] = lambda _: False,
) -> T:
    """Makes a write, and returns its result. At a terminal and without `yes`, it first shows its preview and asks.

    If that has changed before the answer, it asks again. It does not ask if nothing would happen, or if `unless` is
    true for the preview. Errors: click.Abort, and those of the call.
    """
    while not yes and sys.stdin.isatty():
        preview = session.run(previews.dry_run(call()))
        if (preview["will"] or preview["loses"]) and not unless(preview):
            for line in lines_of(preview):
                click.echo(line, err=True)
            click.confirm(question, abort=True, err=True)
        try:
            done: T = session.run(previews.as_shown(call(), preview["digest"]))
        except Rejected as error:
            if error.code != "preview_changed":
                raise
            if not unless(preview):
                session.warn(str(error))
        else:
            return done
    return session.run(call())


def confirmed_if_lossy[T](session: CliSession, call: Callable[[], ApiCall[T]], question: str, *, yes: bool) -> T:
    """Like `confirmed`, but it asks only if something would be lost, or the jobs of others are affected."""
    return confirmed(session, call, question, yes=yes, unless=_is_harmless)


def _is_harmless(preview: Any) -> bool:
    return not (preview["loses"] or preview["affects_others"])


def lines_of(preview: Any) -> list[str]:
    """Returns a preview as lines for a terminal."""
    runs = [f"It runs: {preview['line']}"] if preview["line"] else []
    return [clean(line) for line in (*preview["will"], *runs, *preview["loses"], *preview["will_not"])]
