"""An agent and a control plane together: join, poll, rotate, leave."""

from __future__ import annotations

import errno
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import attrs
import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from meshd.app.proxy.ejections import ejection_headers
from meshd.app.proxy.status import Diagnostics
from meshd.certs.authority import Lifetimes, Subject
from meshd.certs.credentials import IdentityHolder
from meshd.certs.spiffe.federation import FederatedTrust, write_federated_roots
from meshd.certs.storage import Keystore
from meshd.certs.tls.contexts import TlsContexts
from meshd.certs.x509.ca_keys import make_root
from meshd.cli.check.machine import hint_for
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.api.listener import ApiListener, make_tls_handshaker
from meshd.control.ca.authority import open_authority
from meshd.control.registry.status import Node
from meshd.control.sources.sidecars.workloads import documents
from meshd.disk import files
from meshd.errors import ConfigError, StartError
from meshd.net.address import Address
from meshd.net.http.abc import ServerStream
from meshd.net.memory import MemoryNetwork
from meshd.net.timers import Timers
from meshd.protocol.messages.proxy import MAX_REASON_LENGTH, SecretResponse, read, write
from meshd.protocol.messages.reports import MAX_EJECTED_ENDPOINTS, EjectedHost, Ejections
from meshd.protocol.snapshot.root import SecretRef
from meshd.protocol.snapshot.route import RouteTable
from meshd.proxy.upstream.endpoint import ConsecutiveErrors, Ejection
from tests.support.fakes.authorities import StaticSource
from tests.support.mesh.control import (
    CONTROL,
    Launch,
    RunningAgent,
    RunningControl,
    WallClock,
    make_agent,
    mark_of,
    snapshot,
)


@pytest.fixture
async def saved(control: RunningControl, launch: Launch, tmp_path: Path) -> Path:
    """The state directory of an agent that has joined and was then killed."""
    first = launch(control, state_dir=tmp_path / "agent")
    await trio.sleep(1)
    await first.kill()
    return tmp_path / "agent"


def state_with(directory: Path, identity) -> Path:
    with closing(Keystore.open(directory / "agent")) as keystore:
        keystore.save_identity(identity)
    return directory / "agent"


async def test_joins_with_a_token_and_gets_its_configuration(control: RunningControl, sidecar: RunningAgent) -> None:
    identity = sidecar.agent.identity.current
    assert identity is not None
    assert identity.spiffe_id == "spiffe://cluster.local/ns/default/sa/reviews"
    assert [mark_of(each) for each in sidecar.applied] == ["one"]
    status = sidecar.agent.status
    assert status.ready, status.reason
    assert status.version == sidecar.applied[0].version
    assert status.connected


async def test_a_change_is_applied_within_the_waiting_poll(control: RunningControl, sidecar: RunningAgent) -> None:
    before = trio.current_time()
    control.publish(reviews=snapshot("two"))
    await wait_all_tasks_blocked(0.001)
    assert [mark_of(each) for each in sidecar.applied] == ["one", "two"]
    assert trio.current_time() - before < 0.1
    await trio.sleep(0.5)
    row = control.nodes.rows(control.api.polling.version_of)[0]
    assert (row.name, row.status, row.applied) == ("reviews-1", "SYNCED", sidecar.applied[1].version)


async def test_knows_the_control_plane_by_the_hash_of_its_root(control: RunningControl, launch: Launch) -> None:
    sidecar = launch(token=control.token(), ca_hash=control.authority.pin.upper().replace("SHA256", "sha256"))
    await trio.sleep(1)
    assert sidecar.agent.status.ready
    assert sidecar.failure is None


async def test_a_root_with_another_hash_is_refused_before_the_token_is_shown(
    control: RunningControl, launch: Launch
) -> None:
    sidecar = launch(token=control.token(), ca_hash="sha256:" + "0" * 64)
    await sidecar.ended.wait()
    assert "does not match the CA hash sha256:000000000000" in str(sidecar.failure)
    assert [path for path, _ in control.counted] == ["/v1/bundle"]
    assert control.tokens.list()[0].state(control.clock()) == "valid"


async def test_without_a_way_to_know_the_control_plane_nothing_is_sent(control: RunningControl, launch: Launch) -> None:
    sidecar = launch(token=control.token())
    await sidecar.ended.wait()
    assert "use --trust-bundle FILE or --ca-hash" in str(sidecar.failure)
    assert control.counted == []


async def test_without_a_token_says_how_to_get_one(control: RunningControl, launch: Launch) -> None:
    sidecar = launch(trust_bundle=control.authority.bundle.pem)
    await sidecar.ended.wait()
    assert isinstance(sidecar.failure, StartError)
    assert sidecar.failure.exit_code == 78
    assert "meshd token create" in str(sidecar.failure)


async def test_a_wrong_token_ends_the_start_with_one_line(control: RunningControl, launch: Launch) -> None:
    right = control.token()
    sidecar = launch(control, token=right[:-8] + "AAAAAAAA")
    await sidecar.ended.wait()
    assert isinstance(sidecar.failure, StartError)
    assert "the control plane does not know this join token" in str(sidecar.failure)
    assert "\n" not in str(sidecar.failure)


async def test_an_expired_token(control: RunningControl, launch: Launch) -> None:
    token = control.token(ttl=60.0)
    await trio.sleep(61)
    sidecar = launch(control, token=token)
    await sidecar.ended.wait()
    assert "the join token has expired" in str(sidecar.failure)


async def test_a_token_works_once(control: RunningControl, launch: Launch) -> None:
    token = control.token()
    first = launch(control, token=token)
    await trio.sleep(1)
    second = launch(control, token=token, node="thief")
    await second.ended.wait()
    assert "has been used already" in str(second.failure)
    assert first.failure is None
    assert first.agent.status.ready


async def test_a_token_for_another_node(control: RunningControl, launch: Launch) -> None:
    sidecar = launch(token=control.token(node="reviews-2"), trust_bundle=control.authority.bundle.pem)
    await sidecar.ended.wait()
    assert "the join token is only for the node 'reviews-2'" in str(sidecar.failure)


@pytest.mark.slow
async def test_a_flag_that_disagrees_with_the_token_is_told_and_the_token_kept(
    control: RunningControl, launch: Launch
) -> None:
    token = control.token()
    wrong = launch(control, token=token, service_account="ratings")
    await wrong.ended.wait()
    assert "the join token is for default/reviews, but --service-account is 'ratings'" in str(wrong.failure)
    right = launch(control, token=token)
    await trio.sleep(1)
    assert right.agent.status.ready


async def test_a_lost_answer_does_not_cost_the_token(
    control: RunningControl, launch: Launch, network: MemoryNetwork
) -> None:
    issued = control.issuer.issue

    def lose_once(*arguments: object) -> object:
        response = issued(*arguments)  # type: ignore[arg-type]
        control.issuer.issue = issued  # type: ignore[method-assign]
        for wire in network.wires:
            wire.cut()
        return response

    control.issuer.issue = lose_once  # type: ignore[assignment, method-assign]
    sidecar = launch(control)
    await trio.sleep(3)
    assert sidecar.failure is None
    assert sidecar.agent.status.ready
    assert control.issuer.issued == 2


async def test_a_control_plane_of_another_ca_is_not_believed(
    control: RunningControl, launch: Launch, clock: WallClock
) -> None:
    other = make_root("cluster.local", clock())
    sidecar = launch(token=control.token(), trust_bundle=other.certificate_pem)
    await sidecar.ended.wait()
    assert isinstance(sidecar.failure, StartError)
    assert "control:15012 is not the control plane of this mesh" in str(sidecar.failure)
    assert control.counted == []


async def test_a_workload_cannot_play_the_control_plane(
    control: RunningControl,
    launch: Launch,
    network: MemoryNetwork,
    clock: WallClock,
    nursery: trio.Nursery,
    timers: Timers,
) -> None:
    """Its certificate is of the right CA, and still not the control plane's."""
    identity = control.authority.make_identity(Subject("spiffe://cluster.local/ns/default/sa/evil"))
    await control.stop()
    holder = IdentityHolder(identity)
    seen: list[object] = []

    async def handler(stream: ServerStream) -> None:
        seen.append(stream.request)

    secure = make_tls_handshaker(TlsContexts(holder, wall_clock=clock), "cluster.local")
    nursery.start_soon(ApiListener(handler, timers, secure=secure).serve, network.listen(CONTROL))
    sidecar = launch(token="meshd1.x", trust_bundle=control.authority.bundle.pem)
    await sidecar.ended.wait()
    assert "expected spiffe://*/ns/meshd-system/sa/control" in str(sidecar.failure)
    assert seen == []


async def test_a_refused_configuration_is_reported_and_the_old_one_stays(
    control: RunningControl, sidecar: RunningAgent
) -> None:
    sidecar.refuse = "port 80 is taken"
    control.publish(reviews=snapshot("bad"))
    await trio.sleep(2)
    assert [mark_of(each) for each in sidecar.applied] == ["one"]
    row = control.nodes.rows(control.api.polling.version_of)[0]
    assert (row.status, row.reason) == ("REFUSED", "port 80 is taken")
    polls = len(control.counted)
    await trio.sleep(29)
    assert len(control.counted) - polls < 8, "a refused version is not fetched again and again"
    sidecar.refuse = ""
    control.publish(reviews=snapshot("good"))
    await trio.sleep(2)
    assert [mark_of(each) for each in sidecar.applied] == ["one", "good"]
    assert control.nodes.rows(control.api.polling.version_of)[0].status == "SYNCED"


async def test_going_back_to_what_is_applied_clears_the_refusal(control: RunningControl, sidecar: RunningAgent) -> None:
    sidecar.refuse = "no"
    control.publish(reviews=snapshot("bad"))
    await trio.sleep(2)
    control.publish(reviews=snapshot("one"))
    await trio.sleep(65)
    row = control.nodes.rows(control.api.polling.version_of)[0]
    assert (row.status, row.reason) == ("SYNCED", "")
    assert sidecar.agent.status.refused == ""


@pytest.mark.usefixtures("expected_bugs")
async def test_a_bug_while_applying_is_a_refusal_not_an_end(control: RunningControl, sidecar: RunningAgent) -> None:
    good, sidecar.applied = sidecar.applied, None  # type: ignore[assignment]
    control.publish(reviews=snapshot("two"))
    await trio.sleep(2)
    assert sidecar.failure is None
    assert sidecar.agent.status.refused_reason == "internal error: AttributeError"
    assert sidecar.agent.status.version == good[0].version


async def test_a_change_for_others_wakes_nobody_else(control: RunningControl, sidecar: RunningAgent) -> None:
    before = [path for path, _ in control.counted].count("/v1/config")
    control.publish(reviews=snapshot("one"), ratings=snapshot("other"))
    await trio.sleep(5)
    assert [path for path, _ in control.counted].count("/v1/config") == before
    assert len(sidecar.applied) == 1


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(("taken", "fetched"), [(0, 2), (1 << 18, 0)])
async def test_only_changed_parts_travel(
    taken: int, fetched: int, control: RunningControl, launch: Launch, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the manifest where the proxy takes them so, else when it asks."""
    monkeypatch.setattr("meshd.agent.poller.MAX_INLINE_SIZE", taken)
    launch(control)
    asked: list[str] = []
    real_parts = control.publisher.parts

    def counting(scope: ProxyAttributes, digests: Iterable[str]) -> Iterator[bytes | None]:
        asked.extend(digests)
        return real_parts(scope, digests)

    control.publisher.parts = counting  # type: ignore[method-assign]
    await trio.sleep(1)
    first = len(asked)
    asked.clear()
    control.publish(reviews=snapshot("two"))
    await trio.sleep(1)
    assert first == 7  # the branches of clusters, endpoints and telemetry, with two, one and one leaf
    assert len(asked) == fetched  # the branch of clusters, and the cluster


@pytest.mark.slow
async def test_rotation_at_half_life_swaps_the_identity(tmp_path: Path, launch: Launch, start_control) -> None:
    control = await start_control(lifetimes=Lifetimes(default=3600.0))
    sidecar = launch(control, state_dir=tmp_path / "agent")
    await trio.sleep(1)
    first = sidecar.agent.identity.current
    assert first is not None
    life = first.not_after - first.not_before
    await trio.sleep(life * 0.48 - 180)
    assert sidecar.agent.identity.current is first
    await trio.sleep(life * 0.05)
    second = sidecar.agent.identity.current
    assert second is not None
    assert second is not first
    assert second.spiffe_id == first.spiffe_id
    assert second.key_pem != first.key_pem
    assert second.not_after > first.not_after
    await trio.sleep(3 * 3600)
    assert sidecar.failure is None
    assert sidecar.agent.status.ready
    assert 6 < control.issuer.issued < 11, "about one in half an hour"
    assert control.issuer.refused == 0


@pytest.mark.parametrize("outage", [3, pytest.param(70, id="with a renewal")])
async def test_unconfirmed_roots_wait_for_the_store(launch: Launch, start_control, nursery, outage) -> None:
    control = await start_control(lifetimes=Lifetimes(default=120.0))
    kept, removed, own = (make_root("cluster.local", control.clock()).certificate_pem for _ in range(3))
    present, saved = (write_federated_roots({"other.example": root}) for root in (kept, removed))
    control.authority.set_federated_trust(FederatedTrust((kept,), present))
    holder = launch(control).agent.identity
    await trio.sleep(1)
    first = holder.current
    files.write(control.state / "roots/own.pem", own.encode())
    await control.restart(nursery)
    trust = FederatedTrust((kept, removed, own), saved)
    control.authority.set_federated_trust(trust, is_saved=True)
    await trio.sleep(outage)
    assert (holder.current.serial != first.serial) == (outage > 60)
    assert (holder.current.bundle_pem, holder.current.foreign_pem) == (first.bundle_pem + own, present)

    control.authority.set_federated_trust(trust)
    control.publish(reviews=snapshot("one"))
    await trio.sleep(12)
    assert (removed in holder.current.bundle_pem, holder.current.foreign_pem) == (True, saved)


async def test_a_short_certificate_is_not_renewed_at_once(launch: Launch, start_control) -> None:
    """Its first second is long ago, because the control plane allows for clocks that are wrong."""
    control = await start_control(lifetimes=Lifetimes(default=60.0))
    launch(control)
    await trio.sleep(10)
    assert control.issuer.issued == 1
    await trio.sleep(10)
    assert control.issuer.issued == 2


@pytest.mark.slow
async def test_goes_on_with_what_it_has_while_the_control_plane_is_gone(
    control: RunningControl, nursery: trio.Nursery, sidecar: RunningAgent
) -> None:
    await control.stop()
    await trio.sleep(600)
    assert sidecar.failure is None
    assert sidecar.agent.status.ready
    assert not sidecar.agent.status.connected
    assert "refused" in sidecar.agent.status.problem
    await control.start(nursery)
    control.publish(reviews=snapshot("two"))
    await trio.sleep(20)
    assert [mark_of(each) for each in sidecar.applied] == ["one", "two"]
    assert sidecar.agent.status.connected


async def test_starts_from_the_disk_when_no_control_plane_answers(
    control: RunningControl, launch: Launch, nursery: trio.Nursery, saved: Path
) -> None:
    await control.stop()
    again = launch(state_dir=saved)
    await trio.sleep(0.1)
    assert [mark_of(each) for each in again.applied] == ["one"]
    await trio.sleep(60)
    assert again.failure is None
    assert again.agent.status.ready
    assert again.agent.status.from_disk
    await control.start(nursery)
    control.publish(reviews=snapshot("two"))
    await trio.sleep(20)
    assert [mark_of(each) for each in again.applied] == ["one", "two"]
    assert not again.agent.status.from_disk


@pytest.mark.slow
@pytest.mark.parametrize(
    ("current", "silent", "used"),
    [("one", (), "one"), ("two", (), "two"), ("two", ("10.9.9.9",), "two"), ("two", ("10.9.9.9", CONTROL.host), "one")],
    ids=["unchanged", "changed", "one of two hangs", "both hang"],
)
async def test_the_saved_configuration_is_only_for_a_start_without_a_control_plane(
    control: RunningControl, launch: Launch, current, silent, used, saved: Path
) -> None:
    control.publish(reviews=snapshot(current))
    control.network.silent.update(silent)
    again = launch(state_dir=saved, others=(Address("10.9.9.9", CONTROL.port),) if silent else ())
    if silent:
        again.agent._failover._index = again.agent._failover._preferred = 1
    await trio.sleep(5.1 if silent else 0.5)
    assert [mark_of(each) for each in again.applied] == [used]
    assert (again.agent.status.ready, again.agent.status.from_disk) == (True, used != current)


async def start_a_day_later(control: RunningControl, clock: WallClock, nursery: trio.Nursery) -> None:
    """Certificates expire while nothing runs: the tasks of a control plane would wake up each virtual second."""
    await control.stop()
    clock.skew += 25 * 3600
    await control.start(nursery)
    control.publish(reviews=snapshot("one"))


async def test_a_saved_identity_that_has_expired_is_not_used(
    control: RunningControl, launch: Launch, clock: WallClock, nursery: trio.Nursery, saved: Path
) -> None:
    await start_a_day_later(control, clock, nursery)
    again = launch(control, state_dir=saved)
    assert again.applied == []
    await trio.sleep(1)
    assert again.agent.status.ready


async def test_a_saved_identity_of_another_mesh_is_left_aside(
    control: RunningControl, launch: Launch, start_control, saved: Path
) -> None:
    await control.stop()
    new = await start_control("another")
    new.publish(reviews=snapshot("new"))
    again = launch(new, state_dir=saved)
    await trio.sleep(1)
    assert [mark_of(each) for each in again.applied] == ["new"]


async def test_a_certificate_of_another_ca_is_refused_and_the_agent_says_so(
    control: RunningControl, launch: Launch, tmp_path: Path, clock: WallClock
) -> None:
    other = open_authority(tmp_path / "other", "cluster.local", clock)
    identity = other.make_identity(Subject("spiffe://cluster.local/ns/default/sa/reviews"))
    # It trusts our control plane, and has a certificate of a CA that ours does not trust.
    mixed = attrs.evolve(identity, bundle_pem=control.authority.bundle.pem)
    state = state_with(tmp_path, mixed)
    sidecar = launch(state_dir=state)
    await trio.sleep(5)
    assert sidecar.failure is None, "a running proxy is not ended by it"
    assert not sidecar.agent.status.ready
    assert "does not accept the certificate of this proxy" in sidecar.agent.status.problem
    assert len(control.nodes) == 0


async def test_two_processes_do_not_share_a_state_directory(
    control: RunningControl, launch: Launch, tmp_path: Path
) -> None:
    launch(control, state_dir=tmp_path / "agent")
    with pytest.raises(ConfigError, match="another process uses this state directory"):
        launch(state_dir=tmp_path / "agent")


@pytest.mark.slow
async def test_a_root_that_is_added_reaches_running_agents(
    control: RunningControl, launch: Launch, tmp_path: Path, clock: WallClock
) -> None:
    sidecar = launch(control, state_dir=tmp_path / "agent")
    await trio.sleep(1)
    before = sidecar.agent.identity.current
    new_root = make_root("cluster.local", clock())
    (control.state / "roots" / "next.pem").write_text(new_root.certificate_pem)
    assert control.authority.reload()
    control.publisher.wake()
    await trio.sleep(3)
    after = sidecar.agent.identity.current
    assert before is not None
    assert after is not None
    assert after.bundle_pem.count("BEGIN CERTIFICATE") == 2
    assert after.key_pem == before.key_pem
    polls = len(control.counted)
    await trio.sleep(25)
    assert len(control.counted) - polls < 8, "the same roots are not fetched again and again"
    # Signing by the new root now finds everybody prepared.
    await control.stop()
    signing = RunningControl(control.network, control.state, clock, plugin=StaticSource(new_root))
    async with trio.open_nursery() as nursery:
        await signing.start(nursery)
        signing.publish(reviews=snapshot("two"))
        await trio.sleep(20)
        assert [mark_of(each) for each in sidecar.applied] == ["one", "two"]
        assert sidecar.agent.status.connected
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_registers_renews_and_leaves(control: RunningControl, launch: Launch) -> None:
    sidecar = launch(control)
    await trio.sleep(300)
    assert len(control.nodes) == 1
    assert [str(each) for each in documents(control.nodes.workloads)] == [
        "WorkloadEntry default/reviews-1.reviews",
        "Service default/reviews",
    ]
    sidecar.scope.cancel()
    await sidecar.ended.wait()
    await sidecar.agent.leave()
    assert len(control.nodes) == 0
    await trio.sleep(0.1)
    assert documents(control.nodes.workloads) == ()


async def test_the_proxy_learns_that_callers_know_it_before_its_configuration(
    control: RunningControl, launch: Launch
) -> None:
    seen = []
    sidecar = launch(
        control, callbacks={"on_registered": lambda: seen.append((len(control.nodes), len(sidecar.applied)))}
    )
    await trio.sleep(1)
    assert (seen, len(sidecar.applied)) == ([(1, 0)], 1)


async def test_who_ends_before_the_answer_says_goodbye_all_the_same(
    control: RunningControl, launch: Launch, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job may be done in a moment, and would be called silent for ever."""
    register = control.nodes.register

    def register_and_end(*arguments: Any, **more: Any) -> Node:
        sidecar.scope.cancel()
        return register(*arguments, **more)

    monkeypatch.setattr(control.nodes, "register", register_and_end)
    sidecar = launch(control)
    await sidecar.ended.wait()
    await trio.sleep(0.1)
    assert len(control.nodes) == 1
    await sidecar.agent.leave()
    assert len(control.nodes) == 0


@pytest.mark.slow
async def test_a_killed_proxy_is_forgotten_soon(control: RunningControl, launch: Launch) -> None:
    sidecar = launch(control)
    await trio.sleep(5)
    await sidecar.kill()
    await trio.sleep(11)
    assert len(control.nodes) == 0


def callable_hosts(control: RunningControl) -> list[str]:
    """Where a service that has registered is reached."""
    mesh = Mesh.of(documents(control.nodes.workloads))
    return sorted({each.host for ports in mesh.backends.values() for _, listed in ports for each in listed})


@pytest.mark.slow
async def test_an_unhealthy_application_gets_no_traffic(control: RunningControl, sidecar: RunningAgent) -> None:
    sidecar.agent.set_health(False, "two\nlines")
    await trio.sleep(1)
    assert callable_hosts(control) == []
    assert next(iter(control.nodes)).workload.registration.problem == "two?lines"
    sidecar.agent.set_health(True)
    await trio.sleep(1)
    assert callable_hosts(control) == ["10.0.0.5"]


@pytest.mark.slow
async def test_registrations_survive_the_control_plane(
    control: RunningControl, launch: Launch, nursery: trio.Nursery
) -> None:
    launch(control)
    await trio.sleep(3)
    await control.stop()
    await control.start(nursery)
    assert len(control.nodes) == 1, "at once: endpoints do not vanish"
    control.publish(reviews=snapshot("one"))
    await trio.sleep(60)
    assert len(control.nodes) == 1
    await control.stop()
    (control.state / "registrations.json").unlink()
    await control.start(nursery)
    control.publish(reviews=snapshot("one"))
    await trio.sleep(20)
    assert len(control.nodes) == 1, "told to register again by the answer to its poll"


@pytest.mark.slow
async def test_secrets_that_are_the_same_are_not_written_again(
    control: RunningControl, launch: Launch, tmp_path: Path
) -> None:
    state = tmp_path / "agent"
    launch(control, state_dir=state)
    await trio.sleep(1)
    saved = [(state / name).stat().st_ino for name in ("secrets.json", "manifest.json")]
    control.publish(reviews=snapshot("two"))
    await trio.sleep(1)
    assert (state / "secrets.json").stat().st_ino == saved[0]
    assert (state / "manifest.json").stat().st_ino != saved[1]


@pytest.mark.slow
async def test_secrets_are_fetched_before_they_are_needed(tmp_path: Path, launch: Launch, start_control) -> None:
    stored = {"kubernetes://web": SecretResponse("kubernetes://web", "v1", "CERT", "KEY")}
    control = await start_control("control", secrets=lambda _, name: stored.get(name))
    refs = (SecretRef("kubernetes://web", "v1"), SecretRef("kubernetes://gone", ""), SecretRef("file-root:/x", ""))
    control.publish(reviews=snapshot("one", secrets=refs))
    sidecar = launch(control, state_dir=tmp_path / "agent")
    await trio.sleep(1)
    assert sidecar.credentials.secrets.current["kubernetes://web"].key_pem == "KEY"
    assert "KEY" not in repr(sidecar.credentials.secrets.current)
    await sidecar.kill()
    again = launch(state_dir=tmp_path / "agent")
    assert again.credentials.secrets.current["kubernetes://web"].key_pem == "KEY"
    stored["kubernetes://web"] = SecretResponse("kubernetes://web", "v2", "CERT2", "KEY2")
    control.publish(reviews=snapshot("one", secrets=(SecretRef("kubernetes://web", "v2"),)))
    await trio.sleep(2)
    assert again.credentials.secrets.current["kubernetes://web"].key_pem == "KEY2"


@pytest.mark.long
async def test_a_hundred_agents_come_back_spread_over_time(
    control: RunningControl, launch: Launch, nursery: trio.Nursery, network: MemoryNetwork
) -> None:
    """After an outage no second sees more than twice the average rate."""
    for index in range(40):
        launch(control, node=f"n{index}", seed=index)
    await trio.sleep(5)
    await control.stop()
    arrivals: list[float] = []
    network.on_wire = lambda _: arrivals.append(trio.current_time())
    began = trio.current_time()
    await trio.sleep(120)
    # No listener: nothing is accepted, so nothing is wired.
    assert arrivals == []
    await control.start(nursery)
    control.publish(reviews=snapshot("one"))
    await trio.sleep(20)
    seconds = Counter(int(at - began) for at in arrivals)
    window = max(seconds) - min(seconds) + 1
    assert window >= 5
    assert max(seconds.values()) <= 2 * sum(seconds.values()) / window
    assert len(control.nodes) == 40


async def test_a_saved_identity_of_another_mesh_heals_with_a_pin_and_a_token(
    control: RunningControl, launch: Launch, tmp_path: Path, clock: WallClock
) -> None:
    other = open_authority(tmp_path / "other", "cluster.local", clock)
    state = state_with(tmp_path, other.make_identity(Subject("spiffe://cluster.local/ns/default/sa/ratings")))
    sidecar = launch(state_dir=state, token=control.token(), ca_hash=control.authority.pin)
    await trio.sleep(5)
    assert sidecar.agent.status.ready, sidecar.agent.status
    assert sidecar.agent.status.spiffe_id == "spiffe://cluster.local/ns/default/sa/reviews"


async def test_a_running_proxy_follows_a_new_trust_domain(
    control: RunningControl, launch: Launch, nursery: trio.Nursery
) -> None:
    sidecar = launch(find_token=control.token, ca_hash=control.authority.pin)
    await trio.sleep(10)
    await control.restart(nursery, trust_domain="new.test")
    control.publish(reviews=snapshot("two", trust_domain="new.test"))
    await trio.sleep(30)
    status = sidecar.agent.status
    assert (status.ready, status.problem, status.spiffe_id) == (True, "", "spiffe://new.test/ns/default/sa/reviews")
    assert mark_of(sidecar.applied[-1]) == "two"
    assert ([node.key.spiffe_id for node in control.nodes], control.nodes.silent.rows) == ([status.spiffe_id], ())


async def test_a_proxy_that_cannot_follow_a_new_trust_domain_is_not_ready(
    control: RunningControl, launch: Launch, nursery: trio.Nursery
) -> None:
    sidecar = launch(token=control.token(), ca_hash=control.authority.pin)
    await trio.sleep(1)
    await control.restart(nursery, trust_domain="new.test")
    await trio.sleep(15)
    status = sidecar.agent.status
    assert not status.ready
    assert "must rejoin: the control plane has the trust domain new.test" in status.reason
    assert "meshd join" in hint_for(status.problem_kind)
    await control.restart(nursery, trust_domain="cluster.local")
    control.publish(reviews=snapshot("two"))
    await trio.sleep(30)
    assert sidecar.agent.status.ready


async def test_a_trust_domain_with_other_roots_gets_no_token(
    control: RunningControl, launch: Launch, nursery: trio.Nursery, tmp_path: Path
) -> None:
    sidecar = launch(find_token=control.token, ca_hash=control.authority.pin)
    await trio.sleep(1)
    control.state, control.requests = tmp_path / "other", []
    await control.restart(nursery, trust_domain="new.test")
    await trio.sleep(15)
    assert (sidecar.agent.status.ready, control.requests) == (True, [])


@pytest.mark.slow
async def test_a_saved_identity_that_does_not_work_and_nothing_to_heal_it(
    control: RunningControl, launch: Launch, tmp_path: Path, clock: WallClock
) -> None:
    other = open_authority(tmp_path / "other", "cluster.local", clock)
    state = state_with(tmp_path, other.make_identity(Subject("spiffe://cluster.local/ns/default/sa/reviews")))
    sidecar = launch(state_dir=state, token="meshd1.wrong", ca_hash=control.authority.pin)
    await trio.sleep(60)
    assert sidecar.failure is None
    assert "is not the control plane of this mesh" in sidecar.agent.status.problem
    refused = [status for path, status in control.counted if path == "/v1/certificates"]
    assert 1 <= len(refused) < 30


@pytest.mark.slow
async def test_a_stop_does_not_cancel_the_saving(control: RunningControl, launch: Launch, saved: Path) -> None:
    tables = tuple(RouteTable(str(each), ()) for each in range(9))
    control.publish(reviews=attrs.evolve(snapshot("two"), route_tables=tables))
    first = launch(state_dir=saved)
    first.applied = SimpleNamespace(append=lambda _: first.scope.cancel())
    await first.ended.wait()
    await first.kill(), await control.stop()
    again = launch(state_dir=saved)
    await trio.sleep(1)
    assert [mark_of(each) for each in again.applied] == ["two"]


async def test_parts_on_disk_are_those_in_use(control: RunningControl, launch: Launch, tmp_path: Path) -> None:
    sidecar = launch(control, state_dir=tmp_path / "agent")
    stray = tmp_path / "agent" / "parts" / ("0" * 64)
    stray.write_bytes(b"x")
    for mark in ("one", "two", "three"):
        control.publish(reviews=snapshot(mark))
        await trio.sleep(2)
        published = control.publisher.current(next(iter(control.nodes)).scope)
        assert published is not None
        assert {path.name for path in stray.parent.iterdir()} == set(published.parts)
    assert len(sidecar.applied) == 3


async def test_a_full_disk_keeps_the_old_whole_until_there_is_room_for_the_new(
    control: RunningControl, launch: Launch, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = tmp_path / "agent"
    launch(control, state_dir=state)
    control.publish(reviews=snapshot("one"))
    await trio.sleep(2)

    def saved() -> dict[str, bytes]:
        return {str(path): path.read_bytes() for path in state.rglob("*") if path.is_file()}

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    before = saved()
    with monkeypatch.context() as disk:
        disk.setattr(files, "write", full)
        control.publish(reviews=snapshot("two"))
        await trio.sleep(60)
        assert before.items() <= saved().items()
    await trio.sleep(60)
    published = control.publisher.current(next(iter(control.nodes)).scope)
    assert published is not None
    assert {path.name for path in (state / "parts").iterdir()} == set(published.parts)
    assert (state / "manifest.json").read_bytes() != before[str(state / "manifest.json")]


@pytest.mark.slow
@pytest.mark.parametrize("jump", [hours * 3600.0 for hours in (1, 13, 20)])
async def test_a_clock_that_jumps_ahead_makes_no_storm(
    jump: float, control: RunningControl, network: MemoryNetwork, nursery: trio.Nursery
) -> None:
    own = WallClock()
    sidecar = make_agent(network, own, token=control.token(), trust_bundle=control.authority.bundle.pem)
    nursery.start_soon(sidecar.run)
    await trio.sleep(60)
    own.skew = jump
    await trio.sleep(3600)
    assert sidecar.failure is None
    assert sidecar.agent.status.ready
    assert control.issuer.issued <= 4


@pytest.mark.slow
async def test_a_clock_that_is_behind_at_the_start_keeps_what_was_saved(
    control: RunningControl, launch: Launch, clock: WallClock, saved: Path
) -> None:
    clock.skew = -86400.0
    again = launch(state_dir=saved)
    await trio.sleep(5)
    assert again.failure is None
    assert again.agent.status.reason.startswith("the certificate is not valid at this time")
    clock.skew = 0.0
    await trio.sleep(10)
    assert again.agent.status.ready


@pytest.mark.slow
async def test_a_saved_configuration_that_is_torn_is_fetched_again(
    control: RunningControl, launch: Launch, saved: Path
) -> None:
    part = next((saved / "parts").iterdir())
    part.write_bytes(part.read_bytes()[:-1])
    again = launch(state_dir=saved)
    assert again.applied == []
    await trio.sleep(1)
    assert [mark_of(each) for each in again.applied] == ["one"]
    assert again.agent.status.ready


@pytest.mark.slow
async def test_a_saved_configuration_that_cannot_be_applied_is_left_aside(
    control: RunningControl, network: MemoryNetwork, clock: WallClock, nursery: trio.Nursery, saved: Path
) -> None:
    again = make_agent(network, clock, load=False, state_dir=saved)
    again.refuse = "the port is taken"
    assert again.agent.load()
    nursery.start_soon(again.run)
    await trio.sleep(2)
    assert again.agent.status.refused_reason == "the port is taken"
    assert control.nodes.rows(control.api.polling.version_of)[0].status == "REFUSED"
    assert again.agent.status.reason.startswith("the proxy has not received a configuration")


@pytest.mark.slow
async def test_leaving_a_control_plane_that_hangs_is_bounded(control: RunningControl, sidecar: RunningAgent) -> None:
    sidecar.scope.cancel()
    await sidecar.ended.wait()

    async def hang(_stream: ServerStream) -> bool:
        await trio.sleep_forever()

    control.interfere = hang
    began = trio.current_time()
    await sidecar.agent.leave()
    assert trio.current_time() - began <= 2


async def test_without_a_token_the_first_cause_is_named(control: RunningControl, launch: Launch) -> None:
    reachable, alone = launch(), launch(control=Address("10.0.0.99", 15012))
    await reachable.ended.wait()
    assert str(reachable.failure).startswith("cannot join the mesh at ")
    await alone.ended.wait()
    text = str(alone.failure)
    assert text.startswith("no control plane responds at 10.0.0.99:15012: connection refused; check the address")
    assert "This proxy also has no certificate and no join token. Create a token" in text


async def test_a_token_of_this_machine_that_appears_later(control: RunningControl, launch: Launch) -> None:
    """A control plane of the same user publishes one when it starts."""
    sidecar = launch(find_token=control.token, trust_bundle=control.authority.bundle.pem)
    await trio.sleep(1)
    assert sidecar.agent.status.ready


def headers_of(ledger: Diagnostics) -> tuple[tuple[bytes, bytes], ...]:
    return ejection_headers(ledger.ejections(), trio.current_time())


def eject(ledger: Diagnostics, host: str, seconds: float) -> None:
    ledger.set_ejection("outbound|80||a", host, Ejection(ConsecutiveErrors.SERVER, 5, trio.current_time() + seconds))


@pytest.mark.slow
async def test_an_ejection_is_told_at_once_and_a_flapping_host_makes_no_chatter(
    control: RunningControl, launch: Launch
) -> None:
    ledger = Diagnostics()
    sidecar = launch(control, callbacks={"report_headers": lambda _status: headers_of(ledger)})
    await trio.sleep(3)
    (node,) = control.nodes
    before = len(control.requests)
    eject(ledger, "10.0.0.1:80", 30)
    sidecar.agent.report_soon()
    await trio.sleep(0.01)
    assert node.ejected(trio.current_time()).hosts == (
        EjectedHost("outbound|80||a", "10.0.0.1:80", "5 errors in a row", 30),
    )
    for _ in range(200):
        await trio.sleep(0.1)
        eject(ledger, "10.0.0.2:80", 0.05)
        sidecar.agent.report_soon()
    assert len(control.requests) - before <= 6, "two renewals, one more for each, and a poll"
    assert [each.seconds for each in node.ejected(trio.current_time()).hosts] == [10]
    ledger.set_ejection("outbound|80||a", "10.0.0.1:80", None)
    await trio.sleep(10)
    assert not node.ejected(trio.current_time())
    await trio.sleep(60)
    assert [path for at, path in control.requests if at > trio.current_time() - 20].count("/v1/registration") <= 3


async def test_of_many_those_are_named_that_stay_out_longest(autojump_clock: MockClock) -> None:
    ledger = Diagnostics()
    for number in range(100):
        eject(ledger, f"10.0.0.{number}:80", 10 + number)
    ((_, header),) = headers_of(ledger)
    found = read(Ejections, header)
    assert (len(found), len(found.hosts), found.more) == (100, MAX_EJECTED_ENDPOINTS, 100 - MAX_EJECTED_ENDPOINTS)
    assert (found.hosts[0].host, found.hosts[0].seconds) == ("10.0.0.99:80", 109)
    assert len(write(found)) < 8 * 1024
    await trio.sleep(120)
    assert headers_of(ledger) == ()


@pytest.mark.parametrize(
    "said",
    [
        b'{"more":-1}',
        b'{"hosts":[{"cluster":"c","host":"h","why":"a\\nb","seconds":1}]}',
        b'{"hosts":[{"cluster":"c","host":"h","why":"w","seconds":99999999999}]}',
        write(Ejections((EjectedHost("c", "h", "w", 1),) * MAX_EJECTED_ENDPOINTS)).replace(
            b"[", b'[{"cluster":"c","host":"h","why":"w","seconds":1},'
        ),
        b'{"hosts":[{"cluster":"' + b"c" * (MAX_REASON_LENGTH + 1) + b'","host":"h","why":"w","seconds":1}]}',
    ],
)
def test_what_is_out_of_bounds_is_refused(said: bytes) -> None:
    with pytest.raises(ConfigError):
        read(Ejections, said, lenient=True)
