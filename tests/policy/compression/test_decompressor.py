"""Bodies with gzip are decompressed in limited parts, and invalid ones never look complete."""

from __future__ import annotations

import gzip

import pytest

from meshd.errors import ConnectionLost
from meshd.net.http.headers import Headers, ResponseHead
from meshd.policy import adapter
from meshd.policy.compression.decompressor import CHUNK_SIZE, DecompressedBody
from meshd.request.exchange import Response
from tests.support.builders.exchanges import gateway_exchange


class Pieces:
    """A body that arrives in pieces of one size."""

    trailers = None

    def __init__(self, data: bytes, size: int) -> None:
        self._pieces = [data[at : at + size] for at in range(0, len(data), size)]
        self.ended = False

    def receive_nowait(self) -> bytes:
        return b""

    async def receive(self) -> bytes:
        self.ended = len(self._pieces) == 1
        return self._pieces.pop(0)


async def parts_of(data: bytes, size: int) -> list[bytes]:
    body = DecompressedBody(Pieces(data, size))
    parts = [body.receive_nowait()]
    while not body.ended:
        parts.append(await body.receive())
    return parts


@pytest.mark.parametrize("size", [1, 10, 100_000])
@pytest.mark.parametrize("length", [0, 5, CHUNK_SIZE, 3 * CHUNK_SIZE + 1])
async def test_parts_have_a_limited_size(length: int, size: int) -> None:
    parts = await parts_of(gzip.compress(b"a" * length), size)
    assert b"".join(parts) == b"a" * length
    assert max(map(len, parts)) <= CHUNK_SIZE


@pytest.mark.parametrize("size", [1, 10, 100_000])
@pytest.mark.parametrize("rest", [b"", b"\n\x1f"])
async def test_all_members_arrive(size, rest):
    members = [b"first", b"", bytes(2 * CHUNK_SIZE), b"last"]
    assert b"".join(await parts_of(b"".join(map(gzip.compress, members)) + rest, size)) == b"".join(members)


@pytest.mark.parametrize("data", [b"plain text", gzip.compress(b"text")[:-1]], ids=["plain", "incomplete"])
async def test_invalid_data_is_an_error(data: bytes) -> None:
    with pytest.raises(ConnectionLost, match="gzip"):
        await parts_of(data, 3)


async def test_a_response_stays_incomplete_if_an_adapter_ignores_its_error():
    response = Response(
        ResponseHead(200, Headers()), DecompressedBody(Pieces(gzip.compress(bytes(range(99)))[:60], 20))
    )
    request = adapter.Request(gateway_exchange(), None)
    view = adapter.Response(200, response.head.headers, request, response)
    for _ in range(2):
        with pytest.raises(ConnectionLost):
            await view.body()
    assert response.body.receive_nowait()
    assert (response.body.receive_nowait(), response.body.ended) == (b"", False)
    with pytest.raises(ConnectionLost):
        await response.body.receive()
