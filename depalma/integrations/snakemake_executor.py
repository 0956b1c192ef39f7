"""`snakemake --executor depalma`: each job of a workflow is a job of the cluster."""

import asyncio
import os
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Optional
from uuid import uuid4

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.settings import CommonSettings, ExecutorSettingsBase, SharedFSUsage

import depalma
from depalma.errors import DepalmaError, NoLeader
from depalma.integrations.unfinished_jobs import unfinished_jobs

_POLL_S = 0.5  #: a poll lists the jobs of the run, a thousand a request
_ERROR_LINES = 30

common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=True,
    pass_envvar_declarations_to_cmd=False,  # secrets belong in the job's environment, not in its command line
    auto_deploy_default_storage_provider=False,
)


@dataclass
class ExecutorSettings(ExecutorSettingsBase):  # type: ignore[misc]
    """Snakemake's options `--depalma-…`. It reads these annotations, and knows only `Optional`."""

    context: Optional[str] = field(default=None, metadata={"help": "The cluster; by default the current one."})  # noqa: UP045


def job_options(threads: int, resources: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options of a job for a rule's threads and resources."""
    options: dict[str, Any] = {"cpus": max(1, threads)}
    for resource, option, factor in (
        ("mem_mb", "memory", 1_000_000),
        ("runtime", "timeout_s", 60),
        ("gpu", "gpus", 1),
        ("depalma_priority", "priority", 1),
    ):
        if isinstance(amount := resources.get(resource), int):  # what Snakemake does not know yet is a text
            options[option] = amount * factor
    if group := resources.get("depalma_group"):
        options["group"] = str(group)
    if labels := resources.get("depalma_labels"):
        options["labels"] = str(labels).split()
    return options


class Executor(RemoteExecutor):  # type: ignore[misc]
    """Submits Snakemake's jobs, and tells it how they ended."""

    def __post_init__(self) -> None:
        """Connects to the cluster, and chooses the tag of this run's jobs. Snakemake calls this after its own setup."""
        self._tag = f"snakemake-{uuid4().hex[:8]}"
        self._unfinished: set[int] = set()
        try:
            self._client = depalma.Client(context=self.executor_settings.context)
        except DepalmaError as error:
            raise WorkflowError(str(error)) from None
        self.logger.info(f"The jobs of this run: depalmactl jobs --tag {self._tag}")

    def run_job(self, job: Any) -> None:
        """Submits one job, or one group of jobs."""
        shared = self.workflow.storage_settings.shared_fs_usage
        env = dict(self.envvars())
        if SharedFSUsage.SOFTWARE_DEPLOYMENT in shared:  # rules expect the programs of the active environment
            env.setdefault("PATH", os.environ.get("PATH", os.defpath))
        try:
            handle = self._client.command(
                ["/bin/sh"],
                stdin=f"{{ {self.format_job_exec(job)}\n}} </dev/null\n".encode(),  # longer than an argument may be
                cwd=self.workflow.workdir_init if SharedFSUsage.SOURCES in shared else "",
                name=job.name[:100],
                tags=[self._tag],
                env=env,
                **job_options(job.threads, dict(job.resources.items())),
            )
        except (DepalmaError, ValueError) as error:
            raise WorkflowError(f"rule {job.name} was not submitted: {error}") from None
        self._unfinished.add(handle.id)
        self.report_job_submission(SubmittedJobInfo(job, external_jobid=str(handle.id)))
        self.logger.info(f"Job {job.jobid} is job {handle.id} of the cluster.")

    async def check_active_jobs(self, active_jobs: list[Any]) -> AsyncIterator[Any]:
        """Reports the jobs that have ended, and yields the others."""
        waiting = {int(info.external_jobid): info for info in active_jobs}
        try:
            for job_id in waiting.keys() - unfinished_jobs(self._client, self._tag) if waiting else ():
                self._report(job_id, waiting[job_id])
                del waiting[job_id]
        except NoLeader as error:
            self.logger.info(f"Waiting for the cluster: {error}")
        for info in waiting.values():
            yield info

    async def sleep(self) -> None:
        """Pauses between two polls."""
        await asyncio.sleep(_POLL_S)

    def cancel_jobs(self, active_jobs: list[Any]) -> None:
        """Cancels the jobs of this run; `active_jobs` lacks those that are being polled at this moment."""
        if unfinished := list(self._unfinished):
            self._client.cancel(*unfinished)

    def shutdown(self) -> None:
        """Stops polling the jobs, and closes the client."""
        super().shutdown()
        self._client.close()

    def _report(self, job_id: int, info: Any) -> None:
        """Tells Snakemake how a job has ended, for a failure with the task's error and the end of its stderr."""
        job = self._client.job(job_id)
        if job.state == "succeeded":
            self.report_job_success(info)
        else:
            try:
                (task,) = job.tasks()
                lines = [task.error, *job.logs(stream="stderr", tail=_ERROR_LINES).splitlines()]
            except DepalmaError as error:
                lines = [str(error)]
            self.report_job_error(info, msg="\n".join([f"Job {job_id} of the cluster: {job.state}.", *lines, ""]))
        self._unfinished.discard(job_id)
