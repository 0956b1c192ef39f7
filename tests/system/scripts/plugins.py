"""A module of the user, beside constructs.py."""

NOT_GIVEN = object()
REGISTRY = {}


def is_given(value):
    return value is not NOT_GIVEN


class Plugin:
    def __init_subclass__(cls):
        REGISTRY[cls.name] = cls


class Table:
    def __init_subclass__(cls, *, table):
        cls.table = table
