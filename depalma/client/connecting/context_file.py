"""The user's configuration file, `$XDG_CONFIG_HOME/depalma/config.yaml` (mode 0600).

It holds named contexts, each the masters and a token *file*: `{current: lab, contexts: {lab: {masters:
[http://10.0.0.1:7070], token_file: /home/me/lab.token}}}`.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec
import yaml
from msgspec import Struct

from depalma.common.files import yaml_files
from depalma.errors import ConfigError
from depalma.model.text.names import normalised, with_normalised_names


class Context(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """How to reach one cluster."""

    masters: tuple[str, ...]  #: base URLs
    token_file: str = ""
    ca: str = ""  #: certificate file of the cluster's own CA, for masters by https


class Contexts(Struct, frozen=True, forbid_unknown_fields=True):
    """The content of the configuration file."""

    current: str = ""
    contexts: dict[str, Context] = {}

    def adding(self, name: str, context: Context, *, use: bool) -> Contexts:
        """Returns a copy with a new or replaced context, which becomes current if `use` is set or no context is
        current.
        """
        contexts = {**self.contexts, name: context}
        return Contexts(current=name if use or not self.current else self.current, contexts=contexts)

    def using(self, name: str) -> Contexts:
        """Returns a copy in which the named context is current. Errors: ConfigError."""
        self.get(name)
        return Contexts(current=name, contexts=self.contexts)

    def removing(self, name: str) -> Contexts:
        """Returns a copy without the named context. Errors: ConfigError."""
        self.get(name)
        rest = {key: value for key, value in self.contexts.items() if key != name}
        return Contexts(current="" if self.current == name else self.current, contexts=rest)

    def get(self, name: str) -> Context:
        """Returns the context of that name. Errors: ConfigError, which lists the existing contexts."""
        name = normalised(name)
        if name not in self.contexts:
            raise ConfigError(f"no context {name!r}; there are: {', '.join(sorted(self.contexts)) or 'none'}")
        return self.contexts[name]


def path() -> Path:
    """Returns the path of the configuration file. Errors: RuntimeError if the user has no home directory."""
    base = Path(os.environ.get("XDG_CONFIG_HOME", ""))
    if not base.is_absolute():  # the XDG specification says to ignore a relative path
        base = Path.home() / ".config"
    return base / "depalma" / "config.yaml"


def load(file: Path | None = None) -> Contexts:
    """Returns the contexts, none if there is no file. Errors: ConfigError."""
    file = file or path()
    try:
        return with_normalised_names(msgspec.convert(yaml_files.load(file, Contexts) or {}, Contexts))
    except FileNotFoundError:
        return Contexts()
    except msgspec.ValidationError as error:
        raise ConfigError(f"{file}: {error}") from error


def save(contexts: Contexts, file: Path | None = None) -> None:
    """Replaces the configuration file atomically. Only the user can read it."""
    from depalma.common.files.durable import replace_file  # loads tempfile, and nearly every subcommand only reads

    file = file or path()
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    text = yaml.safe_dump(msgspec.to_builtins(contexts), sort_keys=True)
    replace_file(file, text.encode())
