"""Lets stored pickles import the modules of earlier releases, which have other names today.

A pickle names the module of each class that it uses, and users open results with `pickle.loads` too. So this is a
finder of the import system, which is asked only when no other has found a module.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

#: Today's module for each earlier one that held a public class or function, or a struct that a client returns.
_MOVED = {
    "client.cluster_methods": "client.methods.cluster",
    "client.exec": "client.sessions.exec",
    "client.executor": "client.executors.executor",
    "client.futures": "client.executors.futures",
    "client.graphs": "client.submission.graphs",
    "client.job": "client.jobs.handles",
    "client.progress": "client.output.progress",
    "client.specs": "client.options",
    "client.transport": "client.http.transport",
    "local": "deploy.local",
    "local.cluster": "deploy.local.cluster",
    "model.accounting": "model.api.accounting",
    "model.card_views": "model.machines.gpus",
    "model.checkpoints": "model.data.checkpoints",
    "model.data_sets": "model.data.data_sets",
    "model.health": "model.machines.hosts",
    "model.hosts": "model.machines.hosts",
    "model.hub": "model.data.hub",
    "model.images": "model.software.images",
    "model.order_views": "model.api.cluster_views",
    "model.owner_policy": "model.machines.owner_policy",
    "model.people": "model.api.users",
    "model.policy_views": "model.api.cluster_views",
    "model.progress": "model.output.progress",
    "model.requirements": "model.software.requirements",
    "model.restores": "model.data.checkpoints",
    "model.sources": "model.submission.sources",
    "model.storage": "model.data.storage",
    "model.users": "model.api.users",
    "model.views": "model.api.views",
    "model.working_directory": "model.data.working_directory",
}


class _Finder:
    """The finder and the loader of these modules."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        package, _, rest = name.partition(".")
        if package != "depalma" or rest not in _MOVED:
            return None
        return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Leaves it to Python to make an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        """Gives an empty module the public names of today's."""
        today = import_module(f"depalma.{_MOVED[module.__name__.removeprefix('depalma.')]}")
        vars(module).update({name: value for name, value in vars(today).items() if not name.startswith("_")})


def install() -> None:
    """Makes the earlier names importable."""
    sys.meta_path.append(_Finder())
