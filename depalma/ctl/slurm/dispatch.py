"""Runs `depalmactl sbatch` and its like, which parse their arguments themselves, as Slurm does."""

from __future__ import annotations

import inspect
import os
import textwrap
from importlib import import_module
from types import ModuleType

import click

from depalma import __version__
from depalma.ctl.slurm import refused_variables
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import SLURM_RELEASE, UnknownOption
from depalma.errors import DepalmaError

_SUBMITTING = ("sbatch", "srun")


class SlurmCommand(click.Command):
    """Runs `main` of the module of its name. It reads options and fails as Slurm's commands do."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Passes the arguments on unparsed, because `invoke` reads them by Slurm's rules and not by click's."""
        ctx.params["arguments"] = args
        return []

    def invoke(self, ctx: click.Context) -> int:
        """Parses Slurm's options, runs `main` of the module named like this command, and returns the exit code.

        An error is printed as Slurm prints it, `sbatch: error: …`, and gives the code 1.
        """
        module = import_module(f"depalma.ctl.slurm.{self.name}")
        try:
            options, words = module.OPTIONS.parse(ctx.params["arguments"], anywhere=self.name not in _SUBMITTING)
            if options.keys() & {"help", "usage"}:
                click.echo(self._help(module, is_short=ctx.params["arguments"] == ["-h"]))
            elif "version" in options:
                click.echo(f"slurm {SLURM_RELEASE} (depalma {__version__})")
            else:
                lab = Lab(ctx.obj)
                refused_variables.check(str(self.name), os.environ)
                if self.name not in _SUBMITTING:  # These have to weigh variables against a script's directives.
                    of_variables = module.OPTIONS.in_environment(os.environ).items()
                    # The command line keeps its order, which decides between --me and --user.
                    options = {name: value for name, value in of_variables if name not in options} | options
                    lab.check_cluster(options.get("clusters") or os.environ.get("SLURM_CLUSTERS", ""))
                return int(module.main(lab, options, words))
        except BrokenPipeError:
            raise
        except (ValueError, OSError, DepalmaError, click.UsageError) as error:
            hint = f"; see: {self.name} --help" if isinstance(error, UnknownOption) else ""
            click.echo(f"{self.name}: error: {error}{hint}", err=True)
            return 1
        return 0

    def _help(self, module: ModuleType, *, is_short: bool) -> str:
        """Returns the help, made of the docstring of the module's `main` and its options. `is_short` is for `-h`."""
        options = f"{module.OPTIONS.with_letters()}. --help lists all." if is_short else module.OPTIONS
        description = inspect.cleandoc(module.main.__doc__).split("\n\n")
        paragraphs = [f"Usage: {self.name} [OPTIONS] ...", *description, f"Options, as in Slurm: {options}"]
        return "\n\n".join(textwrap.fill(text, 80, break_on_hyphens=False) for text in paragraphs)
