"""Lets a test act while all ranks of a program are between two collectives."""

import os
import time
from pathlib import Path


def pause(rank):
    signals = Path(os.environ["SIGNALS"])
    (signals / f"{os.environ['SLURM_JOB_ID']}.{rank}").touch()
    while not (signals / "go").exists():
        time.sleep(0.1)
