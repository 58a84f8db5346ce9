"""A real Envoy that asks an authorizer, as ``envoy/filters/ext_authz.py`` says."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.envoy.filters.chain import http_filters, network_filters
from meshd.envoy.grpc import CLUSTER_SUFFIX
from meshd.protocol.snapshot.filters import AuthorizationPolicy, AuthorizationRule, ExternalAuthorization, Operation
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from tests.support.builders.envoy import ANSWER, FILTERS, ROUTER, http_listener, listener, static_cluster
from tests.support.servers.envoy import real_envoy
from tests.support.system.http import Handler, ThreadedServer, fetch

pytestmark = pytest.mark.slow

ADMIN = AuthorizationRule(operations=(Operation(paths=(StringMatch(MatchKind.PREFIX, "/admin"),)),))
ASKED = (AuthorizationPolicy("ns[default]-policy[p]", (ADMIN,)),)


class Authorizer(Handler):
    """Lets in who says ``please``, and tells what it was told."""

    def do_GET(self) -> None:
        polite = self.headers["x-say"] == "please"
        told = f"{self.path} {self.headers['x-secret']}"
        self.reply(200 if polite else 401, headers=[("x-told", told), ("x-other", "1")])


@pytest.fixture
def guard() -> Iterator[int]:
    """Its port."""
    with ThreadedServer(Authorizer) as server:
        yield server.server_port


def ask(port: int, target: str, **headers: str) -> tuple[int, str | None, str | None]:
    answer = fetch(f"http://127.0.0.1:{port}{target}", **headers)
    return answer.status, answer.headers["x-told"], answer.headers["x-other"]


def test_who_is_asked_decides(guard: int, tmp_path: Path) -> None:
    told = (StringMatch(MatchKind.EXACT, "x-told"),)
    by_http = ExternalAuthorization(
        "guard",
        ASKED,
        cluster="guard",
        host="guard",
        timeout=5,
        path_prefix="/check",
        request_headers=(StringMatch(MatchKind.EXACT, "x-say"),),
        allowed_headers=told,
        denied_headers=told,
    )
    # The guard knows no gRPC, which is no answer.
    by_grpc = ExternalAuthorization("guard", ASKED, cluster="nobody", host="n", grpc=True, timeout=5, error_status=503)
    listeners = [
        http_listener(name, ANSWER, http_filters=[*http_filters((each,), (), print), ROUTER])
        for name, each in (("http", by_http), ("grpc", by_grpc))
    ]
    opaque = listener("opaque", "echo", {"@type": f"{FILTERS}.network.echo.v3.Echo"})
    opaque["filter_chains"][0]["filters"][:0] = network_filters((by_grpc,), pytest.fail)  # type: ignore[index]
    clusters = [static_cluster("guard", guard), static_cluster(f"nobody{CLUSTER_SUFFIX}", guard)]
    with real_envoy(tmp_path, {"listeners": [*listeners, opaque], "clusters": clusters}) as ports:
        assert ask(ports["http"], "/") == (200, None, None), "nobody is asked"
        assert ask(ports["http"], "/admin?a") == (401, "/check/admin?a None", None)
        assert ask(ports["http"], "/admin", x_say="please", x_secret="s") == (200, "/check/admin None", None)
        assert ask(ports["grpc"], "/admin")[0] == 503
        assert ask(ports["grpc"], "/")[0] == 200
