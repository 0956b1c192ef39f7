"""The records of what jobs have used, as `Client.accounting` returns them (see `model/accounting.py`)."""

from depalma.model.accounting import JobUse, grouped

__all__ = ["JobUse", "grouped"]
