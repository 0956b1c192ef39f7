#!/usr/bin/env python3
"""81 trials of a small network with `prune="loss"`, beside Optuna's successive halving and an unpruned run.

    benchmarks/pruning.py --seeds 0 1 2

Each trial trains scikit-learn's MLPClassifier on its digits for 81 epochs, and reports only the step and the loss on
held-out images. Hosts read reports once a second, so the pruned run pauses until each step has lasted `--step-s`.
Optuna gets the curves of the unpruned run, one trial after the other, and stops each without delay. Makes
`.venv-peers`. Prints two JSON lines for each seed.
"""

from __future__ import annotations

import argparse
import random
import time
from functools import partial
from typing import NamedTuple

from python_peers import enter_environment
from rows import print_row

TRIALS = STEPS = 81
SLOTS = 4


class Trial(NamedTuple):
    rate: float
    decay: float
    width: int
    momentum: float


def trials_of(seed: int) -> list[Trial]:
    draw = random.Random(seed).uniform
    return [
        Trial(10 ** draw(-4, 0), 10 ** draw(-6, 0), round(2 ** draw(3, 7)), draw(0, 0.95)) for _ in range(TRIALS)
    ]  # fmt: skip


def train(trial: Trial, step_s: float = 0.0) -> list[float]:
    """Returns the loss after each epoch. Equal trials give equal losses."""
    import numpy as np
    from sklearn.datasets import load_digits
    from sklearn.neural_network import MLPClassifier

    import depalma

    images, digits = load_digits(return_X_y=True)
    order = np.random.default_rng(0).permutation(len(digits))
    images, digits = images[order] / 16, digits[order]
    model = MLPClassifier(
        (trial.width,), solver="sgd", learning_rate_init=trial.rate, alpha=trial.decay, momentum=trial.momentum,
        batch_size=128, random_state=0,
    )  # fmt: skip
    losses = []
    for step in range(1, STEPS + 1):
        due = time.monotonic() + step_s
        model.partial_fit(images[500:], digits[500:], classes=range(10))
        chances = model.predict_proba(images[:500])[range(500), digits[:500]]
        losses.append(float(-np.log(chances.clip(1e-12)).mean()))
        time.sleep(max(0.0, due - time.monotonic()))
        depalma.report(step=step, loss=losses[-1])
    return losses


def with_optuna(curves: list[list[float]]) -> tuple[int, float]:
    """Returns the steps that Optuna's pruner lets run with its defaults, and the best final loss."""
    import optuna

    def objective(trial: optuna.Trial) -> float:
        for step, loss in enumerate(curves[trial.number], 1):
            trial.report(loss, step)
            if step < STEPS and trial.should_prune():
                raise optuna.TrialPruned
        return loss

    optuna.logging.set_verbosity(optuna.logging.WARNING)
    study = optuna.create_study(pruner=optuna.pruners.SuccessiveHalvingPruner())
    study.optimize(objective, n_trials=len(curves))
    return sum(len(trial.intermediate_values) for trial in study.trials), study.best_value


def steps_without_delay(curves: list[list[float]]) -> int:
    """Returns the steps that the rule of `prune` lets run if each trial stops at the report by which it is judged."""
    from depalma.model.submission.pruning import Ladder, rung_of

    ladder, waiting, total = Ladder(), list(range(len(curves))), 0
    running: dict[int, int] = {}
    while waiting or running:
        while waiting and len(running) < SLOTS:
            running[waiting.pop(0)] = 1
        for trial, step in list(running.items()):
            total, running[trial] = total + 1, step + 1
            rungs = ((rung_of(step, None), curves[trial][step - 1]),)
            if ladder.enter(trial, rungs, highest_wins=False, has_succeeded=step == STEPS) or step == STEPS:
                del running[trial]
    return total


def measure(seed: int, step_s: float) -> None:
    import depalma

    trials, one_thread = trials_of(seed), {"OMP_NUM_THREADS": "1"}
    with depalma.LocalCluster(masters=3, agents=2, slots=SLOTS // 2) as cluster, cluster.client() as client:
        curves = list(client.map(train, trials, env=one_thread).results())
        tasks = client.map(partial(train, step_s=step_s), trials, env=one_thread, prune="loss").wait().tasks()
    last = [task.progress.values for task in tasks]
    finished = [values["loss"] for task, values in zip(tasks, last, strict=True) if task.state == "succeeded"]
    steps = sum(values["step"] for values in last)
    peer_steps, peer_loss = with_optuna(curves)
    work, total = f"{TRIALS} trials with `prune`, seed {seed}", TRIALS * STEPS
    note = f"at {step_s} s a step; {steps_without_delay(curves) / total:.1%} if trials were stopped without delay"
    print_row(f"{work}: steps that ran", "%", 100 * steps / total, {"Optuna": 100 * peer_steps / total}, note=note)
    unpruned = min(curve[-1] for curve in curves)
    print_row(f"{work}: best loss", "loss", min(finished), {"Optuna": peer_loss, "unpruned": unpruned})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, nargs="+", default=[0], help="each draws 81 configurations")
    parser.add_argument("--step-s", type=float, default=0.25)
    options = parser.parse_args()
    enter_environment()
    for seed in options.seeds:
        measure(seed, options.step_s)


if __name__ == "__main__":
    main()
