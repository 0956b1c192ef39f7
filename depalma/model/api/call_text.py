"""Shows the arguments of a pickled call as text, without loading the pickle: masters run nothing of users. [pure]"""

from __future__ import annotations

import io
import pickletools
import struct
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

from msgspec import Struct

#: Enough for the dozens of settings that a training may be called with.
MAX_CHARACTERS = 1_000
_MAX_OPERATIONS = 2_000
_MAX_DEPTH = 6
_GLOBAL = b"c"
_CONSTANTS = {"NONE": None, "NEWTRUE": True, "NEWFALSE": False}
#: The types of NumPy's numbers, with their formats in `struct`.
_NUMPY_FORMATS = {
    "b1": "?", "f2": "e", "f4": "f", "f8": "d",
    "i1": "b", "i2": "h", "i4": "i", "i8": "q", "u1": "B", "u2": "H", "u4": "I", "u8": "Q",
}  # fmt: skip
_MAX_FLOAT_DIGITS = 17
_EMPTY = {"EMPTY_LIST": "[]", "EMPTY_SET": "{}", "EMPTY_DICT": "{}"}


class _Node(Struct, eq=False):
    """A container, an object (its class before the bracket), or a name alone."""

    opening: str
    closing: str = ""
    items: list[Any] = []
    between: str = ""  #: of keys and values, if the items are those in turns


def call_text(data: bytes, *, outermost: bool = True) -> str:
    """Returns the arguments of a pickled call as they would stand between its parentheses, shortened.

    The opcodes are interpreted symbolically, so nothing is imported or called. If the pickle is too long, cut off or
    damaged, the result has the values that were read until then, and `…`.
    """
    stacks: list[list[Any]] = [[]]  # one more for each mark
    memo: dict[int, Any] = {}
    try:
        for operation, value, _ in islice(pickletools.genops(io.BytesIO(data)), _MAX_OPERATIONS):
            if operation.name == "STOP":
                call = stacks[0][-1]
                if outermost and call.opening == "assemble(":
                    return call_text(_without_attachments(call.items[0].items), outermost=False)
                _, arguments, keywords = call.items
                parts = (_text(_Node("", "", arguments.items)), _text(_Node("", "", keywords.items, "=")))
                return shortened(", ".join(filter(None, parts)))
            _step(stacks, memo, operation, value)
    except (ValueError, LookupError, AttributeError, TypeError, DeprecationWarning):
        pass
    read = [item for stack in stacks for item in stack if not isinstance(item, _Node) or item.items or not item.closing]
    return shortened(_text(_Node("", "", [*read[1:], _Node("…")])))


def _without_attachments(pieces: list[Any]) -> bytes:
    """Rebuilds the pickle of a call whose large data travels as attachments (shipping/pickling.py).

    `pieces` are the inline bytes of the pickle, and references to attachments. A long string or bytes object is
    replaced by a placeholder with its size. At any other missing part the pickle is cut off.
    """
    data = b""
    for piece in pieces:
        if isinstance(piece, bytes):
            data += piece
            continue
        size = piece.items[2] - piece.items[1]
        # The opcode of a string or of bytes is followed by a length of 4 or 8 bytes, and then by the contents.
        width = next((width for width in (4, 8) if int.from_bytes(data[-width:], "little") == size), 0)
        if not width:
            break
        data = data[: -width - 1] + _GLOBAL + f"\n<{size:,} bytes>\n".encode()
    return data


def _step(stacks: list[list[Any]], memo: dict[int, Any], operation: pickletools.OpcodeInfo, value: Any) -> None:
    """Applies one pickle opcode to the simulated stacks and memo. Each MARK opens a new stack."""
    name = operation.name
    if name == "MARK":
        stacks.append([])
    elif name == "MEMOIZE" or name.endswith("PUT"):
        memo[len(memo) if value is None else value] = stacks[-1][-1]
    elif name.endswith("GET"):
        stacks[-1].append(memo[value])
    elif not (takes := operation.stack_before):
        if operation.stack_after:
            stacks[-1].append(value if isinstance(value, int | float) else _made(name, value, []))
    else:
        operands = []
        if pickletools.markobject in takes:
            takes, operands = takes[: takes.index(pickletools.markobject)], stacks.pop()
        operands[:0] = [stacks[-1].pop() for _ in takes][::-1]
        if operation.stack_after:
            stacks[-1].append(_made(name, value, operands))


def _made(name: str, value: Any, operands: list[Any]) -> Any:
    """Returns what the pickle opcode `name` would push: a plain value, or a `_Node` for a container or an object."""
    if name in _EMPTY:
        return _Node(_EMPTY[name][0], _EMPTY[name][1])
    if "TUPLE" in name:
        return _Node("(", ")", operands)
    if name == "FROZENSET":
        return _Node("{", "}", operands)
    if name.startswith(("APPEND", "ADDITEMS", "SETITEM", "BUILD")):
        target, *items = operands
        match name, items:
            case "BUILD", [_Node("(", ")", [None, _Node(between=": ") as slots])]:
                items = [slots]  # the attributes of an object with `__slots__`
        if name.startswith("SETITEM") and not target.items:
            target.between = ": "
        elif name == "BUILD" and not target.items and isinstance(items[0], _Node) and items[0].between:
            target.between, items = "=", items[0].items  # the attributes of a plain object
        target.items += items[:MAX_CHARACTERS]
        return target
    if name == "GLOBAL":
        return _Node(value.partition(" ")[2])
    if name == "STACK_GLOBAL":
        return _Node(operands[1] if isinstance(operands[1], str) else "…")
    if name in ("REDUCE", "NEWOBJ", "NEWOBJ_EX"):
        maker, arguments = operands[:2]
        if maker.opening == "scalar" and (scalar := _numpy_scalar(arguments.items)) is not None:
            return scalar
        if maker.opening == "getattr(" and maker.items[1:2] == ["choose"]:
            return arguments.items[1]  # a step of shipping/rebuilding.py stands for that of cloudpickle
        if maker.opening == "_make_skeleton_class(":  # how cloudpickle sends a class of the user's script
            maker = _Node(maker.items[1])
        elif maker.opening == "_class_setstate":
            return arguments.items[0]
        return _Node(maker.opening[:MAX_CHARACTERS] + "(", ")", arguments.items[:MAX_CHARACTERS])
    return _CONSTANTS.get(name, _Node("…") if value is None else value)


def _numpy_scalar(arguments: list[Any]) -> Any:
    """Returns the number or string that NumPy has pickled as a type and bytes; None for anything else."""
    match arguments:
        case [_Node("dtype(", ")", [str(kind), _, _, _Node(items=[_, "<" | "|", *_])]), bytes(data)]:
            if kind.startswith("U"):
                return data[: 4 * MAX_CHARACTERS].decode("utf-32-le", errors="replace").rstrip("\0")
            with suppress(KeyError, struct.error):
                return _shortest_number("<" + _NUMPY_FORMATS[kind], data)
    return None


def _shortest_number(layout: str, data: bytes) -> Any:
    """Returns 0.1 for the float32 that is nearest to it, and not 0.10000000149011612. Errors: struct.error."""
    (number,) = struct.unpack(layout, data)
    if isinstance(number, float):
        for digits in range(1, _MAX_FLOAT_DIGITS):
            rounded = float(f"{number:.{digits}g}")
            with suppress(OverflowError):
                if struct.pack(layout, rounded) == data:
                    return rounded
    return number


def _text(node: _Node) -> str:
    """Renders the items of a node without brackets, and stops as soon as the text is longer than `MAX_CHARACTERS`."""
    text = ""
    for piece in _pieces(node, _MAX_DEPTH) if node.items else ():
        text += piece
        if len(text) > MAX_CHARACTERS:
            break
    return text


def _pieces(value: Any, depth: int) -> Iterator[str]:
    """Yields the text of a value piece by piece. Values below `depth` levels, and huge integers, become `…`."""
    if not depth or (isinstance(value, int) and value.bit_length() > 4 * MAX_CHARACTERS):
        yield "…"
    elif not isinstance(value, _Node):
        yield repr(value[:MAX_CHARACTERS] if isinstance(value, str | bytes | bytearray) else value)
    else:
        yield value.opening
        for place, item in enumerate(value.items):
            yield value.between if value.between and place % 2 else ", " * bool(place)
            is_name = value.between == "=" and not place % 2 and isinstance(item, str)
            yield from [item] if is_name else _pieces(item, depth - 1)
        yield value.closing


def shortened(text: str, most: int = MAX_CHARACTERS) -> str:
    """Cuts a text to `most` characters with a final `…`, and replaces surrogates, which UTF-8 cannot encode."""
    text = text.encode(errors="replace").decode()
    return text if len(text) <= most else text[: most - 1] + "…"
