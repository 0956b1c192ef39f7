"""The records of what jobs have used, as `Client.accounting` returns them (see `model/accounting.py`)."""

from depalma.model.accounting import GroupUse, HostUse, JobUse, grouped

__all__ = ["GroupUse", "HostUse", "JobUse", "grouped"]
