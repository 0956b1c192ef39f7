"""The masters' preview of a call reads the pickles that the client makes of classes by value."""

from dataclasses import dataclass

from depalma.client.functions import pack_call
from depalma.model.call_text import call_text


def test_an_instance_is_shown_with_the_name_of_its_class() -> None:
    @dataclass
    class Config:
        rate: float

    assert call_text(pack_call(None, (Config(0.5), 3), {})) == "Config(rate=0.5), 3"
