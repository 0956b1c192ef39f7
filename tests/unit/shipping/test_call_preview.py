"""The masters' preview of a call reads the pickles that the client makes of classes by value."""

from dataclasses import dataclass

import numpy as np
import pytest

from depalma.client.functions import pack_call
from depalma.model.api.call_text import call_text


@pytest.mark.parametrize("slots", [False, True])
def test_an_instance_is_shown_with_the_name_of_its_class(slots: bool) -> None:
    @dataclass(slots=slots)
    class Config:
        rate: float

    assert call_text(pack_call(None, (Config(0.5), 3), {})) == "Config(rate=0.5), 3"


def test_scalars_of_numpy_are_shown_as_their_values() -> None:
    floats = (*np.logspace(-3, -2, 2), np.float32(0.1), np.float16(65504), np.float32("nan"))
    assert call_text(pack_call(None, floats, {})) == "0.001, 0.01, 0.1, 65500.0, nan"
    others = (np.int8(-3), np.uint64(2**63), np.True_, np.str_("é"))
    assert call_text(pack_call(None, others, {})) == f"-3, {2**63}, True, 'é'"
    assert call_text(pack_call(None, (np.complex64(1), 2), {})).endswith("), 2")
