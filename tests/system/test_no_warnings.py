"""Ordinary, correct work gets no warning: not at its submission, not in its logs, and not in the views of its jobs."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.warnings import warnings_in, warnings_of_jobs
from tests.system.one_master import cluster_of_two_hosts  # noqa: F401

FILES = {
    "words.txt": "one two\nthree\n",
    "data/a.txt": "1\n",
    "data/b.txt": "2\n",
    "runs.csv": 'name,layers\nsmall,8\nwide,"64,32"\n',
    "lib.sh": 'greet() { echo "hello $1"; }\n',
    "uses_lib.sh": "#!/bin/bash\nset -euo pipefail\nsource ./lib.sh\ngreet lab > greeting\n",
    "cleans_up.sh": """#!/bin/bash
set -e
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
echo 1 | tee "$work/x"
""",
    "monitored.sh": "#!/bin/bash\nwhile sleep 1; do :; done &\necho trained\n",
    "model.py": "def score(rate):\n    return rate * 2\n",
    "train.py": "import depalma, model\ndepalma.report(loss=model.score(0.25))\nprint(model.score(2))\n",
    "resumes.sh": """#!/bin/bash
set -e -o pipefail
step=$(($(cat ckpt/step 2>/dev/null || echo 0) + 1))
echo "$step" >> steps.log
echo "$step" > ckpt/step
[ "$step" = 3 ] || exit 85
""",
    "evicted.sh": """#!/bin/bash
set -e -o pipefail
[ ! -f ckpt/state ] || exec cat ckpt/state
trap 'stop=1' TERM
until [ -n "${stop:-}" ]; do sleep 0.1; done
echo resumed > ckpt/state
exit 85
""",
    "graph.yaml": """jobs:
  make:
    command: echo 3 > number
    outputs: [number]
  use:
    command: cat number
    inputs: ["job:make"]
""",
    "centre.sbatch": """#!/bin/bash -l
#SBATCH --job-name=solver
#SBATCH --account=physics
#SBATCH --partition=compute
#SBATCH --qos=normal
#SBATCH --nodes=1
#SBATCH --ntasks=2
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --mem-per-cpu=200M
#SBATCH --time=0-00:10:00
#SBATCH --output=%x.out
cd "$SLURM_SUBMIT_DIR"
export OMP_NUM_THREADS=$SLURM_CPUS_PER_TASK
srun --cpu-bind=cores --mem=100M echo step
""",
    "exclusive.sbatch": "#!/bin/bash\n#SBATCH --exclusive\n#SBATCH -t 5\n#SBATCH -o alone.out\necho alone\n",
    "array.sbatch": """#!/bin/bash
#SBATCH -a 1-2%2
#SBATCH -o part_%a.out
sed -n "${SLURM_ARRAY_TASK_ID}p" words.txt
""",
    "pool.py": """import depalma, glob, tempfile
def size(path):
    with tempfile.NamedTemporaryFile() as copy, open(path, "rb") as file:
        return copy.write(file.read())
with depalma.Executor(2) as executor:
    print(sum(executor.map(size, glob.glob("data/*"))))
""",
    "calls.py": """import depalma, model
with depalma.Client() as client:
    print(client.submit(model.score, 1).result(), *client.map(model.score, [2, 3], memory="500M").results())
""",
    "nested.py": """import depalma
def parent(number):
    with depalma.Client() as client:
        return client.submit(abs, number).result()
with depalma.Client() as client:
    print(client.submit(parent, -4).result())
""",
}

#: What a user types, with `d` for depalmactl, and what that prints.
WORK = {
    "words": ("d run -- echo hello", "hello"),
    "a line of Bash": ("d run 'for n in {1..2}; do [[ $n ]] && echo $n; done | paste -s'", "1\t2"),
    "a handled failure": ("d run --checkpoint ckpt 'echo 1 > ckpt/n; false || echo later'", "later"),
    "a script that sources its neighbour": ("d run uses_lib.sh; cat greeting", "hello lab"),
    "a script with an exit trap": ("d run --checkpoint ckpt cleans_up.sh", "1"),
    "a monitor in the background": ("d run monitored.sh", "trained"),
    "a Python script with its module": ("d run train.py", "4"),
    "a project": ("d run --project . -- python train.py", "4"),
    "a loop that reads": ("while read -r line; do d run -- echo $line; done < words.txt", "one two\nthree"),
    "a loop behind a pipe": ("cat words.txt | while read -r line; do d run -- echo $line; done", "one two\nthree"),
    "piped input": ("cat words.txt | d run -i -- wc -w", "3"),
    "a file as input": ("d run --stdin words.txt -- wc -l", "2"),
    "limits": ("d run --memory 200M --timeout 5m --cpu-time 1m -- echo within", "within"),
    "variables": ("d run --env COLOUR=red 'echo $COLOUR'", "red"),
    "inputs and outputs": (
        "d submit --wait --input data --output sum 'cat data/* > sum' >&2; d result last --output got >&2; cat got/sum",
        "1\n2",
    ),
    "a temporary file": ("d run --input words.txt 'sort words.txt > t; head -1 t; rm t'", "one two"),
    "an array": ("d submit --wait --array 1-3 'echo $DEPALMA_TASK_INDEX' >&2; d logs last.2", "2"),
    "a retry": ("d run --retries 1 'test $DEPALMA_ATTEMPT = 2 && echo second'", "second"),
    "files of another job": (
        "id=$(d submit -q --output n 'echo 5 > n'); d run --input job:$id -- cat n",
        "5",
    ),
    "a copy": ("d submit --wait -- echo old >&2; d submit --wait --like last -- echo new >&2; d logs last", "new"),
    "a data set": ("d data add numbers data >&2; d run --data numbers 'cat numbers/*'", "1\n2"),
    "a map": ("d map --wait 'echo {/.}' ::: data/a.txt data/b.txt >&2; d logs last.1", "b"),
    "a map of a table": ("d map --wait --csv runs.csv 'echo {name} {layers}' >&2; d logs last.1", "wide 64,32"),
    "a graph": ("d submit --wait -f graph.yaml >&2; d logs last", "3"),
    "two hosts": ("d submit --wait --hosts 2 'echo $RANK' >&2; d logs last.1", "1"),
    "a job that submits": ("d run 'depalmactl run -- echo inner'", "inner"),
    "resumed by its exit code": (
        "d submit --wait --in-scratch --checkpoint ckpt --checkpoint-exit-code 85 --output steps.log resumes.sh >&2; "
        "d result last --output got >&2; cat got/steps.log",
        "1\n2\n3",
    ),
    "resumed after its time limit": (
        "d submit --wait --checkpoint ckpt --checkpoint-exit-code 85 --timeout 3s --resume-on-timeout 9 evicted.sh"
        " >&2; d logs last",
        "resumed",
    ),
    "a script of a computing centre": ("d sbatch --wait centre.sbatch >&2; grep -c step solver.out", "2"),
    "a Slurm script by submit": ("d submit --wait exclusive.sbatch >&2; cat alone.out", "alone"),
    "a Slurm array": ("d sbatch --wait array.sbatch >&2; cat part_1.out part_2.out", "one two\nthree"),
    "sbatch with a line": ("d sbatch --wait -o wrapped.out --wrap 'echo wrapped' >&2; cat wrapped.out", "wrapped"),
    "srun": ("cat words.txt | d srun -p compute wc -l", "2"),
    "an executor": ("python pool.py", "4"),
    "calls and a map": ("python calls.py", "2 4 6"),
    "a call that calls": ("python nested.py", "4"),
}


@pytest.fixture(scope="module", autouse=True)
def _activated_environment():
    """Users and agents have Depalma's environment on their PATH, as the README says."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
        yield


@pytest.mark.parametrize("name", WORK)
def test_correct_work_gets_no_warning(name, client, environment, tmp_path) -> None:
    typed, printed = WORK[name]
    for path, text in FILES.items():
        (tmp_path / "work" / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "work" / path).write_text(text)
    earlier = {job.id for job in client.jobs()}

    done = subprocess.run(
        ["bash", "-e", "-c", f'd() {{ depalmactl "$@"; }}; {typed}'],
        cwd=tmp_path / "work",
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=100,
    )

    assert (done.returncode, done.stdout) == (0, f"{printed}\n"), done.stderr
    jobs = {job.id for job in client.jobs()} - earlier
    assert jobs
    assert warnings_in(done.stderr) + warnings_of_jobs(client, jobs) == []
    assert [line for file in tmp_path.glob("work/*.out") for line in warnings_in(file.read_text())] == []
