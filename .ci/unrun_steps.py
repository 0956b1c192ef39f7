"""A plugin of mypy that reports a forgotten `yield from`.

A call of a function in steps (depalma/master/state/steps.py), or of an `ApiCall` of the client, only makes a
generator. If that is dropped, nothing happens; if it is tested, it is always true. mypy itself accepts both.
"""

from __future__ import annotations

import ast
from collections.abc import Callable
from functools import cache
from pathlib import Path

from mypy.plugin import FunctionContext, MethodContext, Plugin
from mypy.types import Instance, Type, get_proper_type


class UnrunSteps(Plugin):
    """Has `check_call` look at every call of a function or method of the package."""

    def get_function_hook(self, fullname: str) -> Callable[[FunctionContext | MethodContext], Type] | None:
        is_local = fullname.isidentifier()
        return check_call if is_local or fullname.startswith("depalma.") else None

    get_method_hook = get_function_hook


def check_call(context: FunctionContext | MethodContext) -> Type:
    """Reports the call if it makes a generator that is never run, and leaves its type as it is."""
    call, returned = context.context, get_proper_type(context.default_return_type)
    is_generator = isinstance(returned, Instance) and returned.type.fullname == "typing.Generator"
    if is_generator and (call.end_line, call.end_column) in calls_not_run(context.api.path):
        context.api.fail("This generator is never run: is `yield from` missing?", call)
    return context.default_return_type


@cache
def calls_not_run(path: str) -> set[tuple[int | None, int | None]]:
    """Returns where the calls of a file end whose values are not run. A plugin is not told what surrounds a call."""
    tree = ast.parse(Path(path).read_bytes())
    parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
    calls = (node for node in parents if isinstance(node, ast.Call))
    return {(call.end_lineno, call.end_col_offset) for call in calls if is_dropped_or_tested(call, parents)}


def is_dropped_or_tested(value: ast.AST, parents: dict[ast.AST, ast.AST]) -> bool:
    """Returns whether nothing else is done with a value. In all other places, mypy checks its type."""
    match parent := parents[value]:
        case ast.Expr() | ast.If() | ast.While() | ast.Assert() | ast.UnaryOp() | ast.Compare() | ast.FormattedValue():
            return True
        case ast.IfExp(test):
            return value is test or is_dropped_or_tested(parent, parents)
        case ast.BoolOp(_, values):
            return value is not values[-1] or is_dropped_or_tested(parent, parents)
        case ast.NamedExpr():
            return is_dropped_or_tested(parent, parents)
        case ast.Assign([ast.Name(name)]) if isinstance(value, ast.Call):
            while not isinstance(parent, ast.FunctionDef | ast.AsyncFunctionDef | ast.Module):
                parent = parents[parent]
            uses = (node for node in ast.walk(parent) if isinstance(node, ast.Name) and node.id == name)
            return all(is_dropped_or_tested(use, parents) for use in uses if isinstance(use.ctx, ast.Load))
    return False


def plugin(version: str) -> type[Plugin]:
    """Is called by mypy, which finds this file through pyproject.toml."""
    return UnrunSteps
