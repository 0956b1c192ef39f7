"""The reference of the Python client, from its signatures and docstrings."""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pkgutil import resolve_name
from typing import Any, NamedTuple

import depalma
from reference import source
from reference.markdown import page, prose

LINE_WIDTH = 100


class Page(NamedTuple):
    title: str
    introduction: str
    names: str  #: of the classes and functions, as they follow `depalma.`
    with_inherited: bool = True  #: whether a class shows the members of its bases too


#: The bases that give `Client` most of its methods, with their headings.
METHOD_GROUPS = {
    "client.methods.jobs.JobMethods": "Jobs and schedules",
    "client.methods.origin.OriginMethods": "Origins of results",
    "client.methods.data_sets.DataSetMethods": "Data sets",
    "client.methods.data_sets.ValueMethods": "Stored values",
    "client.methods.hosts.HostMethods": "Hosts and groups",
    "client.methods.cluster.ClusterMethods": "Masters and code",
    "client.methods.scheduling_policy.SchedulingPolicyMethods": "Limits and shares",
    "client.methods.users.UsersMethods": "Users",
    "client.methods.webhooks.WebhookMethods": "Webhooks",
}
PAGES = {
    "client.md": Page(
        "Client",
        "Everything on this page is a method of `depalma.Client`. [Run Python on the cluster](../python.md) shows it "
        "in use.",
        " ".join(["Client", *METHOD_GROUPS]),
    ),
    "options.md": Page(
        "Options",
        "Keywords of `client.map`, `client.command`, `client.executor` and the jobs of a graph. `client.submit` takes "
        "none of them, since its keywords go to the function. Each class also has the keywords of its base.",
        "client.options.ChangeOptions JobOptions client.options.FunctionOptions "
        "client.executors.executor.ExecutorOptions client.methods.hosts.HostOptions",
    ),
    "jobs.md": Page(
        "Jobs, futures and executors",
        "What a [client](client.md) returns when you submit work.",
        "JobHandle TaskHandle TaskFuture Executor Graph StoredValue progress",
    ),
    "in-a-task.md": Page(
        "Inside a task",
        "Functions for the program that runs on a host. It can call all but `gang_secret` outside a cluster too.",
        "report checkpoint should_stop gang_secret",
    ),
    "asyncio.md": Page(
        "asyncio",
        "`AsyncClient` has the methods of [`Client`](client.md) as coroutines. This page lists those that it defines "
        "in its own way.",
        "AsyncClient AsyncJobHandle AsyncTaskHandle AsyncGraph",
        with_inherited=False,
    ),
    "local-cluster.md": Page(
        "LocalCluster",
        "A cluster of real processes on this machine, for trying things out and for tests.",
        "LocalCluster",
    ),
    "views.md": Page(
        "Views",
        "The values that a client returns about jobs and the cluster. Their fields are also the keys of "
        "`depalmactl -o json`. The [types of the HTTP interface](http-types.md) include the views within them.",
        "model.JobView model.TaskView model.HostView model.machines.gpus.GpuView model.machines.gpus.GpuHolder "
        "model.MasterView model.EventView accounting.JobUse CodeVersion PortForward ExecResult",
    ),
    "errors.md": Page(
        "Errors",
        "Python's own `TimeoutError` means that your time to wait is over. The job goes on.",
        "DepalmaError NoLeader Rejected ConfigError JobFailed JobTimeout JobLost JobCancelled TaskPruned HostMismatch "
        "RemoteError CheckpointFailed GraphError ArchiveError BadRequirements",
    ),
}


def pages() -> dict[str, str]:
    """Returns the text of each page by the name of its file."""
    return {file: page(each.title, [each.introduction, *_entries(each)]) for file, each in PAGES.items()}


def _entries(listed: Page) -> Iterator[str]:
    things = {name: _resolved(name) for name in listed.names.split()}
    for name, thing in things.items():
        yield f"## {METHOD_GROUPS.get(name, thing.__name__)}"
        if not isinstance(thing, type):
            yield from _function(source.definition(thing), thing.__module__)
            continue
        # What a class inherits from another one on this page is shown there.
        others = [other for other in things.values() if isinstance(other, type) and other is not thing]
        elsewhere = {base for other in others if other in thing.__mro__ for base in other.__mro__}
        classes = [each for each in source.own_classes(thing) if each not in elsewhere]
        yield from _class(thing, classes if listed.with_inherited else [thing])


def _resolved(name: str) -> Any:
    return resolve_name(f"depalma.{name}") if "." in name else getattr(depalma, name)


def _class(cls: type, classes: list[type]) -> Iterator[str]:
    """Yields the entry of a class, with the members that `classes` define."""
    definition = source.definition(cls)
    constructor = source.methods(cls).get("__init__")
    if constructor and cls.__name__ in depalma.__all__:  # Users make only these themselves.
        yield _signature(cls.__name__, constructor, cls.__module__)
    yield prose(ast.get_docstring(definition))
    yield prose(constructor and ast.get_docstring(constructor))
    bases = [ast.unparse(base).rpartition(".")[2] for base in definition.bases]
    if issubclass(cls, BaseException | dict) and bases != ["TypedDict"]:  # errors and options
        yield f"Derived from {', '.join(f'`{base}`' for base in bases)}."
    fields = {field.name: field for each in reversed(classes) for field in source.fields(each)}
    yield "\n".join(_field(field) for field in fields.values() if field.text or field.annotation)
    shown = set()
    for each in classes:
        for name, method in source.methods(each).items():
            if name not in shown and not name.startswith("_") and ast.get_docstring(method):
                shown.add(name)
                yield f"### {name}"
                yield from _function(method, each.__module__)


def _field(field: source.Field) -> str:
    declaration = f"{field.name}: {field.annotation}" if field.annotation else field.name
    return f"- `{declaration}`" + (f": {prose(field.text)}" if field.text else "")


def _function(function: source.Function, module: str) -> Iterator[str]:
    yield _signature(function.name, function, module)
    yield prose(ast.get_docstring(function))


def _signature(name: str, function: source.Function, module: str) -> str:
    """Returns a block of code that shows a function or a property as its callers see it."""
    # A method that is written as an `ApiCall[T]` returns a `T` (see depalma/client/api_call.py).
    returned = re.sub(r"^ApiCall\[(.*)\]$", r"\1", ast.unparse(function.returns)) if function.returns else "None"
    if any(each.endswith("property") for each in source.decorators(function)):
        return f"```python\n{name}: {returned}\n```"
    parameters = [each for each in _parameters(function.args, module) if each not in ("self", "cls")]
    if parameters[:1] == ["/"]:
        del parameters[0]
    start = f"async {name}(" if isinstance(function, ast.AsyncFunctionDef) else f"{name}("
    end = ")" if function.name == "__init__" else f") -> {returned}"
    line = start + ", ".join(parameters) + end
    if len(line) > LINE_WIDTH:
        line = "\n".join([start, *(f"    {each}," for each in parameters), end])
    return f"```python\n{line}\n```"


def _parameters(arguments: ast.arguments, module: str) -> Iterator[str]:
    def written(argument: ast.arg, default: ast.expr | None) -> str:
        if isinstance(default, ast.Name) and default.id.isupper():  # The value says more than the constant's name.
            value = getattr(sys.modules[module], default.id)
            default = ast.Constant(value) if isinstance(value, int | float | str) else default
        return ast.unparse(argument) + (f" = {ast.unparse(default)}" if default else "")

    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults
    for count, (argument, default) in enumerate(zip(positional, defaults, strict=True), 1):
        yield written(argument, default)
        if count == len(arguments.posonlyargs):
            yield "/"
    if arguments.vararg or arguments.kwonlyargs:
        yield "*" + (ast.unparse(arguments.vararg) if arguments.vararg else "")
    yield from map(written, arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    if arguments.kwarg:
        yield f"**{ast.unparse(arguments.kwarg)}"
