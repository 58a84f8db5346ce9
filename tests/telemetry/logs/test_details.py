"""The operators that the default formats do not have, for requests through real sidecars."""

from __future__ import annotations

import json
import os
import re

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh as MeshModel
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import ResponseFlag
from meshd.request.exchange import Exchange
from meshd.telemetry.logs import operators
from meshd.telemetry.logs.details import OPERATORS
from meshd.telemetry.logs.operators import LOG_OPERATORS, compile_format_parts, parse_format
from meshd.testing import Mesh, respond
from meshd.testing.logs import Records
from tests.support.builders.documents import documents
from tests.support.builders.exchanges import finished
from tests.support.builders.resources import resource


def shown(form: str, exchange: Exchange, now: float = 104.0) -> str:
    return compile_format_parts(parse_format(form, LOG_OPERATORS))(exchange, now, 1_700_000_000.0)


def test_all_names_are_listed() -> None:
    assert set(OPERATORS) == {name for name, each in operators.OPERATORS.items() if each.factory is None}


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        ("%PATH% %PATH(NQ)% %QUERY_PARAM(x)% %QUERY_PARAM(y)%", "/reviews/0?x=1 /reviews/0 1 -"),
        ("%UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% %UPSTREAM_REMOTE_PORT% %UPSTREAM_LOCAL_PORT%", "10.0.0.3 9080 5555"),
        ("%EMIT_TIME% %EMIT_TIME(%s)%", "2023-11-14T22:13:20.000Z 1700000000"),
        ("%STREAM_ID% %REQUEST_HEADER(user-agent)% %RESPONSE_TRAILERS_BYTES%", "id-1 curl/8 0"),
        ("%RESPONSE_DURATION% %DOWNSTREAM_TLS_VERSION% %UPSTREAM_PEER_ISSUER%", "- - -"),
        ("%HOSTNAME% %ENVIRONMENT(ZONE)% %ENVIRONMENT(NO_SUCH_VARIABLE)%", f"{os.uname().nodename} west -"),
    ],
)
def test_operators(form: str, expected: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZONE", "west")
    assert shown(form, finished()) == expected


def test_long_flags() -> None:
    exchange = finished()
    exchange.flags = [ResponseFlag.NO_HEALTHY_UPSTREAM, ResponseFlag.NO_ROUTE]
    assert shown("%RESPONSE_FLAGS_LONG%", exchange) == "NoHealthyUpstream,NoRouteFound"


@pytest.mark.slow
async def test_times_and_certificates(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    ended: list[tuple[Exchange, float]] = []
    observe = Records.observe

    def keep(self: Records, exchange: Exchange, now: float) -> None:
        ended.append((exchange, now))
        observe(self, exchange, now)

    monkeypatch.setattr(Records, "observe", keep)
    mesh.service("reviews", respond(200, delay=2.0))
    mesh.service("web")
    await mesh.call("web", "POST http://reviews/", body=b"x" * 300_000)
    server, client = sorted(ended, key=lambda each: not each[0].connection.tls)
    times = "%REQUEST_DURATION% %REQUEST_TX_DURATION% %RESPONSE_DURATION% %RESPONSE_TX_DURATION%"
    assert list(map(int, shown(times, *client).split())) == pytest.approx([0, 0, 2000, 0], abs=50)
    account = "spiffe://cluster.local/ns/default/sa"
    assert shown("%UPSTREAM_TLS_VERSION% %UPSTREAM_PEER_URI_SAN% %UPSTREAM_PROTOCOL%", *client) == (
        f"TLSv1.3 {account}/reviews HTTP/1.1"
    )
    assert shown("%DOWNSTREAM_TLS_VERSION% %DOWNSTREAM_LOCAL_URI_SAN%", *server) == f"TLSv1.3 {account}/reviews"
    certificate = "%DOWNSTREAM_PEER_FINGERPRINT_256% %DOWNSTREAM_PEER_SERIAL% %DOWNSTREAM_PEER_CERT_V_END%"
    assert re.fullmatch(r"[0-9a-f]{64} [0-9a-f]+ 20\S+Z", shown(certificate, *server))


def test_a_proxy_gets_only_the_operators_that_it_has() -> None:
    settings = json.dumps({"accessLogFormat": "%DURATION% %RESPONSE_DURATION% %COMMON_DURATION(a:b)%"})
    mesh = MeshModel.of(documents(resource("ConfigMap", "istio", {"mesh": settings}, namespace="istio-system")))
    assert compile_snapshot(mesh, ProxyAttributes()).telemetry.access_log.layout == "%DURATION% %RESPONSE_DURATION% -"
