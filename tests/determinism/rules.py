"""What code in the state machine may use. Whatever is not listed here counts as a violation.

Add something only if it gives the same result in every process, on every machine and with every supported Python.
"""

from __future__ import annotations

import ast
import builtins
import importlib
import os
import pkgutil
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase

from tests.determinism.expression_types import ExpressionTypes
from tests.determinism.reachable_code import Definition

LIBRARY_NAMES = (
    "array.array", "bisect.*", "collections.*", "functools.cache", "functools.lru_cache", "functools.partial",
    "hashlib.blake2b", "hashlib.sha256", "heapq.*", "itertools.*", "math.ceil", "math.floor", "math.frexp", "math.inf",
    "math.isfinite", "math.isnan", "math.ldexp", "msgspec.*", "operator.attrgetter", "operator.itemgetter", "re.ASCII",
    "re.DOTALL", "re.Match", "re.Pattern", "struct.*", "sys.intern", "typing.*",
)  # fmt: skip
#: These are allowed with a constant pattern, which is checked.
PATTERN_FUNCTIONS = ("re.compile", "re.findall", "re.fullmatch", "re.match", "re.search")
#: Exceptions are allowed too. The arguments of `float`, `int`, `str` and `sum` are checked.
BUILTINS = (
    "abs", "all", "any", "ascii", "bool", "bytearray", "bytes", "chr", "classmethod", "dict", "divmod", "enumerate",
    "filter", "float", "frozenset", "getattr", "int", "isinstance", "iter", "len", "list", "map", "max", "memoryview",
    "min", "next", "object", "ord", "property", "range", "reversed", "round", "set", "setattr", "slice", "sorted",
    "staticmethod", "str", "sum", "super", "tuple", "type", "zip",
)  # fmt: skip
#: Some of these, and `\s`, depend on what Unicode calls a space or a line break. test_pythons.py compares those sets.
TEXT_METHODS = (
    "count", "encode", "endswith", "find", "index", "isascii", "join", "lstrip", "partition", "removeprefix",
    "removesuffix", "replace", "rfind", "rpartition", "rsplit", "rstrip", "split", "splitlines", "startswith", "strip",
    "translate",
)  # fmt: skip
#: Letters that may follow a backslash in a pattern. `\B` is never allowed, since Python 3.14 has changed it.
ESCAPES, ESCAPES_WITH_ASCII_FLAG = "AZnrsStuUx", "bdDwW"
#: The results of these do not depend on the order of their argument, unless a `key` makes ties.
ORDERLESS_FUNCTIONS = ("all", "any", "bool", "frozenset", "isinstance", "len", "max", "min", "set", "sorted", "sum")

_INTEGER = r"int|bool|Literal\[(-?\d+|True|False)\]\??"
_NUMBER = rf"{_INTEGER}|float"
_TEXT = r"str|Literal\[['\"].*\]\??"
#: Containers show their texts by `repr`, and the wording of the interpreter's exceptions changes between versions.
_SCALAR = rf"{_NUMBER}|{_TEXT}|None"
_SET = r"(set|frozenset|AbstractSet)\[.*"
_ARGUMENT_TYPES = {"float": f"{_NUMBER}|bytes", "int": f"{_NUMBER}|bytes", "str": _SCALAR}


class Checker:
    """Checks one definition."""

    def __init__(self, definition: Definition, types: ExpressionTypes) -> None:
        self._definition, self._module, self._types = definition, definition.module, types
        self._local_names = {node.arg for node in definition.nodes() if isinstance(node, ast.arg)} | {
            node.id for node in definition.nodes() if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
        }

    def violations(self) -> Iterator[tuple[ast.expr, str]]:
        """Yields expressions, each with the rule that it breaks."""
        rules = {
            "is not among the allowed names": self._is_unlisted,
            "is not among the allowed methods of texts": self._is_unlisted_text_method,
            "has a pattern that is not constant, or depends on the Python": self._has_unstable_pattern,
            "converts a value in a way that may depend on the Python; try `shown`": self._is_unstable_conversion,
            "may round floats differently with another Python or C library": self._is_unstable_arithmetic,
            "is a set whose order may matter; try `sorted`": self._is_set_in_order,
        }
        for node in self._definition.nodes():
            if isinstance(node, ast.expr):
                yield from ((node, rule) for rule, is_broken in rules.items() if is_broken(node))

    def _is(self, node: ast.expr, pattern: str) -> bool:
        return all(re.fullmatch(pattern, each) for each in self._types.of(self._module, node))

    def _may_be(self, node: ast.expr, pattern: str) -> bool:
        return any(re.fullmatch(pattern, each) for each in self._types.of(self._module, node))

    def _is_own_exception(self, node: ast.expr) -> bool:
        """Returns whether this is an exception of Depalma, whose text is checked where it is raised."""
        return self._is(node, r"depalma\.[\w.]+") and all(
            issubclass(pkgutil.resolve_name(name), Exception) for name in self._types.of(self._module, node)
        )

    def _is_unlisted(self, node: ast.expr) -> bool:
        name, parent = self._module.full_name(node), self._module.parents[node]
        if name in PATTERN_FUNCTIONS:
            return not (isinstance(parent, ast.Call) and parent.func is node)
        if name:
            is_own = name.partition(".")[0] == self._module.name.partition(".")[0]
            is_prefix = isinstance(parent, ast.Attribute)
            return not (is_own or is_prefix or any(fnmatchcase(name, allowed) for allowed in LIBRARY_NAMES))
        if not isinstance(node, ast.Name) or node.id in self._local_names or node.id not in vars(builtins):
            return False
        value = getattr(builtins, node.id)
        return node.id not in BUILTINS and not (isinstance(value, type) and issubclass(value, Exception))

    def _is_unlisted_text_method(self, node: ast.expr) -> bool:
        if not isinstance(node, ast.Attribute) or node.attr not in vars(str) or node.attr in TEXT_METHODS:
            return False
        return ast.unparse(node.value) == "str" or self._may_be(node.value, f"{_TEXT}|Any")

    def _has_unstable_pattern(self, node: ast.expr) -> bool:
        if not isinstance(node, ast.Call) or (function := self._module.full_name(node.func)) not in PATTERN_FUNCTIONS:
            return False
        flags = [*node.args[1 if function == "re.compile" else 2 :], *(keyword.value for keyword in node.keywords)]
        constants = vars(importlib.import_module(self._module.name))
        try:
            pattern = re.compile(*(eval(ast.unparse(each), constants) for each in (node.args[0], *flags)))
        except NameError:
            return True
        is_ascii = pattern.flags & re.ASCII or isinstance(pattern.pattern, bytes)
        text = os.fsdecode(pattern.pattern)
        allowed = ESCAPES + (ESCAPES_WITH_ASCII_FLAG if is_ascii else "")
        has_inline_flags = re.search(r"\(\?[a-z]", text) is not None
        escaped = re.findall(r"\\(.)", text)
        return has_inline_flags or any(each.isalpha() and each not in allowed for each in escaped)

    def _is_unstable_conversion(self, node: ast.expr) -> bool:
        match node:
            case ast.FormattedValue(_, -1, ast.JoinedStr([ast.Constant("d")])):
                return False
            case ast.FormattedValue(value, -1) | ast.Call(ast.Name("str"), [value]) if self._is_own_exception(value):
                return False
            case ast.FormattedValue(value, conversion) if conversion != ord("a"):
                return conversion == ord("r") or not self._is(value, _SCALAR)
            case ast.BinOp(left, ast.Mod()):
                return self._may_be(left, _TEXT)
            case ast.Call(ast.Name(name), [value, *_]) if name in _ARGUMENT_TYPES:
                return not isinstance(value, ast.Constant) and not self._is(value, _ARGUMENT_TYPES[name])
            case ast.Call(ast.Name("map"), [ast.Name(name), values]) if name in _ARGUMENT_TYPES:
                return not self._is(values, rf"\w+\[({_ARGUMENT_TYPES[name]})(, \.\.\.)?\]")
            case ast.Call(keywords=keywords):
                return any(each.arg == "key" and ast.unparse(each.value) in _ARGUMENT_TYPES for each in keywords)
        return False

    def _is_unstable_arithmetic(self, node: ast.expr) -> bool:
        match node:
            case ast.Call(ast.Name("sum")):  # Python 3.12 began to compensate for rounding errors.
                return not self._is(node, _INTEGER)
            case ast.Call(ast.Name("map"), [ast.Name("sum"), *_]):
                return True
            case ast.BinOp(left, ast.Pow(), right):
                return not (self._is(left, _INTEGER) and self._is(right, _INTEGER))
        return False

    def _is_set_in_order(self, node: ast.expr) -> bool:
        if not self._may_be(node, _SET) or ast.unparse(node) == "set()":
            return False
        match parent := self._module.parents[node]:
            case ast.comprehension() if parent.iter is node:
                result = self._module.parents[parent]
                return not (isinstance(result, ast.SetComp) or self._is_orderless_argument(result))
            case ast.Call() | ast.keyword():
                return not self._is_orderless_argument(node)
            case ast.AugAssign(target):
                return not self._may_be(target, _SET)
            case ast.Assign(targets):
                return any(isinstance(target, ast.Tuple | ast.List) for target in targets)
            case ast.Attribute(attr="pop") | ast.For() | ast.FormattedValue() | ast.Starred() | ast.YieldFrom():
                return True
        return False

    def _is_orderless_argument(self, node: ast.AST) -> bool:
        parent = self._module.parents[node]
        match self._module.parents[parent] if isinstance(parent, ast.keyword) else parent:
            case ast.Call(ast.Name(name), _, keywords) if name in ORDERLESS_FUNCTIONS:
                return all(keyword.arg != "key" for keyword in keywords)
            case ast.Call(ast.Attribute(owner)) if self._may_be(owner, _SET):
                return True
            case ast.Call(function):
                # A function that declares a set is checked itself, but one that takes any iterable would hide it.
                return self._is(function, rf"def .*: {_SET}")
        return False
