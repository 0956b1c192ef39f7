"""A user's second week in a real terminal. A year later, she finds the best model, gets it, and runs it again.

In between, all machines are lost, the cluster is restored, and its leader is killed. The week lies in the past, rather
than the year in the future, since the times of files come from the kernel's clock.
"""

from __future__ import annotations

import csv
import os
import shutil
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

from depalma import LocalCluster
from tests.support.package_server import project_with, serving
from tests.support.shifted_clock import shifted_clock
from tests.system.calm import CALM, START_S
from tests.system.tmux import Terminal, found

YEAR_S = 370 * 86_400
HISTORY_JOBS = 20
TRAINING = """
import pathlib, sys
import depalma, optimizer
rate = float(sys.argv[2])
if rate > 1:
    sys.exit("diverged")
depalma.report(loss=abs(rate - 0.25))
pathlib.Path("model.txt").write_text(f"first recipe, rate {rate}")
"""
ARRAY_SCRIPT = """#!/bin/sh
#SBATCH --array=1,2,4
#SBATCH --output=part-%a.txt
echo "part $SLURM_ARRAY_TASK_ID"
"""
MAKE_LAB = """
import pathlib, sys
from depalma.deploy.local.directory import make
make(pathlib.Path(sys.argv[1]), masters=3, agents=1, slots=3)
"""
BEST_MODEL = "first recipe, rate 0.3"


def start_lab(directory: Path) -> LocalCluster:
    # Another process makes the certificates, so that they go by the clock of the masters.
    subprocess.run([sys.executable, "-c", MAKE_LAB, directory], check=True, timeout=60)
    settings = {**CALM, "history_jobs": HISTORY_JOBS}
    return LocalCluster(masters=3, agents=1, slots=3, directory=directory, settings=settings, start_s=START_S)


def laptop(cluster: LocalCluster, user: str, home: Path, wait_until) -> closing[Terminal]:
    (home / "work").mkdir(parents=True, exist_ok=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("DEPALMA_", "XDG_"))}
    environment |= {"DEPALMA_MASTERS": ",".join(cluster.masters), "DEPALMA_TOKEN_FILE": cluster.token_file}
    return closing(Terminal(environment | {"HOME": str(home), "LOGNAME": user}, home / "work", wait_until))


def best_task(ranking: str) -> str:
    return found(r"^ *(\d+\.\d+) ", ranking)


def sweep_twice_and_evaluate_the_best(ann: Terminal, client) -> None:
    sweep = "--project . --output model.txt -- python train.py --lr {1} :::"
    ann.run(f"map --wait --name coarse {sweep} 0.01 0.3 9", code=1)
    ann.run(f"map --wait --name fine {sweep} 0.1 0.5")
    ann.run("retry coarse --memory 300M")
    assert [len(task.attempts) for task in client.job(1).wait(60).tasks()] == [1, 1, 2]
    assert best_task(ann.run("show fine coarse --sort loss")) == "1.1"
    assert BEST_MODEL in ann.run("run --input job:1.1 -- cat model.txt")


def change_one_step_of_a_pipeline(ann: Terminal, work: Path) -> None:
    ann.run("run --name fit --project . --output model.txt -- python train.py --lr 0.9")
    assert "first recipe" in ann.run("run --name score --input job:fit -- cat model.txt")
    (work / "train.py").write_text(TRAINING.replace("first", "second"))
    ann.run("run --like fit --project .")
    advice = found(r"(--input job:\w+)\W*$", ann.run("run --like score"))
    assert "second recipe" in ann.run(f"run --like score {advice}")


def run_an_old_array_script(ann: Terminal, work: Path) -> None:
    (work / "parts.sh").write_text(ARRAY_SCRIPT)
    ann.run("submit --wait --name parts parts.sh")
    assert (work / "part-4.txt").read_text() == "part 4\n"


def lose_all_machines_and_restore(lab: Path, saved: Path) -> None:
    for machine in ("m1", "m2", "m3", "h1"):
        subprocess.run(["chmod", "-R", "u+w", lab / machine], check=True)
        shutil.rmtree(lab / machine)
    restore = ["snapshot", "restore", saved, "-f", lab / "cluster.yaml"]
    subprocess.run([sys.executable, "-m", "depalma.ctl", *restore], check=True, timeout=60)


def let_the_leader_tidy_up(client, wait_until) -> None:
    """Runs more short jobs than the masters keep, so that the leader has to choose what it forgets."""
    short_jobs = [client.command(["true"]).wait(60) for _ in range(HISTORY_JOBS + 5)]
    wait_until(lambda: client.job(short_jobs[0].id).view().archived, timeout_s=90)


def find_fetch_and_repeat_the_best(ann: Terminal, work: Path) -> None:
    assert found(r"(coarse|fine|fit)", ann.run("jobs --all --sort loss")) == "coarse"
    ann.run("show fine coarse --sort loss -o csv > ranking.csv")
    rows = csv.DictReader((work / "ranking.csv").read_text().splitlines())
    assert [float(row["lr"]) for row in rows] == [0.3, 0.1, 0.01, 0.5, 9]
    best = best_task(ann.run("show fine coarse --sort loss"))

    ann.run(f"result {best} --output best")
    assert (work / "best/model.txt").read_text() == BEST_MODEL
    ann.run(f"result {best} --code --output code")
    assert (work / "code/train.py").read_text() == TRAINING

    ann.run(f"run --name again --like {best}")
    assert BEST_MODEL in ann.run("run --input job:again -- cat 0.3/model.txt")
    assert "second recipe" in ann.run("run --input job:fit -- cat model.txt")
    assert "depalmactl rm " in ann.run("usage --users")


@pytest.mark.timeout(600)
def test_the_best_model_is_found_fetched_and_trained_again(tmp_path, wait_until):
    lab, saved = tmp_path / "lab", tmp_path / "lab.snap"
    old_home, new_home, bobs_home = tmp_path / "old", tmp_path / "new", tmp_path / "bob"
    with serving() as packages:
        with shifted_clock(tmp_path, -YEAR_S), start_lab(lab) as cluster, cluster.client() as client:
            with laptop(cluster, "ann", old_home, wait_until) as ann:
                (old_home / "work/train.py").write_text(TRAINING)
                project_with(old_home / "work", packages.wheel("optimizer", "1"))
                sweep_twice_and_evaluate_the_best(ann, client)
                change_one_step_of_a_pipeline(ann, old_home / "work")
                run_an_old_array_script(ann, old_home / "work")
                ann.run(f"snapshot save --blobs {saved}")
            assert client.job(1).view().finished_at <= time.time() - YEAR_S
        shutil.rmtree(old_home)
        lose_all_machines_and_restore(lab, saved)

        with start_lab(lab) as cluster, cluster.client() as client:
            let_the_leader_tidy_up(client, wait_until)
            cluster.kill(cluster.leader())
            with laptop(cluster, "ann", new_home, wait_until) as ann:
                find_fetch_and_repeat_the_best(ann, new_home / "work")
            with laptop(cluster, "bob", bobs_home, wait_until) as bob:
                bob.run("result 1.1 --output from-ann")
                assert (bobs_home / "work/from-ann/model.txt").read_text() == BEST_MODEL
