"""For tests that walk through the commands of `depalmactl` without running them."""

import click

from depalma.ctl.main import cli


def root_context() -> click.Context:
    """Returns the context that a run begins with.

    Click keeps the help option that a command got in its first context: after a bare one, `-h` is gone for later tests.
    """
    return click.Context(cli, info_name="depalmactl", **cli.context_settings)
