"""Tells the two `--tag` apart: that of every job takes a value, that of GNU parallel takes none."""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence

import click

from depalma.ctl.map.inputs import separator
from depalma.model.submission.map_template import REPLACEMENT


def with_tag_told(ctx: click.Context, arguments: Sequence[str]) -> list[str]:
    """Returns the arguments with `--tag-lines` in place of each `--tag` that is GNU parallel's, without a value.

    Errors: click.UsageError if a `--tag` may as well be the job's tag.
    """
    told = list(arguments)
    words = told[: separator(told)]
    options = [option for option in ctx.command.params if isinstance(option, click.Option)]
    takes_value = {name: not option.is_flag for option in options for name in option.opts}
    at = 0
    while width := _option_width(told[at : len(words)], takes_value):
        if told[at] == "--tag" and _is_flag(ctx, words[at + 1 :], takes_value):
            told[at], width = "--tag-lines", 1
        at += width
    return told


def _option_width(words: Sequence[str], takes_value: Mapping[str, bool]) -> int:
    """Returns how many words the option at the start of `words` takes with its value: 1 or 2, or 0 for no option.

    `takes_value` lists the flags of `map`. In joined letters such as `-kj`, only a last letter takes the next word.
    """
    word = words[0] if words else ""
    if word.startswith("--"):
        return 1 + takes_value[word] if word in takes_value else int(word.partition("=")[0] in takes_value)
    if word[:2] not in takes_value:
        return 0
    first_with_value = next((at for at in range(1, len(word)) if takes_value.get("-" + word[at])), 0)
    return 1 + (first_with_value == len(word) - 1)


def _is_flag(ctx: click.Context, following: Sequence[str], takes_value: Mapping[str, bool]) -> bool:
    """Returns whether a `--tag` takes no value, because the words that follow it are an option or the command.

    Errors: click.UsageError if the next word may be either a tag or the program.
    """
    if not following or following[0].startswith("-") or REPLACEMENT.search(following[0]):
        return True
    value, command = following[0], following[1:]
    while width := _option_width(command, takes_value):
        if command[0] == "--tag":
            return False
        command = command[width:]
    if not command:
        return True
    if command[0] == "--" or not (shutil.which(value) or value.startswith(("/", "./"))):
        return False
    program, blank, _ = command[0].partition(" ")
    if program.startswith("-") or (REPLACEMENT.search(program) and "=" not in program):
        return True
    if shutil.which(program) or (blank and len(command) == 1):
        return False
    raise click.UsageError(
        f"'--tag {value}' is ambiguous: write --tag={value} to tag the job, or --tag -- {value} to run {value}", ctx
    )
