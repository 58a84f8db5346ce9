"""The agent of a machine: it joins, and keeps the keys of its workloads, whatever the control plane does."""

from __future__ import annotations

import itertools
import json
import stat
from collections.abc import Callable
from pathlib import Path
from random import Random
from types import SimpleNamespace

import attrs
import pytest
import trio

from meshd.agent import node_svids
from meshd.agent.client import ControlPlaneConnectionStatus
from meshd.agent.node import NodeAgent
from meshd.agent.node_svids import NodeFile, NodeKeys
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.certs.authority import Lifetimes, Subject
from meshd.certs.jwt.tokens import read_token
from meshd.certs.spiffe.federation import FederatedTrust, write_federated_roots
from meshd.certs.workload_api.identities import KeyringSnapshot, TokenUnavailable
from meshd.certs.x509.ca_keys import make_root
from meshd.certs.x509.crypto import LocalKeyMaker, accept, describe
from meshd.control.audit import unexpired_certificates
from meshd.control.ca.bans import IDENTITY, NODE, Ban
from meshd.control.ca.jwt import replace_keys
from meshd.control.ca.signing.rotation import rotation_steps
from meshd.errors import IdentityError, StartError
from meshd.net import clock_jumps
from meshd.net.address import Address
from meshd.net.memory import StaticResolver
from meshd.net.token_bucket import Rate
from meshd.protocol.messages.node import Entry, JwtResponse, Selectors
from meshd.protocol.messages.proxy import write
from tests.support.mesh.control import CONTROL, RunningControl, WallClock, workload_identity

LIFE = 240.0
PAYMENTS = "spiffe://cluster.local/ns/shop/sa/payments"


def make_agent(control: RunningControl, token: str = "", *, file=None, **settings: object) -> NodeAgent:
    settings = {"node": "", "trust_bundle": control.authority.bundle.pem, **settings}
    config = AgentConfig(control=Address("control", CONTROL.port), token=token, **settings)  # type: ignore[arg-type]
    resolver = StaticResolver({"control": (CONTROL.host,)})
    dependencies = AgentDependencies(control.network, resolver, Random(3), LocalKeyMaker(), control.clock)
    agent = NodeAgent(config, dependencies, file=file)
    agent.load()
    return agent


def start_agent(control: RunningControl, nursery: trio.Nursery, *identities) -> NodeAgent:
    """Publish identities, and run the agent of the machine web-1."""
    control.publish_identities(*identities)
    agent = make_agent(control, control.tokens.create("", "", node="web-1")[1])
    nursery.start_soon(agent.run)
    return agent


async def until(agent: NodeAgent, holds: Callable[[KeyringSnapshot], bool], seconds: float = 100) -> KeyringSnapshot:
    with trio.fail_after(seconds):
        held = agent.snapshot
        while not holds(held):
            held = await agent.wait_change(held)
    return held


def has(*names: str) -> Callable[[KeyringSnapshot], bool]:
    return lambda held: {*held.identities} == {*names}


@pytest.mark.slow
async def test_a_machine_gets_the_keys_of_its_workloads(control: RunningControl, nursery: trio.Nursery) -> None:
    agent = start_agent(control, nursery, workload_identity("payments"), workload_identity("elsewhere", "db-*"))
    held = await until(agent, has("shop/payments"))
    assert (agent.node, agent.waiting_for(), held.trust_domain) == ("web-1", "", "cluster.local")
    assert held.entries == (Entry("shop/payments", PAYMENTS, Selectors(users=("payments",))),)
    found = held.identities["shop/payments"]
    assert describe(found.chain_pem)[0].spiffe_id == found.spiffe_id == PAYMENTS
    assert held.bundles["cluster.local"].pem == found.bundle_pem == control.authority.bundle.pem
    lines = [json.loads(line) for line in (control.state / "audit.log").read_text().splitlines()]
    assert [(line["identity"], line["by"].partition(" ")[0], line["node"]) for line in lines] == [
        ("spiffe://cluster.local/meshd/node/web-1", "token", "web-1"),
        (PAYMENTS, "entry", "web-1"),
    ]

    # What changes is there at once; what does not exist any more is gone at once.
    control.publish_identities(workload_identity("orders"), workload_identity("payments", account="billing"))
    held = await until(agent, has("shop/orders", "shop/payments"), 1)
    assert held.identities["shop/payments"].spiffe_id == "spiffe://cluster.local/ns/shop/sa/billing"

    # Other names need another certificate; the one that there is serves until then.
    before = held.identities["shop/orders"]
    orders = workload_identity("orders")
    spec = attrs.evolve(orders.resource, dnsNames=("orders.example.com",))
    control.publish_identities(attrs.evolve(orders, resource=spec))
    held = await until(agent, lambda held: held.identities["shop/orders"].serial != before.serial, 1)
    assert {*held.identities} == {"shop/orders"}
    control.publish_identities()
    assert (await until(agent, has(), 1)).entries == ()


@pytest.mark.slow
async def test_keys_are_renewed_and_never_shown_when_expired(
    clock: WallClock, nursery: trio.Nursery, start_control
) -> None:
    control = await start_control(lifetimes=Lifetimes(default=LIFE))
    agent = start_agent(control, nursery, workload_identity("payments"))
    first = (await until(agent, has("shop/payments"))).identities["shop/payments"]
    for _ in range(2):
        await trio.sleep(LIFE)
        now = agent.snapshot.identities["shop/payments"]
        assert now.serial != first.serial
        assert now.not_after - clock() > 0.3 * LIFE

    await control.stop()
    while "shop/payments" in agent.snapshot.identities:
        assert agent.snapshot.identities["shop/payments"].not_after > clock()
        await agent.wait_change(agent.snapshot)
    assert clock() == pytest.approx(now.not_after, abs=1)


@pytest.mark.slow
async def test_a_restart_needs_no_token(control: RunningControl, nursery: trio.Nursery, tmp_path: Path) -> None:
    control.publish_identities(workload_identity("payments"))
    first = make_agent(control, control.tokens.create("", "", node="web-1")[1], state_dir=tmp_path / "agent")
    async with trio.open_nursery() as life:
        life.start_soon(first.run)
        await until(first, has("shop/payments"))
        life.cancel_scope.cancel()
    first.close()
    assert b"ns/shop" not in b"".join(path.read_bytes() for path in (tmp_path / "agent").rglob("*") if path.is_file())
    second = make_agent(control, state_dir=tmp_path / "agent")
    nursery.start_soon(second.run)
    await until(second, has("shop/payments"))
    assert second.node == "web-1"


async def test_keys_that_are_kept_outlive_a_restart_without_a_control_plane(
    control: RunningControl, nursery: trio.Nursery, tmp_path: Path
) -> None:
    control.publish_identities(workload_identity("payments"))
    file = NodeFile(tmp_path / "keys.json")
    first = make_agent(control, control.tokens.create("", "", node="web-1")[1], state_dir=tmp_path / "agent", file=file)
    async with trio.open_nursery() as life:
        life.start_soon(first.run)
        before = await until(first, has("shop/payments"))
        await trio.sleep(2)
        life.cancel_scope.cancel()
    first.close()
    await control.stop()
    assert stat.S_IMODE((tmp_path / "keys.json").stat().st_mode) == 0o600
    second = make_agent(control, state_dir=tmp_path / "agent", file=file)
    assert second.snapshot.identities == before.identities
    assert (second.snapshot.entries, second.snapshot.jwks, second.waiting_for()) == (before.entries, before.jwks, "")
    second.close()
    # What is no such file, or has ended since, is nothing.
    (tmp_path / "keys.json").write_text("{}")
    assert make_agent(control, state_dir=tmp_path / "agent", file=file).snapshot.entries == ()


@pytest.mark.parametrize(
    ("node", "words"),
    [
        ("workload", "not for a node agent: create one with `meshd token create --node NAME`"),
        ("other", "the join token is only for the node 'web-2'"),
        ("", "no proof of its name. Create a token"),
    ],
)
async def test_who_cannot_join_is_told_why(control: RunningControl, node: str, words: str) -> None:
    tokens = {"workload": control.token(), "other": control.tokens.create("", "", node="web-2")[1], "": ""}
    agent = make_agent(control, tokens[node], node="web-1" if node == "other" else "")
    with pytest.raises(StartError, match=words):
        await agent.run()
    assert agent.node == ""


@pytest.mark.slow
async def test_tokens(control: RunningControl, nursery: trio.Nursery) -> None:
    control.publish_identities(workload_identity("payments"))
    agent = make_agent(control, control.tokens.create("", "", node="web-1")[1])
    entry = Entry("shop/payments", PAYMENTS, Selectors(users=("payments",)))
    with pytest.raises(IdentityError, match="no longer exists"):
        await agent.token(entry, ("db",))
    nursery.start_soon(agent.run)
    held = await until(agent, has("shop/payments"))
    made = await agent.token(entry, ("db", "cache"))
    claims = read_token(made.token.encode()).claims
    assert (claims["sub"], claims["aud"]) == (PAYMENTS, ["cache", "db"])
    assert held.jwks["cluster.local"] == control.jwt.jwks

    replace_keys(control.state / "jwt")
    control.jwt.reload()
    control.publisher.wake()
    await trio.sleep(2)
    old, made = made, await agent.token(entry, ("db", "cache"))
    assert made is not old

    # Kept for half of its life; older only when nobody can sign another.
    assert await agent.token(entry, ("cache", "db", "db")) is made
    await trio.sleep(160)
    newer = await agent.token(entry, ("db", "cache"))
    assert newer.token != made.token
    await control.stop()
    await trio.sleep(160)
    assert await agent.token(entry, ("db", "cache")) is newer
    await trio.sleep(160)
    with pytest.raises(TokenUnavailable):
        await agent.token(entry, ("db", "cache"))
    with pytest.raises(IdentityError, match="at least one audience"):
        await agent.token(entry, ())


async def test_a_banned_machine_has_nothing_to_give(control: RunningControl, nursery: trio.Nursery) -> None:
    agent = start_agent(control, nursery, workload_identity("payments"))
    await until(agent, has("shop/payments"))
    # The log names the machine with each certificate, so that all of them can be taken back.
    assert {each.node for each in unexpired_certificates(control.state / "audit.log", control.clock())} == {"web-1"}
    bans = control.authority.bans
    bans.add(Ban(NODE, "web-1", control.clock(), "stolen"))
    control.publisher.wake()
    assert (await until(agent, has())).entries == ()
    assert "node web-1 is banned from the mesh: stolen" in agent.waiting_for()
    bans.remove(NODE, "web-1")
    await until(agent, has("shop/payments"))


async def test_a_banned_identity_is_not_handed_out(control: RunningControl, nursery: trio.Nursery) -> None:
    agent = start_agent(control, nursery, workload_identity("payments"), workload_identity("orders"))
    await until(agent, has("shop/payments", "shop/orders"))
    bans = control.authority.bans
    bans.add(Ban(IDENTITY, PAYMENTS, control.clock()))
    assert control.authority.reload()
    control.publisher.wake()
    await until(agent, has("shop/orders"), 10)
    await trio.sleep(60)
    assert {*agent.snapshot.identities} == {"shop/orders"}
    bans.remove(IDENTITY, PAYMENTS)
    assert control.authority.reload()
    control.publisher.wake()
    await until(agent, has("shop/payments", "shop/orders"), 70)


async def test_a_ban_arrives_while_the_store_is_unread(control: RunningControl, nursery: trio.Nursery) -> None:
    agent = start_agent(control, nursery, workload_identity("payments"), workload_identity("orders"))
    await until(agent, has("shop/payments", "shop/orders"))
    control.identities = None
    control.authority.bans.add(Ban(IDENTITY, PAYMENTS, control.clock()))
    await control.restart(nursery)
    await until(agent, has("shop/orders"), 12)


async def test_unconfirmed_roots_wait_for_the_store(control: RunningControl, nursery: trio.Nursery) -> None:
    agent = start_agent(control, nursery, workload_identity("payments"))
    await until(agent, has("shop/payments"))
    control.identities = None
    await control.restart(nursery)
    root = make_root("partner.example", control.clock()).certificate_pem
    trust = FederatedTrust(foreign=write_federated_roots({"partner.example": root}))
    control.authority.set_federated_trust(trust, is_saved=True)
    await trio.sleep(20)
    assert {*agent.snapshot.bundles} == {"cluster.local"}
    # The next poll begins after the store has been read, so no change ends its wait.
    await control.restart(nursery)
    control.authority.set_federated_trust(trust)
    control.publish_identities(workload_identity("payments"))
    await until(agent, lambda held: "partner.example" in held.bundles, 8)


async def test_keys_of_other_domains_come_with_what_a_machine_may_have(
    control: RunningControl, nursery: trio.Nursery
) -> None:
    agent = start_agent(control, nursery, workload_identity("payments"))
    await until(agent, has("shop/payments"))
    assert control.authority.set_federated_trust(FederatedTrust(tokens=(("partner.example", '{"keys":[]}'),)))
    control.publisher.wake()
    held = await until(agent, lambda held: len(held.jwks) > 1)
    assert held.jwks == {"cluster.local": control.jwt.jwks, "partner.example": '{"keys":[]}'}


async def test_roots_of_other_domains_are_handed_on(control: RunningControl) -> None:
    config = AgentConfig(CONTROL, "web-1")
    deps = AgentDependencies(control.network, StaticResolver({}), Random(3), LocalKeyMaker(), control.clock)
    keys = NodeKeys(config, deps, ControlPlaneConnectionStatus(config, deps))
    own = control.authority.make_identity(Subject("spiffe://cluster.local/meshd/node/web-1"))
    keys.trust(own)
    assert {*keys.snapshot.bundles} == {"cluster.local"}
    entry = Entry("shop/payments", PAYMENTS, Selectors(uids=(1,)))
    keys.restore((entry,), {entry.name: control.authority.make_identity(Subject(PAYMENTS))}, "")
    assert {*keys.snapshot.identities} == {entry.name}
    roots = make_root("partner.example", control.clock()).certificate_pem
    keys.trust(attrs.evolve(own, foreign_pem=write_federated_roots({"partner.example": roots})))
    assert {name: each.pem for name, each in keys.snapshot.bundles.items()} == {
        "cluster.local": own.bundle_pem,
        "partner.example": roots,
    }

    # Another mesh's machine has nothing of this one's.
    assert {*keys.snapshot.identities} == {entry.name}
    keys.trust(attrs.evolve(own, bundle_pem=roots))
    assert keys.snapshot.identities == {}


@pytest.mark.slow
async def test_one_entry_does_not_use_up_the_tokens_of_a_machine(
    control: RunningControl, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    monkeypatch.setattr(node_svids, "TOKEN_RATE", Rate(1.0, 2.0))
    agent = start_agent(control, nursery, workload_identity("payments"), workload_identity("orders"))
    orders, payments = (await until(agent, has("shop/orders", "shop/payments"))).entries
    for audience in ("a", "b"):
        await agent.token(payments, (audience,))
    with pytest.raises(TokenUnavailable, match="shop/payments requests too many new tokens"):
        await agent.token(payments, ("c",))
    assert await agent.token(payments, ("a",))
    assert await agent.token(orders, ("c",))


@pytest.mark.slow
async def test_workloads_get_new_certificates_when_their_root_is_removed(
    control: RunningControl, clock: WallClock, nursery: trio.Nursery
) -> None:
    agent = start_agent(control, nursery, workload_identity("payments"))
    before = (await until(agent, has("shop/payments"))).identities["shop/payments"]
    steps = rotation_steps(control.state, "cluster.local", clock)
    for step in (steps.prepare, lambda: steps.activate(force=True), lambda: steps.forget(force=True)):
        step()
        control.authority.reload()
        control.identity.renew()
        control.publisher.wake()
        await trio.sleep(5)
    found = agent.snapshot.identities["shop/payments"]
    assert before.bundle_pem not in found.bundle_pem
    assert accept(found.key_pem, found.chain_pem, found.bundle_pem).serial != before.serial


async def test_programs_get_valid_keys_soon_after_a_jump_of_the_clock(control, network, clock, nursery) -> None:
    control.publish_identities(workload_identity("payments"))

    async def prove(_channel):
        return control.tokens.create("", "", node="web-1")[1]

    config = AgentConfig(control=CONTROL, node="web-1", trust_bundle=control.authority.bundle.pem)
    agent = NodeAgent(config, AgentDependencies(network, StaticResolver({}), Random(3), LocalKeyMaker(), clock), prove)
    nursery.start_soon(agent.run)
    nursery.start_soon(clock_jumps.watch, clock)
    await until(agent, has("shop/payments"))
    for days in (9, 2):
        clock.skew = days * 86400
        await trio.sleep(9)
        found = agent.snapshot.identities["shop/payments"]
        assert found.not_before < clock() < found.not_after


async def test_a_cached_token_belongs_to_one_entry_identity_and_audience() -> None:
    numbers = itertools.count()

    async def request(_request):
        return SimpleNamespace(body=write(JwtResponse(str(next(numbers)), 0, 300)))

    tokens = node_svids.NodeTokens(SimpleNamespace(request=request), lambda: 1.0)
    entry = Entry("shop/payments", PAYMENTS, Selectors(users=("payments",)))
    others = attrs.evolve(entry, name="shop/other"), attrs.evolve(entry, spiffe_id=f"{PAYMENTS}-new")
    wanted = [(entry, "db"), (entry, "cache"), *((each, "db") for each in others), (entry, "db")]
    assert [(await tokens.get(each, (audience,))).token for each, audience in wanted] == ["0", "1", "2", "3", "0"]
