"""An agent whose control plane is from another release: it takes what it can, and says what it cannot."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import trio

from meshd.agent.registration import ROLLBACK_PERIOD
from meshd.control.registry.status import Node, NodeKey
from meshd.control.sources.sidecars.workloads import Workload
from meshd.net.http.abc import ServerStream
from meshd.protocol.messages.proxy import Registration
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.decoder import Encoded
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT, Feature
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


@pytest.mark.slow
async def test_a_control_plane_is_told_what_it_knows(
    control: RunningControl, launch: Launch, monkeypatch: pytest.MonkeyPatch
) -> None:
    new = (Feature("service ports", FORMAT, "Registration.service_port", protects=False),)
    written: list[int] = []

    def write(registration: Registration, reader: int) -> bytes:
        written.append(reader)
        return canonical(Codecs(reader, features=new).of(Registration).write(registration))

    monkeypatch.setattr("meshd.agent.registration.write", write)
    registration = Registration(service="reviews", app_port=9080, service_port=80)
    sidecar = launch(control, registration=registration)
    await trio.sleep(1)
    assert written[0] == FIRST_FORMAT, "before anything is known of it"
    assert next(iter(control.nodes)).workload.registration.service_port == 80
    assert [path for _, path in control.requests].count("/v1/registration") == 2
    control.interfere = at_path(
        "/v1/registration", fixed_response(400, b'{"code":"bad_request","message":"unknown field"}')
    )
    await trio.sleep(15)
    control.interfere = None
    written.clear()
    await trio.sleep(15)
    assert written[0] == FIRST_FORMAT, "it may have been replaced by an older one"
    assert sidecar.agent.status.problem == ""


@pytest.mark.parametrize(
    ("supported", "registered"), [(FORMAT, (True, "it does not listen")), (FIRST_FORMAT, (True, ""))]
)
async def test_an_application_with_a_problem_is_not_ready_while_the_format_is_unknown(
    control, launch, monkeypatch, supported, registered
):
    monkeypatch.setattr("meshd.agent.registration.format_of", lambda _: supported)
    launch(control, registration=Registration(service="reviews", app_port=9080, problem="it does not listen"))
    seen = []
    with trio.move_on_after(1):
        while True:
            await control.nodes.changed.wait()
            registration = next(iter(control.nodes)).workload.registration
            seen.append((registration.healthy, registration.problem))
    assert list(dict.fromkeys(seen)) == [(False, ""), registered]


@pytest.mark.slow
async def test_a_group_is_named_from_the_start_and_only_to_those_who_know_groups(
    control: RunningControl, launch: Launch, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Policies select by a group's labels: without them more would get through."""
    registration = Registration(service="reviews", app_port=9080, group="vms")
    seen: list[tuple[str, bool]] = []
    register = control.nodes.register

    def note(key: NodeKey, workload: Workload, *rest: Any, **named: Any) -> Node:
        seen.append((workload.registration.group, workload.registration.healthy))
        return register(key, workload, *rest, **named)

    monkeypatch.setattr(control.nodes, "register", note)
    sidecar = launch(control, registration=registration)
    await trio.sleep(1)
    assert seen == [("vms", True)]
    assert sidecar.agent.status.ready
    refuse = at_path("/v1/registration", fixed_response(400, b'{"code":"bad_request","message":"unknown field"}'))
    accept = at_path(
        "/v1/registration",
        fixed_response(200, b'{"ttl":30,"spiffe_id":"spiffe://cluster.local/ns/default/sa/reviews"}'),
    )
    bodies: list[bytes] = []

    async def first_release(stream: ServerStream) -> bool:
        if stream.request.path != b"/v1/registration":
            return False
        body = await receive_body(stream)
        bodies.append(body)
        return await (refuse if b"group" in body else accept)(stream)

    control.interfere = first_release
    await trio.sleep(40)
    assert "does not support WorkloadGroups" in sidecar.agent.status.problem
    assert [b'"healthy":false' in body for body in bodies[:3]] == [False, True, True], "nobody is sent to it"
    control.interfere = None
    await trio.sleep(120)
    assert (seen[-1], sidecar.agent.status.problem) == (("vms", True), "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "is_kept"),
    [(FORMAT, FIRST_FORMAT, True), (FORMAT, FIRST_FORMAT + 1, False), (FIRST_FORMAT, FIRST_FORMAT, False)],
)
async def test_a_proxy_keeps_its_configuration_after_a_rollback_to_the_first_format(
    control: RunningControl, launch: Launch, monkeypatch: pytest.MonkeyPatch, before: int, after: int, is_kept: bool
) -> None:
    monkeypatch.setattr("meshd.control.api.proxy.handlers.FORMAT", before)
    sidecar = launch(control)
    await trio.sleep(1)
    monkeypatch.setattr("meshd.control.api.proxy.handlers.FORMAT", after)
    [node] = control.nodes
    control.nodes.remove(node.key)
    await control.nodes.changed.wait()
    await trio.sleep(0.1)
    control.requests.clear()
    control.publish(reviews=snapshot("incomplete"))
    await trio.sleep(ROLLBACK_PERIOD - 1)
    assert (sidecar.agent.status.ready, sidecar.agent.status.problem) == (True, "")
    assert len(control.requests) < 3 * ROLLBACK_PERIOD
    control.publish(reviews=snapshot("complete"))
    await trio.sleep(3)
    assert [mark_of(each) for each in sidecar.applied[1:]] == (["complete"] if is_kept else ["incomplete", "complete"])


@pytest.mark.slow
async def test_a_new_upgrade_ends_the_wait_after_a_rollback(
    control: RunningControl, sidecar: RunningAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    for supported in (FIRST_FORMAT, FORMAT):
        monkeypatch.setattr("meshd.control.api.proxy.handlers.FORMAT", supported)
        [node] = control.nodes
        control.nodes.remove(node.key)
        await control.nodes.changed.wait()
        await trio.sleep(0.1)
        control.publish(reviews=snapshot("two"))
        await trio.sleep(3)
        assert (mark_of(sidecar.applied[-1]) == "two") == (supported == FORMAT)
