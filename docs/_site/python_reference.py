"""An extension of Griffe, which reads the source for the Python reference: it shows the API as its callers see it."""

from __future__ import annotations

import griffe


class AsCalled(griffe.Extension):
    def on_function_instance(self, *, func: griffe.Function, **_: object) -> None:
        """A method that is written as an `ApiCall[T]` returns a `T` (see depalma/client/api_call.py)."""
        if isinstance(func.returns, griffe.ExprSubscript) and str(func.returns.left) == "ApiCall":
            func.returns = func.returns.slice

    def on_attribute_instance(self, *, attr: griffe.Attribute, **_: object) -> None:
        """Takes the `#:` comments above and beside an attribute as its docstring."""
        if attr.docstring or not attr.lineno:
            return
        lines = attr.module.lines
        last = attr.lineno
        first = last - 1
        while lines[first - 1].lstrip().startswith("#:"):
            first -= 1
        comment = " ".join(line.partition("#:")[2].strip() for line in lines[first:last]).strip()
        if comment:
            attr.docstring = griffe.Docstring(comment, parent=attr)

    def on_function(self, *, func: griffe.Function, **_: object) -> None:
        """Shows the value of a default that the source gives as a constant."""
        for parameter in func.parameters:
            default = parameter.default
            is_constant = isinstance(default, griffe.ExprName) and default.name.isupper()
            if is_constant and default.canonical_path.startswith("depalma."):
                parameter.default = func.modules_collection[default.canonical_path].value
