"""Optuna chooses the parameters of trials and which of them to stop. The cluster runs and prunes them.

Run it here, or as a job that needs no laptop and goes on when its host is drained or lost:

    depalmactl submit --with optuna --checkpoint study optuna_search.py
"""

import argparse
import os
import pickle
import time
from functools import partial
from pathlib import Path

import numpy as np
import optuna

import depalma

STEPS = 40
SAVED = Path(os.environ["DEPALMA_CHECKPOINT"], "study.pickle") if "DEPALMA_CHECKPOINT" in os.environ else None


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


def load() -> tuple[optuna.Study, list[optuna.Trial]]:
    """Returns the study of the checkpoint with its running trials, or else a new one."""
    if SAVED and SAVED.exists():
        return pickle.loads(SAVED.read_bytes())
    pruner = optuna.pruners.MedianPruner(n_startup_trials=2)
    return optuna.create_study(sampler=optuna.samplers.TPESampler(seed=0), pruner=pruner), []


def save(study: optuna.Study, running: list[optuna.Trial]) -> None:
    """Commits the study. Unlike Optuna's databases, a pickle has the state of the sampler too."""
    if SAVED:
        SAVED.write_bytes(pickle.dumps((study, running)))
        depalma.checkpoint()


def job_of(client: depalma.Client, trial: optuna.Trial, pause_s: float) -> depalma.JobHandle:
    """Returns the job of a trial, and submits it unless an earlier attempt of this program has."""
    name, tag = f"trial-{trial.number}", trial.study.study_name
    if found := client.jobs(name=name, tag=tag, all=True):
        return client.job(found[0].id)
    return client.map(partial(train, pause_s=pause_s), [trial.params["rate"]], name=name, tags=[tag])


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

    study, resumed = load()
    with depalma.Client() as client:
        running = {trial: job_of(client, trial, options.pause) for trial in resumed}
        while running or len(study.trials) < options.trials:
            while len(running) < options.at_once and len(study.trials) < options.trials:
                trial = study.ask()
                trial.suggest_float("rate", 0.001, 0.5, log=True)
                save(study, [*running, trial])  # Before its job exists, so that a later attempt knows every job.
                running[trial] = job_of(client, trial, options.pause)
            time.sleep(0.5)
            running = {trial: job for trial, job in running.items() if not follow(client, study, trial, job)}
    save(study, [])
    pruned = study.get_trials(states=[optuna.trial.TrialState.PRUNED])
    print(f"best loss {study.best_value:.4f} with {study.best_params}; {len(pruned)} of {options.trials} were pruned")


if __name__ == "__main__":
    main()
