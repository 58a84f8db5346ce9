"""The streams that Envoy keeps after a change of policies are reported only while they can exist."""

from __future__ import annotations

import pytest

from meshd.app.envoy.old_streams import OldStreams
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.envoy.runtime.binary import DRAIN_TIME
from tests.support.builders.documents import documents
from tests.support.builders.resources import http_gateway, ingress_policy, peer_authentication
from tests.support.mesh.proxies import GATEWAY, SIDECAR

REQUESTS = "http.gateway_0.0.0.0_80;.downstream_rq_active"
LIST = ingress_policy("AccessList", "p", "entries: [192.0.2.1]")


@pytest.mark.parametrize(
    ("before", "after", "was_idle", "now", "is_reported"),
    [
        ("", LIST, False, 6, True),
        ("", LIST, False, 4, False),
        ("", LIST, True, 6, False),
        ("", LIST, False, DRAIN_TIME + 1, False),
        (LIST, LIST, False, 6, False),
        (LIST, "", False, 6, False),
    ],
    ids=["busy", "within the drain time", "idle", "closed", "unchanged", "removed"],
)
def test_the_report(before, after, was_idle, now, is_reported):
    streams = OldStreams()
    for text in (before, after):
        streams.adopt(compile_snapshot(Mesh.of(documents(http_gateway("door") + text)), GATEWAY), 0, 5)
    streams.observe(1, {REQUESTS: int(not was_idle)})
    streams.observe(now, {REQUESTS: 1})
    assert bool(list(streams.differences())) == is_reported


@pytest.mark.parametrize(
    ("modes", "listener", "is_reported"),
    [
        (("PERMISSIVE", "STRICT"), "inbound_virtualInbound", True),
        (("PERMISSIVE", "STRICT"), "outbound_virtualOutbound", False),
        (("STRICT", "PERMISSIVE"), "inbound_virtualInbound", False),
    ],
)
def test_an_idle_connection_from_before_strict_mode(modes, listener, is_reported):
    streams = OldStreams()
    for mode in modes:
        mesh = Mesh.of(documents(peer_authentication(f"{{mtls: {{mode: {mode}}}}}")))
        streams.adopt(compile_snapshot(mesh, SIDECAR), 0, 5)
    streams.observe(6, {f"http.{listener};.downstream_cx_active": 1})
    assert bool(list(streams.differences())) == is_reported
