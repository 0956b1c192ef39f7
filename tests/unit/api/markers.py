"""Makes job specifications from their types, with a marker in every field that can hold one."""

from __future__ import annotations

import hashlib
from base64 import b64encode
from typing import Any

from msgspec import inspect

from depalma.model.api.visibility import VARIABLES, Audience, audience_of

_MARKER_CHARACTERS = 12
_DIGEST = "{}" + "0" * (64 - _MARKER_CHARACTERS)
#: The syntax that validation demands of a field, by the end of its path. The first match counts.
_FORMS = {
    "image.digest": f"sha256:{_DIGEST}",
    "layers.digest": f"sha256:{_DIGEST}",
    ".digest": _DIGEST,
    "layers.blob": _DIGEST,
    "attachments.code": _DIGEST,
    "attachments.data": _DIGEST,
    "hub.listing": _DIGEST,
    "hub.commit": "{}" + "0" * (40 - _MARKER_CHARACTERS),
    "spec.reads": "/{}",
    "data.name": "hf://lab/{}/weights",
}
#: Fields that allow only certain words, which then serve as their markers.
_WORDS = {"spec.python": "3.987", "spec.warn_signal": "USR2", "spec.data.hub.pattern": "weights"}
#: The payloads that may be inline. All others have to be blobs.
_INLINE = ("spec.stdin", "spec.function_pickle")


class Markers:
    """The markers that were planted, each under a path such as `spec.image.reference`."""

    def __init__(self) -> None:
        self.texts: dict[str, str] = {}
        self._audiences: dict[str, Audience] = {}

    def plant(self, path: str, audience: Audience) -> str:
        """Returns the marker of a path."""
        self._audiences[path] = audience
        digest = hashlib.sha256(path.encode()).hexdigest()
        return self.texts.setdefault(path, _WORDS.get(path, f"a{digest}"[:_MARKER_CHARACTERS]))

    def meant_for(self, audience: Audience) -> set[str]:
        """Returns the paths that an audience may see."""
        return {path for path, needed in self._audiences.items() if needed <= audience}

    def found_in(self, data: bytes) -> set[str]:
        """Returns the paths whose markers occur as text, or in base64, which is how JSON has bytes."""
        return {path for path, text in self.texts.items() if text.encode() in data or b64encode(text.encode()) in data}

    def filled(self, kind: inspect.Type, path: str, audience: Audience = Audience.EVERYBODY) -> Any:
        """Returns a value of a type, with a marker in each text and in each whole number that is not public."""
        match kind:
            case inspect.StructType():
                return self._struct(kind, path, audience)
            case inspect.UnionType():
                return self.filled(kind.types[0], path, audience)
            case inspect.VarTupleType():
                return (self.filled(kind.item_type, path, audience),)
            case inspect.DictType():
                key = self.filled(kind.key_type, path, audience)
                return {key: self.filled(kind.value_type, f"{path}.value", audience)}
            case inspect.StrType():
                form = next((form for end, form in _FORMS.items() if path.endswith(end)), "{}")
                return form.format(self.plant(path, audience))
            case inspect.BytesType():
                return self.plant(path, audience).encode()
            case inspect.IntType() if audience > Audience.EVERYBODY and not path.endswith(".size_bytes"):
                self.texts[path] = str(987_654_321_000 + len(self.texts))
                return int(self.plant(path, audience))
            case inspect.IntType() | inspect.FloatType() | inspect.BoolType():
                return 1
            case inspect.LiteralType():
                return kind.values[0]
        raise AssertionError(f"{path}: add a case that plants a marker in {kind}")

    def _struct(self, kind: inspect.StructType, path: str, outer: Audience) -> Any:
        values: dict[str, Any] = {}
        for field in kind.fields:
            inner, audience = f"{path}.{field.name}", max(outer, audience_of(kind.cls, field.name))
            if (kind.cls, field.name) in VARIABLES:
                values[field.name] = {self.plant(inner, audience): self.plant(f"{inner}.value", Audience.NOBODY)}
            elif field.name != ("digest" if path in _INLINE else "inline"):
                planted = len(self.texts)
                value = self.filled(field.type, inner, audience)
                if field.required or len(self.texts) > planted:  # Defaults keep the rest of the job valid.
                    values[field.name] = value
        return kind.cls(**values)
