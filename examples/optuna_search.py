"""Optuna chooses the parameters of trials and which of them to stop. The cluster runs and prunes them.

This program must stay alive during the search. With `client.map(train, rates, prune="loss")` the masters do without it.
"""

import argparse
import time
from functools import partial

import numpy as np
import optuna

import depalma

STEPS = 40


def train(rate: float, pause_s: float) -> float:
    """Fits a curve by gradient descent, and returns its loss. It knows nothing of Optuna."""
    x = np.linspace(-1, 1, 200)
    powers, y, weights = np.vander(x, 6), np.sin(3 * x), np.zeros(6)
    for step in range(1, STEPS + 1):
        error = powers @ weights - y
        weights -= rate * 2 * powers.T @ error / x.size
        loss = float(np.mean(error**2))
        depalma.report(step=step, loss=loss)
        time.sleep(pause_s)
    return loss


def follow(client: depalma.Client, study: optuna.Study, trial: optuna.Trial, job: depalma.JobHandle) -> bool:
    """Tells Optuna what a trial has reported, and prunes its task if Optuna says so. Returns whether it has ended."""
    (task,) = job.tasks()
    if task.state == "succeeded":
        study.tell(trial, next(job.results()))
    elif task.finished_at is not None:
        study.tell(trial, state=optuna.trial.TrialState["PRUNED" if task.state == "pruned" else "FAIL"])
    elif task.progress is not None:
        known = study.trials[trial.number].intermediate_values
        for line in job.curves(0).tasks[0].lines[-1:]:
            for _, loss, step, _ in line.curves.get("loss", []):
                if step not in known:
                    trial.report(loss, int(step))
        if trial.should_prune():
            client.prune_tasks(task.id)
    return task.finished_at is not None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=12)
    parser.add_argument("--at-once", type=int, default=4)
    parser.add_argument("--pause", type=float, default=0.1, help="seconds after each step, to imitate a large model")
    options = parser.parse_args()

    pruner = optuna.pruners.MedianPruner(n_startup_trials=2)
    study = optuna.create_study(sampler=optuna.samplers.TPESampler(seed=0), pruner=pruner)
    running: dict[optuna.Trial, depalma.JobHandle] = {}
    with depalma.Client() as client:
        while running or len(study.trials) < options.trials:
            while len(running) < options.at_once and len(study.trials) < options.trials:
                trial = study.ask()
                rate = trial.suggest_float("rate", 0.001, 0.5, log=True)
                running[trial] = client.map(partial(train, pause_s=options.pause), [rate], name=f"trial-{trial.number}")
            time.sleep(0.5)
            running = {trial: job for trial, job in running.items() if not follow(client, study, trial, job)}
    pruned = study.get_trials(states=[optuna.trial.TrialState.PRUNED])
    print(f"best loss {study.best_value:.4f} with {study.best_params}; {len(pruned)} of {options.trials} were pruned")


if __name__ == "__main__":
    main()
