"""`completion`: Tab completion in the shell, for subcommands, options and job ids."""

from __future__ import annotations

import click

from depalma.ctl.command import command
from depalma.ctl.session import CliSession

SHELLS = ("bash", "zsh", "fish")


@command(
    "completion",
    examples=(
        'eval "$(depalmactl completion bash)"          # in ~/.bashrc',
        'eval "$(depalmactl completion zsh)"           # in ~/.zshrc',
        "depalmactl completion fish > ~/.config/fish/completions/depalmactl.fish",
    ),
)
@click.argument("shell", type=click.Choice(SHELLS), metavar="SHELL")
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print the completion script for bash, zsh or fish."""
    from click.shell_completion import get_completion_class

    from depalma.ctl.render.output import show_value

    session = ctx.find_object(CliSession)
    made = get_completion_class(shell)
    assert session is not None
    assert made is not None
    script = made(ctx.find_root().command, {}, "depalmactl", "_DEPALMACTL_COMPLETE")
    # Click's `source()` would run bash to check its version, so the template is filled in directly.
    source = script.source_template % script.source_vars()
    if session.structured:
        show_value(session, {"shell": shell, "script": source}, [], key="shell")
    else:
        click.echo(source)
