"""`srun` outside of a job: submits one of a single step, and stays with it. Within a job it is steps/srun.py."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from pathlib import PurePath

from depalma.common.files import whole_files
from depalma.ctl.commands.submission.run import attend
from depalma.ctl.interruptions import attending
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import SRUN, STREAM_OPTIONS, is_file_of_srun, streams_of_srun
from depalma.ctl.slurm.outside_image import IN_SUBMIT_DIRECTORY, host_files, outside_image, start_of
from depalma.ctl.slurm.sbatch import job_of
from depalma.ctl.spec.job_options import stored
from depalma.ctl.spec.post_job import post_job
from depalma.ctl.spec.script import Script
from depalma.model.attempts.shell_variables import EXEC
from depalma.model.submission.slurm_scripts import LOAD_FUNCTIONS, stream_word

OPTIONS = SRUN
#: Defines `EXEC`.
_LOAD_EXEC = '. "$DEPALMA_SCRATCH/.depalma/slurm/exec.sh"'
_OF_THE_STEP = ("label", "output", "error", "input", "open-mode", "mpi", "kill-on-bad-exit", "unbuffered")
_ASK_FOR_GPUS = frozenset({"gpus", "gpus-per-node", "gpus-per-task", "gres"})
_DIRECTORY_MISSING = "srun: error: the host lacks your directory; give the files of the streams by absolute paths"
#: With --pty there is no step, and the only task has the terminal.
_NOT_WITH_PTY = frozenset({"label", *STREAM_OPTIONS})


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """Run a command on the cluster, print its output, and exit with its code; --pty gives it your terminal."""
    if not words:
        raise ValueError("No command given to execute")
    session = lab.session
    if "SLURM_JOB_ID" not in os.environ:  # Within a job, these variables describe that job.
        of_variables = SRUN.in_environment(os.environ)
        if options.keys() & _ASK_FOR_GPUS:
            of_variables = {name: value for name, value in of_variables.items() if name not in _ASK_FOR_GPUS}
        options = of_variables | options
    if "chdir" in options and "container-image" in options:  # Their directories have to be mounted.
        options = options | streams_of_srun(options, os.getcwd())
    given, options = options, {name: value for name, value in options.items() if name not in _OF_THE_STEP}
    if "pty" in given and (rivals := given.keys() & _NOT_WITH_PTY):
        raise ValueError(f"--pty starts one task on your terminal; leave out --{', --'.join(sorted(rivals))}")
    text = 'exec "$@"' if "pty" in options else _step_line(given)
    options = {"job-name": PurePath(words[0]).name, "no-requeue": ""} | options
    # The comment names the functions that have to be sent along.
    spec = job_of(lab, Script(f"{text} # {' '.join(' '.join(words).split())}\n", name="srun"), options, words)
    if spec is None:
        return 0
    if "container-image" in given:
        spec["outside_image"] = outside_image(given, start_of(spec))
    if "pty" in options:
        from depalma.ctl.interactive import run_interactive

        return run_interactive(session, spec)
    if data := _stdin(given.get("input", "all")):
        spec["stdin"] = stored(session, data)
    job = post_job(session, spec)
    session.quiet = "quiet" in options
    with attending(session, job):
        return attend(session, job)


def _step_line(options: dict[str, str]) -> str:
    """Returns the job's shell line, which starts the command by the srun within the job, with the step's options."""
    words = {
        name: shlex.quote(f"--{name}={options[name]}".removesuffix("=")) for name in _OF_THE_STEP if name in options
    }
    files = [name for name in STREAM_OPTIONS if is_file_of_srun(options.get(name, ""))]
    streams = files if "container-image" in options else []
    outside = host_files(options, options.get("chdir") or IN_SUBMIT_DIRECTORY) if streams else {}
    for name in streams:
        words[name] = f"--{name}={stream_word(name, os.path.expanduser(options[name]), outside.get(name))}"
    srun = f"{EXEC} srun"
    if "chdir" in options and streams_of_srun(options, os.getcwd()):
        check = f"[ -d {shlex.quote(os.getcwd())} ] || {{ echo {shlex.quote(_DIRECTORY_MISSING)} >&2; exit 1; }}"
        srun = f'{check}; cd "$SLURM_SUBMIT_DIR" && {EXEC} srun --chdir="$OLDPWD"'
    line = f'{_LOAD_EXEC}; {srun} --export=ALL {" ".join(words.values())} -- "$@"'
    return f"{LOAD_FUNCTIONS}; {line}" if streams else line


def _stdin(readers: str) -> bytes:
    """Returns the input to send with the job: all of stdin, unless that is a terminal or --input leaves it unread."""
    if is_file_of_srun(readers) or readers.lower() == "none" or stat.S_ISCHR(os.fstat(sys.stdin.fileno()).st_mode):
        return b""
    return whole_files.read_or_stdin("-", whole_files.STDIN_BYTES)
