"""Lists all that a task is given, part by part. Its key is made of these parts."""

from __future__ import annotations

import hmac
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import NamedTuple

import msgspec
from blake3 import blake3
from msgspec.structs import replace

from depalma import items
from depalma.common.event_loop import Slices
from depalma.common.files import names
from depalma.common.files.trees import TreeIndex
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.job_outputs import job_outputs_for, name_of_task
from depalma.master.leader.reuse.contents import Contents, Listing, Stored, listing_of_members
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import checkpoint_owner
from depalma.master.state.queue.inherited_checkpoints import NoCheckpoint, versions_for
from depalma.model import JobSpec, Payload
from depalma.model.data.attachments import attached_to
from depalma.model.data.each_file import own_paths
from depalma.model.data.fingerprints import PREFIX_BYTES, fingerprint_in
from depalma.model.data.module_origins import ORIGINS, Origins
from depalma.model.jobs import OPTIONS, checkpoint_dependency, script_of
from depalma.model.protocols.agents import JobOutput
from depalma.model.submission.cells import value_reader
from depalma.model.submission.item_names import has_names
from depalma.model.submission.reads import NO_STAMP, ReadPath, read_paths, split_stamps, stamps_bytes
from depalma.model.submission.reuse import KEY_BYTES, hides_position
from depalma.model.submission.slurm_arrays import ARRAY_TAG
from depalma.model.submission.slurm_scripts import job_variables

_FLAGS = {option.field: option.flags[0] for option in OPTIONS.values() if option.flags}
_NOT_BY_VALUE = {option.field for option in OPTIONS.values() if option.compared != "by_value"}
#: The fields that count as they are, with the part that each belongs to.
_PART_OF_FIELD = {
    field: f"the option {_FLAGS.get(field, field)}" for field in JobSpec.__struct_fields__ if field not in _NOT_BY_VALUE
}
_PART_OF_FIELD |= dict.fromkeys(("kind", "argv", "line", "shell", "script"), "the command")
_PART_OF_FIELD |= dict.fromkeys(("function", "function_pickle", "python"), "the function")
_PART_OF_FIELD["unreadable_stdin"] = "the standard input"  # An earlier task may have read an empty one.
_PLAIN_JOB = JobSpec(kind="command")
_encode = msgspec.msgpack.Encoder(order="deterministic").encode
PROJECT = "the project"
#: Every key has this. The tasks of 0.7 were not sealed, so their results may be stale, and must match none.
_SEALED = "sealed"
#: So much is read of the origins of a bundle, which is enough for ten thousand modules and packages.
_ORIGINS_BYTES = 4 << 20


class Part(NamedTuple):
    """Something that a task is given."""

    digest: bytes
    #: If it consists of files: each stored lot with the digest of its contents, by the directory in which it appears.
    files: tuple[tuple[str, Stored, bytes], ...] = ()
    listing: Listing | None = None  #: instead, if its files are known one by one


#: By the words with which messages name them.
Parts = dict[str, Part]


def _part(*values: object) -> Part:
    return Part(blake3(_encode(values)).digest(KEY_BYTES))


def digests_of(parts: Parts) -> dict[str, bytes]:
    return {name: part.digest for name, part in parts.items()}


class Given:
    """What the tasks of one job are given. `jobs` has those that it waits for. Errors: contents.UNREADABLE."""

    def __init__(self, context: LeaderContext, contents: Contents, jobs: Mapping[int, Job], job: Job) -> None:
        self._context = context
        self._contents = contents
        self._jobs = jobs
        self.job = job
        self._shared: Parts | None = None
        self._shared_digest = b""
        self._tree: TreeIndex | None = None
        self._bundles: dict[str, Part] = {}
        self.new_stamps: dict[int, bytes] = {}  #: of the tasks that are being compared

    async def digest_of(self, index: int) -> bytes:
        """Returns the hash of all that a task is given. Its key is made of that (numbering.py)."""
        await self.shared()
        if any(stamp == NO_STAMP for _, stamp in await self._stamped_paths(index)):
            return os.urandom(KEY_BYTES)  # It may find the path on its own host, but nobody knows with what files.
        return _part(_SEALED, self._shared_digest, digests_of(await self.own(index))).digest

    async def shared(self) -> Parts:
        """Returns the parts that all tasks have."""
        if self._shared is None:
            self._shared = await self.from_submission()
            if outputs := await job_outputs_for(self._context.blobs, self._jobs, self.job):
                self._shared["the files of earlier jobs"] = await self._outputs(outputs)
            self._shared_digest = _part(digests_of(self._shared)).digest
        return self._shared

    async def from_submission(self) -> Parts:
        """Returns the parts that are known before any other job has ended."""
        job, spec = self.job, self.job.spec
        fields: dict[str, dict[str, object]] = {}
        for field, name in _PART_OF_FIELD.items():
            if (value := getattr(spec, field)) != getattr(_PLAIN_JOB, field):
                fields.setdefault(name, {})[field] = value
        if spec.columns and spec.columns.literal_braces:
            fields.setdefault("the command", {})["literal_braces"] = True
        if pickled := spec.function_pickle:
            head = await self._contents.head(pickled.digest, PREFIX_BYTES) if pickled.digest else pickled.inline
            fields["the function"]["function_pickle"] = fingerprint_in(head) or pickled
        if script := script_of(spec):  # A task in a scratch directory never sees where the original was.
            fields["the command"]["script"] = script.name
            fields["the script"] = {"script": replace(script, path="")}
            if spec.slurm_script is not None:  # Its tags have the gaps of its array, and it is told its resources.
                gaps = [tag for tag in spec.tags if tag.startswith(ARRAY_TAG)]
                fields["the variables of Slurm"] = {"gaps": gaps, **job_variables(spec)}
        parts = {name: _part(values) for name, values in fields.items()}
        # Anybody with the shared token can claim a user's name, and must not plant results for that user.
        parts["the submitter"] = _part(job.submitted_by)
        # Keys are in backups that lack the values of variables, and must not help to guess these.
        secret = self._context.secrets.raft_secret
        for name, value in spec.env.items():
            parts[f"the variable {name}"] = _part(hmac.digest(secret, value.encode(), "sha256"))
        if code := self._context.state.tree_digest(job.code_index):
            parts["the code log"] = _part(code)
        if spec.attachments and spec.attachments.code:
            parts["the modules"] = await self._modules(spec.attachments.code[0])
        if image := spec.image:
            parts["the image"] = _part(replace(image, reference="", platforms=()) if image.digest else image)
        if project := spec.project:
            parts["the packages"] = _part(project.environment, project.interpreter, project.import_paths)
            if project.source is not None:
                parts[PROJECT] = await self._files([("", Stored(project.source.digest, True))], project.directory)
        if spec.inputs is not None:
            parts["the inputs"] = await self._files([("", Stored(spec.inputs.digest))])
        if spec.data:
            lots = [(data.path or data.name, Stored(data.tree.digest, True)) for data in spec.data if data.tree]
            parts["the data"] = await self._files(lots, [(data.name, data.hub) for data in spec.data if data.hub])
        return parts

    async def own(self, index: int) -> Parts:
        """Returns the parts in which a task differs from the others of its job."""
        job, spec = self.job, self.job.spec
        parts = await self._of_argument(index)
        payload, place = job.argument_of(index)
        table = await self._context.blobs.attachments(payload) if payload and spec.kind == "function" else None
        if table is not None and (code := attached_to(table, place).code):
            parts["the modules of the argument"] = await self._modules(code[0])
        if spec.each_file and spec.each_file.tree and payload is not None:
            parts["its own files"] = await self._own_files(spec.each_file.tree, index)
        if sources := job.sources.of_task(index - job.first) if job.sources else ():
            parts["the results of its futures"] = _part([(one.key, self._result(one.job, one.task)) for one in sources])
        if outputs := await job_outputs_for(self._context.blobs, self._jobs, job, index) if spec.after else ():
            parts["its files of earlier jobs"] = await self._outputs(outputs)
        if digests := self._inherited_checkpoint(index):
            parts["the checkpoint that it starts from"] = await self._files([("", Stored(one)) for one in digests])
        for path, stamp in await self._stamped_paths(index):
            parts[path.text] = _part(stamp)
        return parts

    async def _of_argument(self, index: int) -> Parts:
        """Returns the parts that a task's argument makes. Of a row, a command gets only what its texts name."""
        spec, argument = self.job.spec, await self.argument_of(index)
        if argument is None or spec.kind == "function":
            return {"the argument": _part(await self.identity_of(index))}
        values = self._values_of(argument)
        if values.get("{#}") == ["0"]:
            values["{#}"] = [str((spec.indices[index] if spec.indices else index) + 1)]
        parts = {f"the value of {typed}": _part(ascii(its)) for typed, its in values.items()}
        return parts | {"its rank": _part(rank)} if (rank := self._rank_of(index)) else parts

    @cached_property
    def _values_of(self) -> Callable[[bytes], dict[str, list[str]]]:
        return value_reader(self.job.spec)

    def _rank_of(self, index: int) -> int:
        return (index - self.job.first) % (self.job.request.gang or 1)

    async def paths_of(self, index: int) -> list[ReadPath]:
        """Returns the paths that a task reads in place."""
        spec = self.job.spec
        return read_paths(spec, await self.argument_of(index) if spec.reads and spec.kind == "command" else None)

    async def _stamped_paths(self, index: int) -> list[tuple[ReadPath, bytes]]:
        job = self.job
        if job.keys is None or not (size_bytes := stamps_bytes(job.spec)):
            return []
        stamps = self.new_stamps.get(index) or job.keys.stamps_of(index - job.first, size_bytes)
        return [pair for pair in zip(await self.paths_of(index), split_stamps(stamps), strict=True) if pair[0].path]

    async def identity_of(self, index: int) -> tuple[bytes | None, int | None, int]:
        """Returns a task's name or argument, its index unless it is not told that, and its rank in its gang."""
        job = self.job
        told = None if hides_position(job.spec) else job.spec.indices[index] if job.spec.indices else index
        if has_names(job.spec) and (name := await name_of_task(self._context.blobs, job, index)) is not None:
            return name.encode(), told, self._rank_of(index)
        argument = await self.argument_of(index)
        if argument and job.spec.kind == "function":
            argument = fingerprint_in(argument) or argument
        return argument, told, self._rank_of(index)

    async def argument_of(self, index: int) -> bytes | None:
        payload, place = self.job.argument_of(index)
        if payload is None:
            return None
        if payload.digest:
            return await self._context.blobs.item(payload.digest, place)
        return items.read(payload.inline, place)

    async def _modules(self, digest: str) -> Part:
        """Returns the part of a bundle of user code: its files, and their places if these are in the project."""
        if digest not in self._bundles:
            blobs, project = self._context.blobs, self.job.spec.project
            # With `reads`, a module may find other files beside its `__file__`, so the caller's paths count too.
            if not self.job.spec.reads and await blobs.item(digest, 0, _ORIGINS_BYTES) == ORIGINS.encode():
                origins = Origins.decode(await blobs.item(digest, 1, _ORIGINS_BYTES))
                places = origins.in_project(project.origins if project else {})
                self._bundles[digest] = _part(ascii((origins.contents, sorted(places.items()))))
            else:
                self._bundles[digest] = _part(digest)
        return self._bundles[digest]

    async def _own_files(self, tree: Payload, index: int) -> Part:
        """Returns the part of a tree that one task gets."""
        self._tree = self._tree or await self._contents.index_of(tree.digest)
        try:
            members = self._tree.members_at(own_paths(self.job.spec, await self.argument_of(index) or b""))
        except KeyError:  # The task will fail.
            members = {}
        listing = listing_of_members((names.escaped(path), member) for path, member in members.items())
        return _part(listing)._replace(listing=listing)

    async def made_by(self, index: int) -> Parts:
        """Returns the parts that a task has produced, if it has succeeded. What a command prints is none of them."""
        job, outcome = self.job, self.job.outcome(index)
        parts: Parts = {}
        if outcome and outcome.outputs:
            parts["the files"] = await self._files([("", Stored(outcome.outputs.digest))])
        if digests := job.resumption.digests_for(checkpoint_owner(job, index)) if job.resumption else ():
            parts["the checkpoint"] = await self._files([("", Stored(one)) for one in digests])
        if outcome and outcome.result and job.spec.kind == "function":
            parts["the pickle of the returned value"] = _part(outcome.result)
        return parts

    def _result(self, job_id: int, index: int) -> Payload | str:
        outcome = job.outcome(index) if (job := self._jobs.get(job_id)) else None
        return outcome.result if outcome and outcome.result else f"{job_id}.{index}"

    def _inherited_checkpoint(self, index: int) -> list[str]:
        """Returns the archives of the version from which a task starts its first attempt."""
        job, dependency = self.job, checkpoint_dependency(self.job.spec)
        if dependency is None:
            return []
        owner = checkpoint_owner(job, index)
        if job.resumption and job.keys and not job.keys.has_key(index - job.first):
            return job.resumption.digests_for(owner)
        with suppress(KeyError, NoCheckpoint):  # By now the task may have versions of its own.
            return versions_for(job.spec, dependency, self._jobs[dependency.job])[owner].digests
        return []

    async def _outputs(self, outputs: tuple[JobOutput, ...]) -> Part:
        lots = [(one.directory, Stored(one.digest)) for one in outputs if one.digest]
        # An entry without a digest is a problem, which fails the task.
        places = [(one.at_top, one.part) if one.digest else one for one in outputs]
        replaced = [(one.replaces, one.task_directories) for one in outputs if one.replaces and self.job.spec.project]
        return await self._files(lots, places, replaced)

    async def _files(self, lots: list[tuple[str, Stored]], *also: object) -> Part:
        files, slices = [], Slices()
        for directory, lot in lots:
            files.append((directory, lot, await self._contents.digest_of(lot)))
            await slices.pause_if_due()
        return Part(_part([(directory, digest) for directory, _, digest in files], also).digest, tuple(files))
