"""Asks mypy for the types of expressions: syntax alone does not tell a set from a list, or a float from an int."""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Collection

from mypy import build
from mypy.modulefinder import BuildSource
from mypy.options import Options
from mypy.server.subexpr import get_subexpressions
from mypy.types import flatten_nested_unions

from tests.determinism.reachable_code import Module


class ExpressionTypes:
    """The types of all expressions in some modules, as texts such as `dict[str, int]`."""

    def __init__(self, modules: Collection[Module]) -> None:
        options = Options()
        options.export_types = options.preserve_asts = True
        options.incremental, options.cache_dir = False, os.devnull  # the cache has no expressions
        # This one file names the whole client, which would triple the time.
        options.per_module_options = {"depalma": {"follow_imports": "skip"}}
        result = build.build([BuildSource(str(module.path), module.name, module.source) for module in modules], options)
        self._types = {}
        for module in modules:
            for node in get_subexpressions(result.files[module.name]):
                if node in result.types:
                    self._types[module, node.line, node.column, node.end_line, node.end_column] = result.types[node]

    def of(self, module: Module, node: ast.expr) -> list[str]:
        """Returns the type, or the members of a union."""
        found = self._types.get((module, node.lineno, node.col_offset, node.end_lineno, node.end_col_offset))
        if found is None and isinstance(node, ast.BinOp):  # mypy gives it another position if it has parentheses
            return self.of(module, node.left) + self.of(module, node.right)
        if found is None:
            return ["Any"]
        return [re.sub(r"\b(builtins|typing)\.", "", str(each)) for each in flatten_nested_unions([found])]
