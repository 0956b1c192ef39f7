"""What a master runs. `daemon.py` is the process; the replicated log itself is in `depalma/consensus/`."""


def main() -> int:
    """The entry point of `depalma-master`. Its import is late, since other programs use parts of this package."""
    from depalma.master import daemon

    return daemon.main()
