"""Commands refuse control planes and proxies that are older than 0.8.0, and no others."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshd import __version__
from meshd.app.process.runtime import open_dependencies
from meshd.cli.check.mesh import check_mesh
from meshd.cli.clients.control import query_control_plane, resolve_control_plane
from meshd.cli.clients.proxy import AdminEndpoint, client_of
from meshd.cli.clients.releases import API_PROBE, CONSOLE_PROBE, ReleaseTooOldError, require_supported_control_plane
from meshd.control.api.operator.console import static_response
from meshd.net.http.headers import Headers
from meshd.protocol.messages.proxy import NodesResponse
from meshd.protocol.snapshot.formats import UPGRADE_HINT, is_too_old
from tests.support.fakes.console import Console
from tests.support.system.programs import finished, running_control

UNKNOWN_PATH = (404, json.dumps({"code": "not_found", "message": "there are /ready, ..."}).encode())


@pytest.fixture(autouse=True)
def _forget_checked_control_planes() -> None:
    """The server of an earlier test may have had the same port."""
    require_supported_control_plane.cache_clear()


@pytest.mark.parametrize(
    ("release", "expected"),
    [("0.7.0", True), ("0.1.0.dev1", True), ("0.8.0", False), ("0.10.0", False), (__version__, False), ("", False)],
)
def test_the_oldest_release(release: str, expected: bool) -> None:
    assert is_too_old(release) is expected


def test_an_old_control_plane_is_refused_although_it_answers_the_request(console: Console) -> None:
    console.answers |= {f"/{CONSOLE_PROBE}": UNKNOWN_PATH, "/debug/nodes": (200, b'{"nodes": []}')}
    with pytest.raises(ReleaseTooOldError, match=r"older than meshd 0\.8\.0.*upgrade it to 0\.8\.0 or later") as raised:
        query_control_plane(resolve_control_plane(console.url, fallback_hint=""), NodesResponse, "nodes")
    assert raised.value.exit_code == 69
    (line,) = check_mesh(console.url, 0.0)
    assert (line.state, "older than meshd 0.8.0" in line.text, line.hint) == ("error", True, UPGRADE_HINT)


@pytest.mark.parametrize(("release", "version"), [("0.7.0", ""), ("", "meshd/0.7.0")], ids=["local", "by address"])
async def test_an_old_proxy_is_refused_except_for_a_bug_report(console: Console, release: str, version: str) -> None:
    console.answers["/server_info"] = (200, json.dumps({"version": version}).encode())
    proxy = AdminEndpoint("web", "shop", "sidecar", console.address, release=release)
    async with open_dependencies() as deps:
        with pytest.raises(ReleaseTooOldError, match="sidecar shop/web is older"):
            async with client_of(deps, proxy):
                pass
        async with client_of(deps, proxy, any_release=True) as client:
            assert (await client.request("GET", "server_info")).status == 200


def test_the_console_still_has_the_file_that_commands_ask_for() -> None:
    assert static_response(f"/{CONSOLE_PROBE}", Headers()) is not None


@pytest.mark.slow
def test_the_api_still_has_the_path_that_commands_ask_for(tmp_path: Path) -> None:
    with running_control(tmp_path, "--console", "off"):
        assert finished(tmp_path, "proxy-status")[0] == 0, API_PROBE
