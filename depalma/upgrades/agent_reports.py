"""Turns what the agents of earlier releases have reported into today's form. [pure]"""

from __future__ import annotations

from depalma.model import HostFacts, Report
from depalma.upgrades.host_sentences import with_isolation
from depalma.upgrades.task_sentences import with_error_facts


def upgraded_facts(facts: HostFacts) -> HostFacts:
    """Returns the facts of a host in today's form. Those that have that form already are returned as they are."""
    return with_isolation(facts)


def upgraded_report(report: Report) -> Report:
    """Returns the report of an attempt in today's form. One that has that form already is returned as it is."""
    return with_error_facts(report)
