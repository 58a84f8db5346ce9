"""Envoy keeps an older listener until the search finds the rejected part, so a failed search is repeated."""

from unittest.mock import AsyncMock, Mock

import trio

from meshd.app.envoy.rejections import RejectionSearch
from meshd.app.envoy.supervisor import EnvoyDataPlane
from meshd.net.owners import run_job


async def test_a_failed_search_is_repeated(nursery, autojump_clock, monkeypatch, expected_bugs):
    found = {"a route": "invalid"}
    monkeypatch.setattr(RejectionSearch, "find", AsyncMock(side_effect=[OSError("no memory"), LookupError, found]))
    data_plane = Mock(_needs_search=trio.Event(), _rejections=Mock(by_kind={"listeners": "invalid"}))
    data_plane._reject = AsyncMock()
    data_plane._wait_attempt = AsyncMock()
    data_plane._needs_search.set()
    nursery.start_soon(run_job, EnvoyDataPlane._replace_rejected, data_plane)
    await trio.sleep(60)
    data_plane._reject.assert_called_once_with(found)
    assert "LookupError" in expected_bugs()
