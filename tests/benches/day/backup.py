"""Adds the history to a backup of Althing, at a fraction of the cost of an import.

The rows are those of server/storage/src/concerns/messages.rs and archive.rs, in the encoding of bincode.
"""

import hashlib
import heapq
import itertools
import json
import pathlib
from collections.abc import Iterable, Iterator
from typing import BinaryIO, NamedTuple

from day import history, stanzas
from day.plan import Population

# With the layout that has no uploaded files.
MAGIC = b"althing backup\n\0\0\0\1"
ROW_FORMATS = (2, 4, 5, 6, 7, 8, 9)
FRAME_BYTES = 1 << 19
# The marks of imported data, and the totals of the empty archives.
DROPPED_KINDS = (b"+", b"u")
NEVER = 2**64 - 1


class Row(NamedTuple):
    key: bytes
    value: bytes


def integer(value: int) -> bytes:
    if value < 251:
        return value.to_bytes()
    tag, size = (b"\xfb", 2) if value < 2**16 else (b"\xfc", 4) if value < 2**32 else (b"\xfd", 8)
    return tag + value.to_bytes(size, "little")


def string(value: str) -> bytes:
    return integer(len(value)) + value.encode()


def framed(content: bytes) -> bytes:
    return len(content).to_bytes(4) + content


def read_framed(file: BinaryIO) -> bytes:
    return file.read(int.from_bytes(file.read(4)))


def read_rows(file: BinaryIO) -> Iterator[Row]:
    while size := int.from_bytes(file.read(4)):
        end = file.tell() + size
        while file.tell() < end:
            yield Row(read_framed(file), read_framed(file))


def stanza_id(population: Population, user: int, position: int) -> bytes:
    """The ids of an archive are spread over all values, as real ones are."""
    return ((position * population.size + user) * (2**128 // (population.archived * population.size))).to_bytes(16)


def history_rows(population: Population) -> Iterator[Row]:
    """In the order of their keys, which a store takes fastest."""
    users = range(population.size)
    keys = [f"{stanzas.DOMAIN}\0user{user}\0".encode() for user in users]
    owners = [string(stanzas.jid(user)) for user in users]
    senders = [string(f"{stanzas.jid(user)}/{stanzas.RESOURCE}") for user in users]
    indexes, sizes = [], [0] * population.size
    for user, position, sender, millis, xml in history.messages(population):
        id, number = stanza_id(population, user, position), position + 1
        holders = b"\0\1" + owners[user] + integer(number)
        yield Row(b"c" + id, len(holders).to_bytes(2) + holders + xml.encode())
        entry = id + integer(millis) + senders[sender] + b"\0" + integer(len(xml)) + b"\0"
        indexes.append(Row(b"e" + keys[user] + number.to_bytes(8), entry))
        indexes.append(Row(b"f" + keys[user] + keys[sender] + number.to_bytes(8), b""))
        sizes[user] += len(xml)
        if number == population.archived:
            totals = (number + 1, millis, number, sizes[user], 0, 0, NEVER, 0, 0)
            indexes.append(Row(b"u" + keys[user], b"".join(map(integer, totals))))
    yield from sorted(indexes, key=lambda row: row.key)


def frames(rows: Iterable[Row]) -> Iterator[bytes]:
    frame, count = bytearray(), 0
    for key, value in rows:
        if len(frame) > FRAME_BYTES:
            yield framed(bytes(frame))
            frame.clear()
        frame += framed(key) + framed(value)
        count += 1
    yield framed(bytes(frame)) + framed(b"") + count.to_bytes(8)


def add_history(population: Population, source: pathlib.Path, target: pathlib.Path) -> None:
    partial, digest = target.with_suffix(".partial"), hashlib.sha256()
    with source.open("rb") as old, partial.open("wb") as new:
        magic, head = old.read(len(MAGIC)), read_framed(old)
        if magic != MAGIC or json.loads(head)["format"] not in ROW_FORMATS:
            raise RuntimeError(f"{__file__} does not know the format of this backup: {magic + head!r}")
        kept = (row for row in read_rows(old) if not row.key.startswith(DROPPED_KINDS))
        for part in itertools.chain([magic, framed(head)], frames(heapq.merge(kept, history_rows(population)))):
            digest.update(part)
            new.write(part)
        new.write(digest.digest())
    partial.rename(target)
