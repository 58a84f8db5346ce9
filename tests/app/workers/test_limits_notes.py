"""Notes that workers read of each other."""

from __future__ import annotations

import mmap
import random

import pytest

from meshd.app.workers.limits import NOTE_TABLE_SIZE, NOTES_PER_WORKER, PROBE_LENGTH, SharedNotes, WorkerPosition
from meshd.request.filter_state import EMPTY_NOTE


def books(count: int) -> list[SharedNotes]:
    """Of so many workers; their memory begins with something else."""
    memory = mmap.mmap(-1, 64 + count * NOTE_TABLE_SIZE)
    return [SharedNotes(memory, 64, WorkerPosition(index, count), ahead=index) for index in range(count)]


def test_each_reads_its_own_first_and_what_others_say() -> None:
    one, two, three = books(3)
    one.write(7, (1.0, 2.0, 3.0, 0.0, 4.0))
    two.write(7, (5.0, 6.0, 7.0, 0.0, 8.0))
    one.write(7 + NOTES_PER_WORKER, (9.0, 9.0, 9.0, 0.0, 9.0))
    assert one.read(7) == [(1.0, 2.0, 3.0, 0.0, 4.0), (5.0, 6.0, 7.0, 0.0, 8.0), EMPTY_NOTE]
    assert two.read(7) == [(5.0, 6.0, 7.0, 0.0, 8.0), (1.0, 2.0, 3.0, 0.0, 4.0), EMPTY_NOTE]
    assert three.read(7 + NOTES_PER_WORKER) == [EMPTY_NOTE, (9.0, 9.0, 9.0, 0.0, 9.0), EMPTY_NOTE]
    one.write(7, (2.0, 2.0, 2.0, 0.0, 2.0))
    assert two.read(7)[1] == (2.0, 2.0, 2.0, 0.0, 2.0)
    assert [each.ahead for each in (one, two, three)] == [0, 1, 2]


def test_the_note_that_expires_first_gives_way() -> None:
    book, other = books(2)
    things = [5 + NOTES_PER_WORKER * number for number in range(PROBE_LENGTH + 1)]
    for moment, thing in enumerate(things, start=1):
        book.write(thing, (1.0, 1.0, 1.0, 0.0, float(moment)))
    assert [other.read(thing)[1] is not EMPTY_NOTE for thing in things] == [False, *[True] * PROBE_LENGTH]


@pytest.mark.slow
def test_more_things_than_places() -> None:
    book, other = books(2)
    rng = random.Random(3)
    things = [rng.randrange(1, 2**48) for _ in range(NOTES_PER_WORKER + 4_000)]
    for moment, thing in enumerate(things):
        book.write(thing, (float(thing), 0.0, 0.0, 0.0, float(moment)))
    last = things[-100:]
    assert [other.read(thing)[1][0] for thing in last] == last
    assert other.read(things[-1])[0] == EMPTY_NOTE
