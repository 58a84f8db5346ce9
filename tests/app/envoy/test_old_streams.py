"""The streams that Envoy keeps after a change of policies are reported only while they can exist."""

from __future__ import annotations

import pytest

from meshd.app.envoy.old_streams import MAX_IDLE_WAIT, MAX_STREAM_AGE, OldStreams
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.envoy.protections import protections_of
from meshd.envoy.runtime.binary import DRAIN_TIME
from tests.support.builders.documents import documents
from tests.support.builders.resources import http_gateway, ingress_policy, peer_authentication
from tests.support.mesh.proxies import GATEWAY, SIDECAR

REQUESTS = "http.gateway_0.0.0.0_80;.downstream_rq_active"
LIST = ingress_policy("AccessList", "p", "entries: [192.0.2.1]")
PASSWORD = ingress_policy("Password", "p", "file: users")


def after_change(before, after):
    streams = OldStreams()
    for serial, text in enumerate((before, after)):
        snapshot = compile_snapshot(Mesh.of(documents(http_gateway("door") + text)), GATEWAY)
        streams.adopt(protections_of(snapshot.listeners), serial, 0, 5)
    return streams


@pytest.mark.parametrize(
    ("before", "after", "was_idle", "now", "is_reported"),
    [
        ("", LIST, False, 6, True),
        ("", LIST, False, 4, False),
        ("", LIST, True, 6, False),
        ("", LIST, False, MAX_STREAM_AGE, False),
        (LIST, LIST, False, 6, False),
        (LIST, "", False, 6, False),
        ("", PASSWORD, False, 6, False),
    ],
    ids=["busy", "within the drain time", "idle", "closed", "unchanged", "removed", "not for running streams"],
)
def test_the_report(before, after, was_idle, now, is_reported):
    streams = after_change(before, after)
    streams.observe(1, 1, {REQUESTS: int(not was_idle)})
    streams.observe(now, 1, {REQUESTS: 1})
    assert bool(list(streams.differences())) == is_reported


@pytest.mark.parametrize(
    ("applied_serial", "stats", "is_drained"),
    [(1, {REQUESTS: 0}, False), (1, {REQUESTS: 1}, True), (0, {REQUESTS: 0}, True), (1, {}, True)],
    ids=["idle", "busy", "idle before the change", "no response"],
)
def test_a_listener_is_drained_unless_it_was_idle_after_the_change(applied_serial, stats, is_drained):
    streams = after_change("", LIST)
    assert not streams.observe(1, applied_serial, stats)
    assert streams.observe(MAX_IDLE_WAIT, 1, {REQUESTS: 1}) == is_drained
    assert streams.generations == {"0.0.0.0_80": int(is_drained)}
    assert MAX_IDLE_WAIT + DRAIN_TIME < MAX_STREAM_AGE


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
        streams.adopt(protections_of(compile_snapshot(mesh, SIDECAR).listeners), 0, 0, 5)
    streams.observe(6, 0, {f"http.{listener};.downstream_cx_active": 1})
    assert bool(list(streams.differences())) == is_reported
