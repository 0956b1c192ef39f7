"""The records of what jobs have used, as `Client.accounting` returns them (see `model/api/accounting.py`)."""

from depalma.model.api.accounting import GroupUse, HostUse, JobUse, grouped

__all__ = ["GroupUse", "HostUse", "JobUse", "grouped"]
