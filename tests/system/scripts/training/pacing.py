"""What the trainings of test_training_libraries.py share."""

import hashlib
import os
import select
import signal
import sys

#: The step at which each attempt is moved. All lie in the middle of an epoch of four steps.
MOVED_AT = {"1": 2, "2": 5, "3": 9}


def begin_step(step):
    """Prints the number of the step. Where the attempt is to be moved, it waits for a signal."""
    sys.stdout.write(f"step {step}\n")
    if MOVED_AT.get(os.environ.get("DEPALMA_ATTEMPT")) == step:
        reader, writer = os.pipe2(os.O_NONBLOCK)
        signal.set_wakeup_fd(writer)
        sys.stdout.write("ready\n")
        select.select([reader], [], [], 300)
        select.select([], [], [], 0.2)  # A launcher would have passed its own signal on by then.
        sys.stdout.write(f"signals {len(os.read(reader, 100))}\n")


def print_weights(model):
    data = b"".join(weights.detach().numpy().tobytes() for weights in model.parameters())
    sys.stdout.write(f"weights {hashlib.sha256(data).hexdigest()}\n")
