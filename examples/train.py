#!/usr/bin/env python3
"""A PyTorch training that ends with the same weights however often it is moved. The hosts need `torch`.

    depalmactl submit --checkpoint ckpt --output weights.pt examples/train.py
    depalmactl result last --output results

It also runs by itself, without a cluster.
"""

import argparse
import hashlib
import os
from pathlib import Path

import torch

import depalma

STATE = Path(os.environ.get("DEPALMA_CHECKPOINT", "ckpt")) / "state.pt"


def save(model: torch.nn.Module, optimizer: torch.optim.Optimizer, step: int) -> None:
    """Saves everything that the next step depends on. The random generator picks the batches and the dropout."""
    STATE.parent.mkdir(exist_ok=True)
    state = {"model": model.state_dict(), "optimizer": optimizer.state_dict(), "random": torch.get_rng_state()}
    torch.save({**state, "step": step}, STATE)


def restore(model: torch.nn.Module, optimizer: torch.optim.Optimizer) -> int:
    """Returns how many steps are done."""
    if not STATE.exists():
        return 0
    state = torch.load(STATE)
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    torch.set_rng_state(state["random"])
    return state["step"]


def train(steps: int, commit_every: int) -> None:
    torch.manual_seed(0)
    torch.set_num_threads(1)  # sums are rounded differently with another number of threads
    layers = torch.nn.Linear(2, 64), torch.nn.Tanh(), torch.nn.Dropout(0.05), torch.nn.Linear(64, 1)
    model = torch.nn.Sequential(*layers)
    optimizer = torch.optim.Adam(model.parameters(), lr=0.003)
    done = restore(model, optimizer)
    print(f"starting after step {done}")

    for step in range(done + 1, steps + 1):
        points = torch.randn(128, 2)
        loss = torch.nn.functional.mse_loss(model(points), torch.sin(points.prod(dim=1, keepdim=True)))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        if depalma.should_stop():  # the host is needed: exiting now commits the checkpoint, and loses no step
            save(model, optimizer, step)
            return
        if step % commit_every == 0:  # a power cut gives no warning
            save(model, optimizer, step)
            depalma.checkpoint()
            print(f"step {step}: loss {loss.item():.4f}")

    torch.save(model.state_dict(), "weights.pt")
    weights = repr([parameter.tolist() for parameter in model.parameters()])
    print("weights:", hashlib.sha256(weights.encode()).hexdigest())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=200_000)
    parser.add_argument("--commit-every", type=int, default=10_000, metavar="STEPS")
    arguments = parser.parse_args()
    train(arguments.steps, arguments.commit_every)
