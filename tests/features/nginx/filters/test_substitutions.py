"""The result of ``sub_filter`` does not depend on the pieces in which a body arrives."""

from __future__ import annotations

import pytest

from meshd.features.nginx.filters.substitutions import MAX_PART_SIZE, SubstitutedBody


class Pieces:
    def __init__(self, data: bytes, size: int) -> None:
        self.data, self.size, self.ended = data, size, False

    async def receive(self) -> bytes:
        piece, self.data = self.data[: self.size], self.data[self.size :]
        self.ended = not piece
        return piece


async def parts(body: SubstitutedBody) -> list[bytes]:
    found = []
    while part := await body.receive():
        found.append(part)
    assert body.ended
    return found


@pytest.mark.parametrize(("once", "expected"), [(True, b"a1-aabxaa"), (False, b"a1-1aa")])
async def test_all_sizes(once, expected: bytes) -> None:
    for size in range(1, 14):
        body = SubstitutedBody(Pieces(b"aaABx-aabxaa", size), [(b"aab", b"1"), (b"x", b"")], once=once)
        assert b"".join(await parts(body)) == expected


async def test_long_replacements_leave_in_parts() -> None:
    found = await parts(SubstitutedBody(Pieces(b"a" * 500, 500), [(b"a", b"b" * 1000)], once=False))
    assert sum(map(len, found)) == 500_000
    assert max(map(len, found)) <= MAX_PART_SIZE + 1000
