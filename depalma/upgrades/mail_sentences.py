"""Reads what releases before 0.7 have kept only in the error of the outbox for mail. [pure]"""


def says_dropped(error: str) -> bool:
    """Returns whether an outbox with this error has given up a mail and gone on."""
    return error.startswith("dropped id")
