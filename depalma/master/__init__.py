"""What a master runs. `daemon.py` is the process; the replicated log itself is in `depalma/consensus/`."""
