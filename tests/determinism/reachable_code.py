"""Computes from the syntax trees which code of a package one definition can reach.

The result errs on the side of too much. A name reaches its definition, whether it is called or only mentioned. An
attribute, or a string that `getattr` could take, reaches the methods of that name in all classes that are reached.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

_Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(eq=False)
class Definition:
    """A function, a method, a class without its methods, or another statement at the top of a module."""

    module: Module
    name: str
    statement: ast.stmt

    def nodes(self) -> Iterator[ast.AST]:
        if not isinstance(self.statement, ast.ClassDef):
            yield from ast.walk(self.statement)
            return
        for child in ast.iter_child_nodes(self.statement):
            if not isinstance(child, _Function):
                yield from ast.walk(child)

    def methods(self) -> Iterator[tuple[str, Definition]]:
        for child in self.statement.body if isinstance(self.statement, ast.ClassDef) else ():
            if isinstance(child, _Function):
                yield child.name, Definition(self.module, f"{self.name}.{child.name}", child)


class Module:
    """What a file defines and imports. Imports inside functions count for the whole file."""

    def __init__(self, name: str, path: Path) -> None:
        self.name, self.path = name, path
        # Each statement becomes one line of ASCII. Otherwise mypy and `ast` disagree on the positions of expressions.
        self.source = re.sub(r"[^\0-~]", "_", ast.unparse(ast.parse(path.read_text())))
        tree = ast.parse(self.source)
        self.parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
        self.imports: dict[str, str] = {}
        self.star_imports: list[str] = []
        for node in self.parents:
            if isinstance(node, ast.ImportFrom):
                assert not node.level, f"{path}: relative imports are not followed"
                self.star_imports += [str(node.module) for alias in node.names if alias.name == "*"]
                self.imports |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
            elif isinstance(node, ast.Import):
                for alias in node.names:
                    package = alias.name.partition(".")[0]
                    self.imports[alias.asname or package] = alias.name if alias.asname else package
        self.definitions: dict[str, list[Definition]] = defaultdict(list)
        for statement in tree.body:
            defined = _defined_name(statement)
            self.definitions[defined].append(Definition(self, defined, statement))

    def full_name(self, node: ast.AST) -> str:
        """Returns a name such as `re.compile` for what is imported or defined at the top, and else an empty text."""
        match node:
            case ast.Name(name) if name in self.definitions:
                return f"{self.name}.{name}"
            case ast.Name(name):
                return self.imports.get(name, "")
            case ast.Attribute(value, attribute) if owner := self.full_name(value):
                return f"{owner}.{attribute}"
        return ""


def _defined_name(statement: ast.stmt) -> str:
    match statement:
        case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
            return name
        case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
            return name
    return "<module>"


@cache
def _module(root: Path, name: str) -> Module | None:
    stem = root.joinpath(*name.split("."))
    return next((Module(name, path) for path in (stem / "__init__.py", Path(f"{stem}.py")) if path.is_file()), None)


def _resolve(root: Path, full_name: str) -> list[Definition]:
    """Returns the definitions of a name, with the statements of its module that define no single name."""
    owner, _, name = full_name.rpartition(".")
    module = _module(root, owner) if owner else None
    if (
        module is None or _module(root, full_name) or name == "__version__"
    ):  # That is a text, whatever stands beside it.
        return []
    if name in module.imports:
        return _resolve(root, module.imports[name])
    starred = [found for other in module.star_imports for found in _resolve(root, f"{other}.{name}")]
    return [*module.definitions.get(name, ()), *module.definitions.get("<module>", ()), *starred]


def reachable_from(root: Path, *full_names: str) -> list[Definition]:
    """Returns all code below the directory `root` that these functions, or any method of these classes, can reach."""
    pending = [definition for full_name in full_names for definition in _resolve(root, full_name)]
    attributes = {name for start in pending for name, _ in start.methods()}
    unused_methods: dict[str, list[Definition]] = defaultdict(list)
    reached: dict[Definition, None] = {}
    while pending:
        definition = pending.pop()
        if definition in reached:
            continue
        reached[definition] = None
        for name, method in definition.methods():
            is_used = name in attributes or name.startswith("__")
            (pending if is_used else unused_methods[name]).append(method)
        for node in definition.nodes():
            pending += _resolve(root, definition.module.full_name(node))
            match node:
                case ast.Attribute(attr=name) | ast.Constant(str(name)):
                    attributes.add(name)
                    pending += unused_methods.pop(name, ())
    return list(reached)
