"""The keywords by which Python programs say what a job needs. The manual's reference is made from these docstrings."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, TypedDict


class ChangeOptions(TypedDict, total=False):
    """Options of every job that `set_jobs` and `retry` can change too. There, what is not given stays as it is, and 0
    or an empty value lifts a limit. Times are in seconds. A size is a number of bytes, or a text such as `"2G"`."""

    cpus: float
    """CPUs for each task. Default: 1."""
    memory: int | str
    """The memory that a task needs and may use. With a range such as `"4G..32G"`, a task that runs out of memory runs
    again with twice as much. Default: no limit."""
    gpus: float
    """GPUs for each task. A number below 1, in hundredths, is a part of a shared GPU. Default: 0."""
    gpu_memory: int | str
    """So much of the memory of a shared GPU, such as `"20G"`. With `gpus`, each whole GPU has at least this much.
    Default: any GPU."""
    gpu_model: str
    """Words of the GPU's name, such as `"a100"`, or several models: `"a100,h100"`. Default: any GPU."""
    keep: bool
    """Keeps the job with its outputs, checkpoint and code, even when the store needs room. This can also be set, and
    taken back, after the job has ended. Default: False."""
    share: Sequence[str]
    """The users who may `forward` the job's `ports`, or `["all"]`. Default: nobody else."""
    readers: str | Sequence[str]
    """The users who may read the job's command, output, results and files, such as `["ann", "bob"]` or `"all"`. This
    can also be set, and taken back with `[]`, after the job has ended. Default: nobody else."""
    resources: Mapping[str, int]
    """Countable resources of the host, such as `{"licence": 1}`. Default: none."""
    timeout_s: float
    """An attempt that runs longer is ended. Default: no limit."""
    group: str
    """Use only the hosts of this group. Default: any host."""
    on_host: str
    """Use only this host. Default: any host."""
    labels: Sequence[str]
    """Rules that the labels of a host must meet, such as `"disk=ssd"` or `"ram_gb>64"`. Default: none."""
    max_running: int
    """How many of its tasks may run at once. Default: no limit."""
    retries: int
    """Further attempts after a task has failed or timed out. Default: 0."""
    priority: int
    """Jobs with a higher number go first. Default: 0."""
    start_at: float | datetime
    """The earliest start, in seconds since the epoch or as a time, which is local if it has no zone. Default: at
    once."""


class JobOptions(ChangeOptions, total=False):
    """Options of every kind of job: those of `ChangeOptions`, and these."""

    # Who and what
    name: str
    """The name in lists of jobs. Default: that of the program or function."""
    user: str
    """Whose job it is. Default: the user of your token, or your login name."""
    tags: Sequence[str]
    """Words by which jobs can be found, limited and accounted for. Default: none."""
    env: Mapping[str, str]
    """Further environment variables. No view shows their values, but `run_here` gets them. Default: none."""
    mail_type: str | Sequence[str]
    """The events at which mail is sent, as in Slurm, such as `["end", "fail"]` or `"end,fail"`. Default: none."""
    mail_user: str | Sequence[str]
    """The addresses that get the mail. Default: the job's user."""
    code_index: int
    """The version of the code log that tasks import from. Default: the newest at submission."""

    # Source and packages
    project: str | os.PathLike[str] | bool
    """A directory, such as `"."`: tasks run in a snapshot of it, with its Python and packages. `"installed"` takes the
    packages that this program has, and False gives the job no project. Default: the client's project."""
    packages: Sequence[str]
    """Further packages to install, such as `["scipy>=1.14"]`. Default: none."""
    python: str | os.PathLike[str]
    """The path of a Python that the hosts share, with which nothing is installed; or a version such as `"3.12"`.
    Default: the project's version, or else the agent's Python."""
    image: str | os.PathLike[str]
    """A container image to run in: a name such as `"python:3.12"`, or a file of `docker save`. A project then uses the
    image's packages. An empty text means none. Default: the client's image."""
    entrypoint: str
    """For a command: a program that replaces the entry point of the image, as with `docker run --entrypoint`. An empty
    text means none. Default: the image's."""

    # Resources of each task
    idle_gpu_s: float
    """A task that leaves its GPUs unused for this long is warned, and then fails. Default: no limit."""
    alternatives: Sequence[Mapping[str, Any]]
    """Other requests with which a task may run, the best first, such as `[{"cpus": 16}]`. Default: none."""

    # Limits of each task
    grace_s: float
    """The time between SIGTERM and SIGKILL when a task is ended. Default: 5."""
    cpu_time_s: float
    """The CPU time of all processes of a task together. Default: no limit."""
    max_processes: int
    """How many processes a task may have at once. Default: no limit."""
    max_files: int
    """How many files each process may have open at once. Default: the host's limit."""
    max_output: int | str
    """The size of stdout and stderr together, beyond which the task is ended. Default: no limit."""
    scratch: int | str
    """The disk space of the scratch directory. Default: no limit."""
    isolate: bool
    """Whether each call of a function gets a process of its own. Default: False."""

    # Where tasks run
    prefer: Sequence[str]
    """Rules as for `labels`. Hosts that meet more of them come first. Default: none."""
    pack: bool
    """Whether to fill one host after the other, instead of spreading the tasks. Default: False."""
    hosts: int
    """Run the command, or each item of a map, on this many hosts at once, with one task on each. The tasks get each
    other's addresses, and the variables of `torch.distributed`. Default: one task."""
    gang: int | str
    """This many tasks start together, or none of them does. `"all"` means the whole job. Default: each task starts
    alone."""

    # When tasks run
    preempt: bool
    """Whether the job may evict restartable tasks of a lower priority. Default: False."""
    limits: Mapping[str, int]
    """For each tag, how many tasks with it may run at once in the whole cluster. Default: none."""
    hold: bool
    """Whether the job waits until it is released. Default: False."""
    open: bool
    """Whether `job.add` may add tasks until `job.close` is called. Default: False."""
    start_within_s: float
    """The job is cancelled if none of its tasks has started after this time. Default: it waits."""
    task_start_within_s: float
    """A task is cancelled if it has no host after this time. Default: it waits."""
    after: object
    """One or several jobs, by id or handle, that must succeed first. `"42:fail"` waits for a failure, and `"42:any"`
    for any end. Default: none."""
    after_each: object
    """As `after`, but each task waits only for its partners there: by name, or in an array by index. Default: none."""

    # Files
    inputs: Sequence[str | os.PathLike[str]]
    """Files and directories to put into the scratch directory. `"PATH=NAME"` renames one. `"job:42"` waits for
    that job and brings its files; `"job:42.7"` does so for one task. A name may stand for the id. Default: none."""
    data: Sequence[str]
    """Names of data sets, which tasks find as read-only directories; `NAME=PATH` says where.
    `hf://ORG/NAME[@REVISION]` is a model of the Hugging Face Hub, and `/PATTERN` after that takes only some of its
    files. Default: none."""
    each_file: str
    """For a command: a task for each file that matches here, in the results of a job or in a data set: `"raw/*.fq"`,
    `"job:split/shards/*.txt"`, `"data:corpus/**/*.txt"`. It gets only that file, at `{}`. Default: none."""
    by: str
    """For a command with items: the column, or a text such as `"{sample}_{lane}"`, for each value of which there is a
    task. The value is the task's name. Default: the first columns that tell the rows apart."""
    outputs: Sequence[str]
    """Patterns of the files to keep; the cluster stores them if the task succeeds.

    `task.outputs()` fetches them. Default: none."""
    reuse: bool
    """Whether a task that equals an earlier one with this option takes its result, and does not run. Default: False."""
    no_reuse: bool
    """Like `reuse`, but every task runs, and `job.explain()` then says which files differ from those that it would have
    taken. A copy is sealed only if its job was. Default: False."""
    reads: str | os.PathLike[str] | Sequence[str | os.PathLike[str]]
    """Files or directories of a shared disk that tasks with `reuse` may read, which are otherwise sealed. They count by
    their names, sizes and times. With `{}`, each command of a map has its own. Default: none."""
    uses: str | Sequence[str]
    """Patterns of the only files of the project that the job gets, so that `reuse` ignores changes of the others.
    Default: all."""
    stdin: str | os.PathLike[str] | bytes
    """What each task of a command reads: a file on this machine, or the bytes themselves. Default: nothing."""
    stdout: str | os.PathLike[str]
    """A file on the host that gets a command's standard output. A relative path starts at `cwd`, or else at your
    current directory, unless `outputs` or `checkpoint` takes the file from the scratch directory.
    Default: it is kept for `logs`."""
    stderr: str | os.PathLike[str]
    """As `stdout`, but for the standard error. Default: it is kept for `logs`."""

    # After a failure
    backoff_s: float
    """The pause before the next attempt. It doubles each time, up to an hour. Default: from 0.1 up to 30."""
    retry_exit_codes: Sequence[int]
    """Retry a command only after these exit codes. Signal n is 128 + n. Default: any."""
    timeout_retries: int
    """Further attempts after a timeout. Default: timeouts count among `retries`."""
    lost_retries: int
    """Further attempts after the loss of a host. Default: any number, until 50 quick losses in a row."""
    restartable: bool
    """Whether a task may run again when its host was lost. Default: True."""

    # Servers
    ports: str | Sequence[str]
    """Names of ports. For `"web"`, each task gets a free port in `DEPALMA_PORT_WEB`, and as `{port}` in its command.
    `Client.forward` reaches it. Default: none."""
    terminal: bool
    """Whether a command runs on a terminal, to which `Client.attach` and `depalmactl attach` lead. Default: False."""
    idle_s: float
    """A task that nobody uses, and that does no work, is cancelled after this long and a warning. Default: never."""

    # Long tasks
    prune: str
    """Stops the tasks whose reported value falls behind: `"loss"`, or `"-accuracy"`. Default: all run to their end."""
    survive_s: float
    """How long an attempt may go on without a leader. Default: a quarter of the time that it has run, up to 30
    minutes."""
    checkpoint: str | os.PathLike[str]
    """A directory in the scratch directory that follows the task to its next attempt. With `"ckpt=job:42"` it starts
    as the checkpoint of that job. Default: none."""
    checkpoint_every_s: float
    """Make a version of the checkpoint this often, once its files have stopped changing. Default: never."""
    checkpoint_exit_code: int
    """If a command exits with this code, a version of its checkpoint is made, and it runs again. Default: none."""
    signal: str | int
    """The warning before an eviction or the time limit. `"USR1@120"` sends SIGUSR1 two minutes before. Default:
    none."""
    resume_on_timeout: int
    """How many times a task is queued again at its time limit, without using a retry. Default: 0."""


class FunctionOptions(JobOptions, total=False):
    """Options of a job of functions, beside those of every job."""

    cwd: str | os.PathLike[str]
    """The directory in which tasks run. `"."` is the caller's. Default: a scratch directory; for an executor, the
    caller's if hosts share it."""
    echo: bool | None
    """Whether what tasks print is shown here. Default: the client's `echo` decides."""
    preload: str | Sequence[str]
    """Modules that a worker imports before its first call. With `isolate`, no call then pays for their import.
    Default: none."""
    durable: bool
    """Whether each call is a task in the log, so that it and its result outlive the program. If not, the program sends
    the calls to the hosts itself, which is much faster. Their values stay in memory there, are computed again if they
    are lost, and end with the program. Default: True, except for joblib and Dask."""
