"""The records of what jobs have used, as `Client.accounting` returns them (see `model/accounting.py`)."""

from depalma.model.accounting import GROUPS, AccountingPage, GroupBy, GroupUse, HostUse, JobUse, grouped

__all__ = ["GROUPS", "AccountingPage", "GroupBy", "GroupUse", "HostUse", "JobUse", "grouped"]
