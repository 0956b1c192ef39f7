"""The messages between replicas: typed msgpack, checked on arrival. The order of fields is the wire format."""

from __future__ import annotations

from typing import Annotated

import msgspec

from depalma.consensus.settings import MIB, MemberList

#: a longer frame closes the connection
MAX_FRAME_BYTES = 16 * MIB

Natural = Annotated[int, msgspec.Meta(ge=0)]


class _Message(msgspec.Struct, array_like=True, gc=False):
    #: the sender's term
    term: Natural


class PreVote(_Message, tag=1):
    """Asks whether the receiver would vote for the sender; changes nothing there."""

    round: Natural
    last_index: Natural
    last_term: Natural
    joined: bool


class PreVoteReply(_Message, tag=2):
    """The answer to the PreVote of the same round."""

    round: Natural
    granted: bool


class Vote(_Message, tag=3):
    """RequestVote: a candidate in `term` asks for the receiver's vote."""

    last_index: Natural
    last_term: Natural
    joined: bool
    #: the leader asked for this election, so hearing from it is no reason to refuse
    transfer: bool = False


class VoteReply(_Message, tag=4):
    """Grants the vote. A refusal is not sent."""


class Append(_Message, tag=5):
    """AppendEntries: the leader's entries after `prev_index`, each (term, command); without any it is a heartbeat."""

    round: Natural
    commit_index: Natural
    prev_index: Natural
    prev_term: Natural
    entries: list[tuple[Natural, bytes]]
    #: a replica that has not joined does so once it holds the log up to here; 0: not known yet
    join_index: Natural = 0


class AppendReply(_Message, tag=6):
    """Accepted: the log is on disk and equals the leader's up to `match`. Otherwise the leader continues at `hint`."""

    round: Natural
    accepted: bool
    match: Natural = 0
    #: the `prev_index` that did not match
    refused: Natural = 0
    hint: Natural = 0
    #: whether the sender has joined (see CandidateLog)
    joined: bool = False


class Install(_Message, tag=7):
    """InstallSnapshot: a piece of the snapshot that ends with entry `index`; empty data asks for the offset."""

    round: Natural
    index: Natural
    offset: Natural
    size: Natural
    data: bytes


class InstallReply(_Message, tag=8):
    """The next `offset` to send; `match` > 0: the log is on disk up to there, and the snapshot is no longer needed."""

    round: Natural
    index: Natural
    offset: Natural
    match: Natural = 0
    #: as in AppendReply
    joined: bool = False


class TimeoutNow(_Message, tag=9):
    """Asks the receiver, which has the leader's whole log, to start an election at once (Raft thesis, 3.10)."""


class MembersAnnounced(_Message, tag=10):
    """The newest committed member list that the sender knows, so that the receiver accepts these members."""

    member_list: MemberList


Message = (
    PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | Append
    | AppendReply
    | Install
    | InstallReply
    | TimeoutNow
    | MembersAnnounced
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


class BadMessage(Exception):
    """The frame is not a valid message."""


def encode(message: Message) -> bytes:
    """Encode a message as a frame."""
    return _encoder.encode(message)


def decode(frame: bytes) -> Message:
    """Decode a frame. Raises BadMessage."""
    try:
        return _decoder.decode(frame)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadMessage(str(error)) from error
