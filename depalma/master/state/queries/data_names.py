"""Says what a blob is to the task that needs it, in the words of its user. [pure]"""

from __future__ import annotations

from typing import NamedTuple

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import checkpoint_owner
from depalma.master.state.queue.sources import outcome_of
from depalma.master.state.snapshot.new_cluster import blobs_of_spec
from depalma.master.state.steps import Steps, batches
from depalma.model.api.quotes import Quotes
from depalma.model.jobs import script_of


class DataName(NamedTuple):
    """A blob that a task needs."""

    kind: str  #: such as `data set` or `its checkpoint`
    remedy: str = "submit the job anew"  #: if the blob is lost
    is_shared: bool = False  #: all tasks of the job need it
    name: str = ""  #: of a data set; only readers of the job may see it

    def words(self, quotes: Quotes) -> str:
        """Returns what the blob is called in a sentence, such as `data set images`."""
        return f"{self.kind} {quotes.of_job(self.name)}" if self.name else self.kind


def data_name(state: ClusterState, job: Job, index: int, digest: str) -> Steps[DataName | None]:
    """Returns what a blob is to the task that needs it, in its user's words, and what to do if it is lost.

    Returns None if the state has no name for the blob, as for the attachments of a call.
    """
    spec = job.spec
    if job.resumption is not None and digest in job.resumption.digests_for(checkpoint_owner(job, index)):
        return DataName("its checkpoint", f"start from the beginning with `depalmactl submit --like {job.id}`")
    for data in spec.data:
        if data.tree is not None and data.tree.digest == digest:
            return DataName(
                "data set", "add the data set again and submit the job anew", is_shared=True, name=data.name
            )
    if digest in blobs_of_spec(spec):
        payloads = {
            "its input files": spec.inputs,
            "its script": script.text if (script := script_of(spec)) else None,
            "its standard input": spec.stdin,
            "its function": spec.function_pickle,
            "its arguments": spec.arguments,
        }
        names = (words for words, payload in payloads.items() if payload is not None and payload.digest == digest)
        return DataName(next(names, "the files of its project"), is_shared=True)
    return (yield from _product_name(state, job, index, digest))


def _product_name(state: ClusterState, job: Job, index: int, digest: str) -> Steps[DataName | None]:
    """Names a blob that is an output, a checkpoint or a result of a task that this one depends on; else None."""
    for dependency in job.spec.after:
        maker = state.jobs.get(dependency.job) if dependency.files else None
        if maker is not None and digest in maker.done.blobs():
            return DataName(f"the output files of job {maker.id}", "submit both jobs anew", is_shared=True)
        if maker is not None and maker.resumption is not None and digest in maker.resumption.blobs():
            return DataName(f"the checkpoint of job {maker.id}", "submit both jobs anew", is_shared=True)
    for sources in batches(job.sources.of_task(index - job.first) if job.sources else ()):
        for source in sources:
            outcome = outcome_of(state, source)
            if outcome is not None and outcome.result is not None and outcome.result.digest == digest:
                return DataName(f"the result of task {source.job}.{source.task}", "submit both tasks anew")
        yield
    return None
