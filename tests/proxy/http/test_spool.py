"""Chunked uploads to an Ingress for ingress-nginx arrive complete, and with their length."""

from __future__ import annotations

import os
import random
import tempfile
from unittest.mock import Mock, create_autospec

import pytest

from meshd.disk.deadlines import DISKS
from meshd.errors import ConnectionLost
from meshd.net.http.body import whole_body
from meshd.proxy.http.spool import PIECE_SIZE, SpooledBody
from meshd.request.exchange import SpoolSpace
from tests.support.fakes.backends import answer
from tests.support.features import needs_features
from tests.support.mesh.nginx import SETTING, ingress
from tests.support.mesh.proxies import GATEWAY, start_proxy

BODY = random.Random(1).randbytes(2**20 + 1)


@pytest.fixture
async def upload(nursery):
    text = SETTING + ingress() + ingress({"proxy-request-buffering": "off"}, "/off", name="off")
    proxy, lengths = await start_proxy(nursery, text, GATEWAY), []
    proxy.app.default = lambda stream, received: lengths.append(stream.request.length) or answer()(stream, received)

    async def send(size, path="/", **more):
        """The length that the backend got, or the status of a refusal."""
        parts = [BODY[at : min(size, at + 50_000)] for at in range(0, size, 50_000)]
        if (status := await proxy.status(path, method="POST", parts=parts or [b""], **more)) != 200:
            return f"status {status}"
        assert proxy.app.requests[-1].body == BODY[:size]
        return lengths[-1]

    return send


@needs_features("nginx")
@pytest.mark.parametrize("size", [0, 10, PIECE_SIZE, 3 * PIECE_SIZE + 1])
async def test_the_backend_gets_the_length(upload, autojump_clock, monkeypatch, size):
    monkeypatch.setattr(os, "pread", read := Mock(wraps=os.pread))
    monkeypatch.setattr(
        SpooledBody, "close", close := create_autospec(SpooledBody.close, side_effect=SpooledBody.close)
    )
    assert await upload(size) == await upload(size, trailers=[(b"a", b"b")]) == size
    assert close.called or not read.called
    assert all(each.args[1] <= PIECE_SIZE for each in read.call_args_list)


@needs_features("nginx")
async def test_the_annotations(upload, autojump_clock):
    assert (await upload(len(BODY)), await upload(10, "/off")) == ("status 413", None)


def fail(**_):
    raise OSError


def write_until_full(descriptor, data, position, write=os.pwrite):
    return write(descriptor, data[:10] if position else data, position)


@needs_features("nginx")
@pytest.mark.parametrize("failure", [(tempfile, "TemporaryFile", fail), (os, "pwrite", write_until_full)])
async def test_a_full_disk_loses_only_the_length(upload, autojump_clock, monkeypatch, failure):
    monkeypatch.setattr(*failure)
    assert await upload(4 * PIECE_SIZE) is None


async def test_all_bodies_share_a_limit_and_a_lost_file_is_no_end(monkeypatch):
    space = SpoolSpace(10)
    first, second = SpooledBody(space), SpooledBody(space).follow_with(b"", whole_body(b"rest"))
    assert (await first.write(b"x" * 6), await second.write(b"x" * 6), first.ended) == (True, False, False)
    monkeypatch.setattr(os, "pread", lambda *_: fail())
    with pytest.raises(ConnectionLost):
        await first.receive()
    for body in (first, second):
        body.close()
    assert (space.free, first._file.closed, second.receive_nowait()) == (10, True, b"rest")


@pytest.mark.parametrize("setting", ["tempdir", "TMPDIR", ""])
async def test_a_stalled_disk_is_recognized_by_its_directory_and_uses_no_space(monkeypatch, setting):
    monkeypatch.setattr(tempfile, "tempdir", "/set" if setting == "tempdir" else None)
    monkeypatch.setenv("TMPDIR", "/set" if setting == "TMPDIR" else "")
    monkeypatch.setattr(type(DISKS), "change", change := Mock(side_effect=OSError))
    space = SpoolSpace(10)
    assert not await SpooledBody(space).write(b"x")
    assert (space.free, str(change.call_args.args[0])) == (10, "/set" if setting else "/tmp")
