"""An agent whose control plane is from another release: it takes what it can, and says what it cannot."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio

from meshd.net.http.abc import ServerStream
from meshd.protocol.snapshot.decoder import Encoded
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT
from meshd.protocol.snapshot.merkle import canonical, digest
from tests.support.fakes.connections import receive_body
from tests.support.mesh.control import Launch, RunningAgent, RunningControl, at_path, fixed_response, mark_of, snapshot


def of_the_future(**members: object) -> Encoded:
    """A configuration with one cluster that has members nobody knows yet."""
    leaf = canonical({"name": "outbound|9080||future", **members})  # type: ignore[dict-item]
    node = canonical({"leaves": {"outbound|9080||future": digest(leaf)}})
    manifest = canonical({"branches": {"clusters": digest(node)}, "format": 1, "trust_domain": "cluster.local"})
    return Encoded(digest(manifest), manifest, {digest(part): part for part in (leaf, node)})


def give(control: RunningControl, encoded: Encoded) -> None:
    """Answer the next polls with this, and with its parts."""

    async def interfere(stream: ServerStream) -> bool:
        path = stream.request.path
        if path == b"/v1/config":
            if encoded.version.encode() in (stream.request.headers.get(b"if-none-match") or b""):
                return False
            return await at_path("/v1/config", fixed_response(200, encoded.manifest, etag=f'"{encoded.version}"'))(
                stream
            )
        if path != b"/v1/parts":
            return False
        asked = json.loads(await receive_body(stream))["digests"]
        if not encoded.parts.keys() >= set(asked):
            # They belong to the configuration of the real control plane.
            return await at_path("/v1/parts", fixed_response(500, b""))(stream)
        lines = b"".join(encoded.parts[name] + b"\n" for name in asked)
        return await at_path("/v1/parts", fixed_response(200, lines))(stream)

    control.interfere = interfere


@pytest.mark.slow
async def test_what_it_may_do_without_is_left_aside_and_told_once(
    control: RunningControl, launch: Launch, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    sidecar = launch(control, state_dir=tmp_path / "state")
    await trio.sleep(1)
    give(control, of_the_future(**{"later?": 1}))
    control.publish(reviews=snapshot("two"))
    await trio.sleep(3)
    control.interfere = None
    assert "future" in [mark_of(each) for each in sidecar.applied]
    records = [record for record in caplog.records if "from a newer release" in record.message]
    assert [record.parts for record in records] == ["Cluster.later"]  # type: ignore[attr-defined]


async def test_what_it_may_not_do_without_is_refused_and_the_control_plane_hears_why(
    control: RunningControl, sidecar: RunningAgent
) -> None:
    future = of_the_future(later=1)
    give(control, future)
    control.publish(reviews=snapshot("two"))
    await trio.sleep(3)
    status = sidecar.agent.status
    assert (status.ready, status.refused) == (True, future.version)
    assert "the release of this proxy does not support a part of the configuration" in status.refused_reason
    assert "unknown field 'later' in Cluster" in status.refused_reason
    node = next(iter(control.nodes))
    assert node.status is not None
    assert (node.status.refused, node.status.reason) == (future.version, status.refused_reason)
    assert node.scope.reads == FORMAT
    control.interfere = None
    control.publish(reviews=snapshot("three"))
    await trio.sleep(40)
    assert mark_of(sidecar.applied[-1]) == "three"
    assert sidecar.agent.status.refused == ""


ACCEPTED = b'{"ttl":30,"spiffe_id":"spiffe://cluster.local/ns/default/sa/reviews"}'


async def test_a_control_plane_that_cannot_read_the_registration_needs_an_upgrade(control, sidecar):
    response = fixed_response(400, b'{"code":"bad_request","message":"unknown field"}')
    control.interfere = at_path("/v1/registration", response)
    await trio.sleep(12)
    assert "upgrade the control plane" in sidecar.agent.status.problem


@pytest.mark.parametrize(
    "response",
    [fixed_response(200, ACCEPTED), fixed_response(200, ACCEPTED, meshd_format=str(FIRST_FORMAT - 1))],
    ids=["no format", "old format"],
)
async def test_a_control_plane_of_an_unsupported_release_changes_no_configuration(
    control, sidecar, monkeypatch, response
):
    with monkeypatch.context() as old_release:
        old_release.setattr("meshd.control.api.proxy.handlers.FORMAT_HEADER", b"other")
        control.interfere = at_path("/v1/registration", response)
        control.publish(reviews=snapshot("two"))
        await trio.sleep(12)
        assert (sidecar.agent.status.ready, mark_of(sidecar.applied[-1])) == (True, "one")
        assert "is older than meshd 0.9.0" in sidecar.agent.status.problem
    control.interfere = None
    await trio.sleep(15)
    assert (mark_of(sidecar.applied[-1]), sidecar.agent.status.problem) == ("two", "")
