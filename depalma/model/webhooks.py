"""What the leader and its clients agree on about the state of a webhook. [pure]"""

#: Begins the error of an outbox that has given up on a mail and gone on. The mail's id and a colon follow.
DROPPED = "dropped id"
