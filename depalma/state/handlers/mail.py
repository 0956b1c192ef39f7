"""The command by which a leader with a mail server keeps mail going. [pure]"""

from __future__ import annotations

from depalma.model.mail import MAIL_WEBHOOK
from depalma.state import mail
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import Applied, LogCommandRejected, QueueMail
from depalma.state.outbox import Webhook

_KEEP = 10_000


def queue_mail(state: ClusterState, command: QueueMail) -> Applied | LogCommandRejected:
    """Turns mail on, and queues the warnings about time limits that are due.

    Mail waits in the outbox of a webhook of its own, which the first call creates.
    """
    if MAIL_WEBHOOK not in state.webhooks.by_name:
        state.webhooks.add(Webhook(MAIL_WEBHOOK, "smtp:", (), (), (), (), "", _KEEP, command.at, "", state.version))
        if state.events.fresh is None:
            state.events.fresh = []
    for job, index, percent in list(mail.due_warnings(state, command.at)):
        state.webhooks.by_name[MAIL_WEBHOOK].begun[job.id][index] = percent
        mail.queue(state, job, index, f"has reached {percent}% of its time limit", command.at)
    return Applied(None, state.version)
