"""The log on disk: segment files with groups of records, each group appended and synced at once.

A group holds the records of one tick: one write, one fdatasync, one checksum. It is written only after the sync of the
previous one has returned. So a bad group followed by a good one is damage, while a bad group at the very end is a write
that a crash interrupted: it was never acknowledged, and is truncated.
"""

from __future__ import annotations

import logging
import math
import re
import struct
import zlib
from dataclasses import dataclass

import msgspec

from depalma.consensus.disk import AppendFile, Disk, disk_errors
from depalma.consensus.envelope import COMMANDS
from depalma.consensus.errors import DiskFailed, JournalDamaged
from depalma.consensus.log import FIRST_INDEX, FIRST_TERM, Log

logger = logging.getLogger(__name__)

MAGIC = b"DPJ1"
#: magic, payload length, group number, commit index, checksum of everything else
_HEADER = struct.Struct("<4sIQQI")
_CHECKED = struct.Struct("<IQQ")
_SEGMENT_NAME = re.compile(r"journal-(\d{10})\.seg")
_TEMPORARY = "journal.tmp"


class _Record(msgspec.Struct, array_like=True, gc=False):
    pass


class EntryRecord(_Record, tag=1):
    """An entry was appended."""

    index: int
    term: int
    command: bytes


class VoteRecord(_Record, tag=2):
    """The current term and this replica's vote in it."""

    term: int
    voted_for: str | None


class TruncateRecord(_Record, tag=3):
    """The entries from `index` on were truncated."""

    index: int


class BaseRecord(_Record, tag=4):
    """The first record of a segment: the entry before it. With `reset`, earlier segments are obsolete."""

    index: int
    term: int
    reset: bool
    joined: bool


class JoinedRecord(_Record, tag=5):
    """This replica has joined: it holds everything that it may have acknowledged, and may vote."""


Record = EntryRecord | VoteRecord | TruncateRecord | BaseRecord | JoinedRecord

_COMMANDS = bytes([COMMANDS])
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[Record])


@dataclass(slots=True)
class _Segment:
    name: str
    number: int
    #: the entry before its first one
    base_index: int
    #: the lowest entry that it truncates; reading it needs the earlier segments down to there
    lowest_truncated: float = math.inf


def encode_group(records: list[Record], number: int, commit_index: int) -> bytes:
    """Encode the records of one write to the journal, behind a header with a checksum that reveals a torn write."""
    payload = _encoder.encode(records)
    checksum = zlib.crc32(payload, zlib.crc32(_CHECKED.pack(len(payload), number, commit_index)))
    return _HEADER.pack(MAGIC, len(payload), number, commit_index, checksum) + payload


def read_group(data: bytes, offset: int) -> tuple[list[Record], int, int, int] | None:
    """Records, group number, commit index and end offset of the group at `offset`; None if there is no valid one."""
    if offset + _HEADER.size > len(data):
        return None
    magic, length, number, commit_index, checksum = _HEADER.unpack_from(data, offset)
    start = offset + _HEADER.size
    if magic != MAGIC or start + length > len(data):
        return None
    payload = memoryview(data)[start : start + length]
    if zlib.crc32(payload, zlib.crc32(_CHECKED.pack(length, number, commit_index))) != checksum:
        return None
    try:
        return _decoder.decode(payload), number, commit_index, start + length
    except msgspec.MsgspecError:
        return None


class Journal:
    """The durable log, term and vote of one replica.

    Changes take effect in memory at once and on disk with the next `flush`, which must return before anything that
    depends on them is sent. After a DiskFailed from `flush` the journal is unusable.
    """

    def __init__(self, disk: Disk, *, segment_bytes: int, reserve_bytes: int = 0) -> None:
        self.log = Log()
        self.term = 0
        self.voted_for: str | None = None
        #: a lower bound of the commit index when the last group was written
        self.commit_index = FIRST_INDEX
        self.joined = False
        #: bytes written to segments since the start
        self.written_bytes = 0
        self.syncs = 0
        self._disk = disk
        self._segment_bytes = segment_bytes
        self._reserve_bytes = reserve_bytes
        self._reserved_to = 0  #: the offset up to which zeros are written ahead in the last segment
        self._segments: list[_Segment] = []
        self._file: AppendFile | None = None
        self._file_bytes = 0
        self._pending: list[Record] = []  #: records that the next `flush` writes
        self._pending_commands = 0
        self._group = 0  #: the number of the last group that was written or read
        #: offset of the last group in the last segment that was read
        self._last_group = 0
        self._failed: DiskFailed | None = None

    def open(self) -> None:
        """Read the segments, truncate a torn write, and prepare to append. Raises JournalDamaged, DiskFailed."""
        with disk_errors("opening", self._disk.path("journal")):
            usable = self._usable_segments()
            for segment, data in usable:
                self._read_segment(segment, data, last=segment is usable[-1][0])
            if self._segments:
                # If the last process was killed before its sync returned, the last group may be in the page cache only.
                # After a failed sync Linux considers such pages clean, and only writing them again brings them to disk.
                segment, data = usable[-1]
                self._disk.rewrite(segment.name, self._last_group, data[self._last_group : self._file_bytes])
                self._file = self._disk.append(segment.name)
                self._file.sync()
            else:
                self._start_segment(FIRST_INDEX, FIRST_TERM, reset=True)

    def append(self, command: bytes, index: int, term: int) -> None:
        """Append an entry in memory; it is durable after the next `flush`."""
        self.log.append((command, index, term))
        self._pending.append(EntryRecord(index, term, command))
        self._pending_commands += command[:1] == _COMMANDS

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on."""
        self.log.truncate_from(index)
        self._pending.append(TruncateRecord(index))
        self._segments[-1].lowest_truncated = min(self._segments[-1].lowest_truncated, index)

    def set_vote(self, term: int, voted_for: str | None) -> None:
        """Store the current term and the vote in it."""
        self.term = term
        self.voted_for = voted_for
        self._pending.append(VoteRecord(term, voted_for))

    def set_joined(self) -> None:
        """Record that this replica holds all that it may ever have acknowledged, and so may vote."""
        if not self.joined:
            self.joined = True
            self._pending.append(JoinedRecord())

    @property
    def only_commands_pending(self) -> bool:
        """Whether all that is not on disk yet are appended log commands: no term, vote, truncation or member list."""
        return self._pending_commands == len(self._pending)

    def flush(self) -> None:
        """Return when all changes are on disk, with one write and one sync, or none if nothing changed."""
        if self._failed is not None:
            raise self._failed
        if not self._pending:
            return
        assert self._file is not None
        try:
            self._write_group(self._file, self._pending)
            self._pending, self._pending_commands = [], 0
            if self._file_bytes >= self._segment_bytes:
                self._start_segment(self.log.last_index, self.log.last_term, reset=False)
        except OSError as error:
            self._failed = DiskFailed("writing", self._disk.path(self._segments[-1].name), error)
            raise self._failed from error

    def compact(self, keep_above: int) -> None:
        """Drop the entries up to `keep_above`, which a durable snapshot covers; on disk only whole segments go.

        The first segment that stays must be readable by itself: neither it nor a later one may truncate entries of a
        removed segment.
        """
        self.log.drop_to(keep_above)
        first = 0
        for i, segment in enumerate(self._segments):
            lowest_truncated = min(later.lowest_truncated for later in self._segments[i:])
            if segment.base_index <= keep_above and lowest_truncated > segment.base_index:
                first = i
        self._remove_before(first)

    def reset(self, index: int, term: int) -> None:
        """Drop all entries and continue after `index`, up to which a durable snapshot holds everything."""
        self.flush()
        self.commit_index = max(self.commit_index, index)
        with disk_errors("resetting", self._disk.path("journal")):
            self._start_segment(index, term, reset=True)
        self._remove_before(len(self._segments) - 1)
        self.log.reset(index, term)

    def close(self) -> None:
        """Close the file without flushing."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def _write_group(self, file: AppendFile, records: list[Record]) -> None:
        """Write the records as one group and sync the file.

        After a small group, zeros are written ahead. The next groups overwrite them, so their syncs change no file
        metadata and are faster.
        """
        self._group += 1
        data = encode_group(records, self._group, self.commit_index)
        file.write(data)
        self._file_bytes += len(data)
        # Zeros ahead of large groups would double the bytes written. They never reach beyond the size of a full
        # segment, since only the last segment may end in zeros.
        if self._reserved_to <= self._file_bytes < self._segment_bytes and 4 * len(data) <= self._reserve_bytes:
            self._reserved_to = min(self._file_bytes + self._reserve_bytes, self._segment_bytes)
            file.reserve(self._reserved_to - self._file_bytes)
        file.sync()
        self.syncs += 1
        self.written_bytes += len(data)

    def _remove_before(self, first: int) -> None:
        """Remove the segments before position `first`: the newest of them first, durably.

        That leaves a gap, and `open` reads only the segments after the last gap, whichever of the others survive a
        crash. Removing the oldest first could leave a segment that needs a removed one.
        """
        with disk_errors("removing", self._disk.path("journal")):
            for segment in reversed(self._segments[:first]):
                self._disk.remove(segment.name)
                if segment is self._segments[first - 1]:
                    self._disk.sync_dir()
        del self._segments[:first]

    def _start_segment(self, index: int, term: int, *, reset: bool) -> None:
        """Begin a segment whose first group needs no earlier one; it is renamed into place once it is durable."""
        number = self._segments[-1].number + 1 if self._segments else 1
        name = f"journal-{number:010d}.seg"
        file = self._disk.create(_TEMPORARY)
        self._file_bytes = self._reserved_to = 0
        self._write_group(file, [BaseRecord(index, term, reset, self.joined), VoteRecord(self.term, self.voted_for)])
        self._disk.rename(_TEMPORARY, name)
        self._disk.sync_dir()
        if self._file is not None:
            self._file.close()
        self._file = file
        self._segments.append(_Segment(name, number, index))

    def _usable_segments(self) -> list[tuple[_Segment, bytes]]:
        """Read the segments after the last gap or reset, and return them with their contents.

        Earlier segments are left from an interrupted removal, and are deleted.
        """
        found: list[_Segment] = []
        for name in self._disk.names():
            if name == _TEMPORARY:
                self._disk.remove(name)
            elif match := _SEGMENT_NAME.fullmatch(name):
                found.append(_Segment(name, int(match[1]), FIRST_INDEX))
        contents = [(segment, self._disk.read(segment.name)) for segment in found]
        first = 0
        for i, (segment, data) in enumerate(contents):
            if i and segment.number != found[i - 1].number + 1:
                first = i
            group = read_group(data, 0)
            if group and isinstance(group[0][0], BaseRecord) and group[0][0].reset:
                first = i
        for old in found[:first]:
            logger.warning("removing %s, which later segments do not need", self._disk.path(old.name))
            self._disk.remove(old.name)
            self._disk.sync_dir()
        return contents[first:]

    def _read_segment(self, segment: _Segment, data: bytes, *, last: bool) -> None:
        """Replay a segment's groups into memory, and truncate a torn write at its end. Raises JournalDamaged."""
        self._segments.append(segment)
        path = self._disk.path(segment.name)
        offset = 0
        while offset < len(data):
            group = read_group(data, offset)
            if group is None:
                self._cut_tail(path, data, offset, last=last)
                self._disk.truncate(segment.name, offset)
                break
            records, number, self.commit_index, end = group
            if self._group and number != self._group + 1:
                raise JournalDamaged(path, f"group {number} at byte {offset} follows group {self._group}")
            self._group = number
            for position, record in enumerate(records):
                self._replay(segment, record, first=offset == 0 and position == 0)
            self._last_group, offset = offset, end
        if offset == 0:
            raise JournalDamaged(path, "it is empty")
        self._file_bytes = offset
        self.written_bytes += offset

    def _cut_tail(self, path: str, data: bytes, offset: int, *, last: bool) -> None:
        """Check that the unreadable bytes from `offset` on are only a torn last write, or reserved zeros.

        A bad group with a good one after it was synced once, and may have been acknowledged. Raises JournalDamaged
        then.
        """
        if not last:
            raise JournalDamaged(path, f"bad group at byte {offset}, and later segments exist")
        if offset == 0:
            raise JournalDamaged(path, "its head cannot be read")
        later = data.find(MAGIC, offset + 1)
        while later != -1:
            found = read_group(data, later)
            # A group written after the bad one has a higher number than it. Others are data: a command may contain a
            # piece of a journal.
            if found is not None and found[1] > self._group + 1:
                raise JournalDamaged(path, f"bad group at byte {offset}, but a good one at byte {later}")
            later = data.find(MAGIC, later + 1)
        if torn := len(data[offset:].rstrip(b"\0")):
            logger.warning(
                "%s: cut %d bytes of an unfinished write at byte %d; they were never acknowledged", path, torn, offset
            )

    def _replay(self, segment: _Segment, record: Record, *, first: bool) -> None:
        """Apply a record from disk to the log, term and vote in memory.

        `first`: it begins its segment. Raises JournalDamaged.
        """
        path = self._disk.path(segment.name)
        if first != isinstance(record, BaseRecord):
            raise JournalDamaged(path, "it does not begin as a segment must")
        try:
            match record:
                case BaseRecord():
                    self._replay_base(segment, record)
                case EntryRecord():
                    self.log.append((record.command, record.index, record.term))
                case TruncateRecord():
                    self.log.truncate_from(record.index)
                    segment.lowest_truncated = min(segment.lowest_truncated, record.index)
                case VoteRecord():
                    self.term, self.voted_for = record.term, record.voted_for
                case JoinedRecord():
                    self.joined = True
        except (ValueError, IndexError) as error:
            raise JournalDamaged(path, f"its records contradict each other: {error}") from error

    def _replay_base(self, segment: _Segment, record: BaseRecord) -> None:
        """Start the log at a segment's base, or check that the segment continues the previous one."""
        segment.base_index = record.index
        self.joined = record.joined
        if record.reset or len(self._segments) == 1:
            self.log.reset(record.index, record.term)
        elif (self.log.last_index, self.log.last_term) != (record.index, record.term):
            raise JournalDamaged(
                self._disk.path(segment.name),
                f"it goes on after entry {record.index}, but the one before ends with {self.log.last_index}",
            )
