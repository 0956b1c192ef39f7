"""Runs in a release, and prints the names by which pickles refer to what its users can get hold of.

A stored function refers to the names that it uses, and a stored result to its classes. These are the names of the
package itself, and the structs that the methods of its classes return.
"""

import re
import sys

import msgspec

import depalma


def add_classes(description, found):
    """Adds the classes in a description of types by `msgspec.inspect` to `found`."""
    if isinstance(description, tuple):
        for part in description:
            add_classes(part, found)
    elif isinstance(description, msgspec.Struct) and getattr(description, "cls", None) not in found:
        if hasattr(description, "cls"):
            found.add(description.cls)
        add_classes(msgspec.structs.astuple(description), found)


def returned_structs(method):
    """Returns the structs of the model that the annotation of a method's result names."""
    words = re.findall(r"\w+", str(getattr(method, "__annotations__", {}).get("return", "")))
    module = sys.modules.get(getattr(method, "__module__", ""))
    named = (getattr(module, word, None) for word in words)
    return [kind for kind in named if isinstance(kind, type) and issubclass(kind, msgspec.Struct)]


names = {name for name in (*dir(depalma), *depalma.__all__) if not name.startswith("_")}
public = set(filter(callable, (getattr(depalma, name) for name in names)))
classes = [kind for kind in public if isinstance(kind, type)]
methods = [getattr(kind, name, None) for kind in classes for name in dir(kind) if not name.startswith("_")]
structs = set()
add_classes(msgspec.inspect.multi_type_info({kind for each in methods for kind in returned_structs(each)}), structs)
for each in public | structs:
    sys.stdout.write(f"{each.__module__}:{each.__qualname__}\n")
