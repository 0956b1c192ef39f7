"""/v1/agent/blobs: agents tell the leader which blobs they have, and ask where they may fetch others."""

from __future__ import annotations

import contextlib
from functools import partial

import msgspec
from aiohttp import WSMsgType, web

from depalma.common.blob_files.errors import Unreachable
from depalma.common.http_server import abort
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem, shown
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.blobs import ticket_for
from depalma.master.api.routes.chunks import chunked_digest_in, polled
from depalma.master.api.routes.task_streams import require_upgrade
from depalma.master.blobs.host_links import HostLink
from depalma.master.leader.job_outputs import has_too_many_tasks, job_outputs_for, left_on_host
from depalma.master.leader.job_packing import pack_left_files
from depalma.master.state.hosts import Host
from depalma.model.protocols.agents import HOST_HEADER
from depalma.model.protocols.blobs import (
    MAX_MESSAGE_BYTES,
    Call,
    Holders,
    HoldersWanted,
    Holdings,
    JobOutputsWanted,
    LeftFilesWanted,
    Packed,
    Reply,
    UploadState,
)

_WANTED = BodyDecoder(HoldersWanted)
_LEFT_FILES = BodyDecoder(LeftFilesWanted)
_JOB_OUTPUTS = BodyDecoder(JobOutputsWanted)
_from_agent: msgspec.msgpack.Decoder[Holdings | Reply] = msgspec.msgpack.Decoder(Holdings | Reply)


def _host_of(api: Api, request: web.Request) -> Host:
    """Returns the host that an agent's request names in its header, if the agent's credentials allow that name."""
    name = request.headers.get(HOST_HEADER, "")
    api.authentication.check_host(request, name)
    if name not in api.state.hosts:
        raise Problem("unknown_host", f"there is no host {shown(name)}")
    return api.state.hosts[name]


async def connect(api: Api, request: web.Request) -> web.StreamResponse:
    """Serves an agent's connection for blobs, which is separate so that no chunk delays a heartbeat."""
    host, links = _host_of(api, request), api.services.blobs.hosts
    incarnation = request.query.get("incarnation")

    def is_current() -> bool:
        """Returns whether the host is still heard, with this incarnation, and the registry of links is still in use."""
        is_heard = host.state in ("up", "suspect") and not host.is_silent
        return is_heard and host.incarnation == incarnation and links is api.services.blobs.hosts

    if not is_current():
        raise Problem("rejected", f"this agent of host {host.name} has to connect to /v1/agent first")
    require_upgrade(request)
    websocket = web.WebSocketResponse(max_msg_size=MAX_MESSAGE_BYTES + 1, compress=False)
    await websocket.prepare(request)
    link = HostLink(host.name, partial(_send, websocket), partial(abort, request.transport))
    link.is_beside_leader = request.remote == request.get_extra_info("sockname", ("",))[0]
    with contextlib.suppress(ConnectionError, msgspec.DecodeError, UnicodeDecodeError), contextlib.closing(link):
        while (message := await websocket.receive()).type is WSMsgType.BINARY and is_current():
            links.receive(link, _from_agent.decode(message.data))
    return websocket


async def _send(websocket: web.WebSocketResponse, call: Call) -> None:
    await websocket.send_bytes(msgspec.msgpack.encode(call))


async def holders(api: Api, request: web.Request) -> web.StreamResponse:
    """Allows a host to fetch a blob that one of its tasks needs, and replies with the machines that have it.

    The reply includes a ticket: a signature with which the host proves this permission to any master.
    """
    digest, blobs = chunked_digest_in(request), api.services.blobs
    wanted: HoldersWanted = await api.parsed(request, _WANTED)
    host = _host_of(api, request)
    if not await blobs.readers.is_needed_by(host.name, digest):
        raise Problem("not_authorised", f"no task of host {host.name} needs blob {digest}")
    if not blobs.has(digest):
        await blobs.holders(digest)  # This raises if the blob is lost.
    peers = await blobs.hosts.introduce(host.name, digest, wanted.avoid, blobs.store.chunked.sizes.get(digest, 0))
    follower = "" if peers else await blobs.follower_with(digest)
    return api.reply(request, Holders(peers, ticket_for(api, host.name, digest), follower))


async def hand_over(api: Api, request: web.Request) -> web.StreamResponse:
    """Has the masters fetch at once the blobs that a host keeps for them.

    The host repeats the request, and may shut down when the answer is no longer `pending`.
    """
    host, blobs = _host_of(api, request), api.services.blobs
    link = blobs.hosts.of(host.name)
    if link is None:
        raise Unreachable(f"host {host.name} has not yet told this leader which data it keeps")
    return await polled(api, request, blobs.master_copies.take_over_from(link))


async def left_files(api: Api, request: web.Request) -> web.StreamResponse:
    """Has the files that a job has left on one host packed into an archive, for the requesting host to fetch.

    This is allowed only if tasks of the requesting host take these files as inputs.
    """
    wanted: LeftFilesWanted = await api.parsed(request, _LEFT_FILES)
    reader, blobs, job = _host_of(api, request), api.services.blobs, api.state.jobs.get(wanted.job)
    if job is None or has_too_many_tasks(job, wanted.task) or job.id not in blobs.readers.jobs_read_on(reader):
        raise Problem("not_authorised", f"no task of host {reader.name} needs the files of job {wanted.job}")
    left = await left_on_host(blobs, job, wanted.task, wanted.host)
    if not left:
        raise Problem("output_gone", f"job {job.id} has no files on host {shown(wanted.host)}")
    return api.reply(request, await pack_left_files(blobs.hosts, wanted.host, left, reader.name))


async def job_outputs(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists, as msgpack, the files that tasks of the requesting host take from other jobs."""
    wanted: JobOutputsWanted = await api.parsed(request, _JOB_OUTPUTS)
    host, blobs, jobs = _host_of(api, request), api.services.blobs, api.state.jobs
    if wanted.job not in host.by_job or not (wanted.task is None or jobs[wanted.job].has(wanted.task)):
        raise Problem("not_authorised", f"host {host.name} has no such task of job {wanted.job}")
    outputs = await blobs.tasks.run(wanted, partial(job_outputs_for, blobs, jobs, jobs[wanted.job], wanted.task))
    return web.Response(body=msgspec.msgpack.encode(outputs), content_type="application/msgpack")


ROUTES = (
    Route("GET", "/v1/agent/blobs", Permission.AGENT, connect, Mode.LEADER,
          "Connect an agent's blobs (WebSocket)", query=frozenset({"incarnation"}), other_statuses=(101,)),
    Route("POST", "/v1/agent/blobs/{digest}/sources", Permission.AGENT, holders, Mode.WRITE,
          "Ask where a host may fetch a blob", body=_WANTED, returns=Holders),
    Route("POST", "/v1/agent/blobs/hand-over", Permission.AGENT, hand_over, Mode.WRITE,
          "Hand a host's blobs over before it shuts down", returns=UploadState),
    Route("POST", "/v1/agent/left-files", Permission.AGENT, left_files, Mode.WRITE,
          "Ask for the files that a job has left on a host", body=_LEFT_FILES, returns=Packed),
    Route("POST", "/v1/agent/job-outputs", Permission.AGENT, job_outputs, Mode.WRITE,
          "Ask which files a task takes from other jobs", body=_JOB_OUTPUTS),
)  # fmt: skip
