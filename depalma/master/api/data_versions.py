"""Finds the version of a data set that `NAME@VERSION` stands for. Only the jobs that use an old version keep it."""

from __future__ import annotations

import asyncio

from depalma.common.event_loop import Slices
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem, bad_field, shown
from depalma.master.blobs.references import gives_to_readers
from depalma.master.leader.file_tasks import tree_index
from depalma.master.state.jobs import Job
from depalma.model.data.data_sets import DataSet, readers_of
from depalma.model.jobs import DataVersion, Payload, data_versions_of
from depalma.model.text.id_lists import ids_text


async def stored_version(api: Api, name: str, version: str) -> DataSet:
    """Returns a version that the cluster has and the caller may read, also of a removed data set. Errors: Problem."""
    if not (version.isascii() and version.isdecimal() and len(version) < 16):
        raise bad_field("version", version, "a number, as in images@2")
    stored = await readable_versions(api, name)
    found = [one for one in stored if one.version == int(version)]
    if not found:
        others = f"; there are the versions {ids_text(sorted({one.version for one in stored}))}" if stored else ""
        raise Problem("unknown_data", f"no version {version} of {shown(name)} is stored that you may read{others}")
    if len(found) > 1:
        raise Problem(
            "rejected",
            f"the data set {name} was removed and added again, and both have a version {version}; "
            "get the files that a job has read with: depalmactl origin JOB --output DIR",
        )
    (one,), newest = found, api.state.data_sets.get(name)
    if newest is not None and is_version(newest, one):
        return newest
    tree = one.tree or Payload()
    members = (await tree_index(api.services.blobs, tree)).members()
    sizes = await asyncio.to_thread(list, (member.entry.size_bytes for _, member in members if member.entry.is_file))
    return DataSet(
        name=name, version=one.version, tree=tree, files=len(sizes), size_bytes=sum(sizes), added_at=0, user=one.user
    )


def is_version(data_set: DataSet, one: DataVersion) -> bool:
    """Returns whether they are the same. The user counts, since anybody's job may give its own files any name."""
    return (data_set.version, data_set.tree, data_set.user) == (one.version, one.tree, one.user)


async def readable_versions(api: Api, name: str) -> list[DataVersion]:
    """Returns the newest version and those of jobs, each once, as far as the caller may read them.

    The right to a blob plays no part: an upload gives that too, and the answer would confirm a guess of the bytes.
    """
    newest, slices, known = api.state.data_sets.get(name), Slices(), list[DataVersion]()
    for job in list(api.state.jobs.values()):
        if not job.removed:
            known += (one for one in data_versions_of(job.spec) if one.name == name and _gives(api, job, one))
        await slices.pause_if_due()
    if newest and api.caller.reads_data(newest.user, newest.readers):
        known.append(DataVersion(name, newest.version, newest.tree, newest.user))
    return list({(one.version, one.tree.digest): one for one in known if one.tree}.values())


def _gives(api: Api, job: Job, one: DataVersion) -> bool:
    """Returns whether the caller may read the version that a job has. It is not enough to be a reader of the data."""
    caller = api.caller
    if caller.owns(job) and caller.reads_data(one.user, readers_of(api.state.data_sets, one.name, one.user)):
        return True
    return caller.reads_data(one.user, ()) or (caller.may_read(job) and gives_to_readers(job.spec, one))
