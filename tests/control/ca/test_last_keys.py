"""A machine that has joined with a token returns after its certificate has expired, with real agents in memory."""

from __future__ import annotations

import json
import shutil
from contextlib import closing, nullcontext
from pathlib import Path
from random import Random

import attrs
import pytest
import trio

from meshd.agent.node import NodeAgent
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.certs.storage import saved_identity
from meshd.certs.x509.crypto import LocalKeyMaker, make_key_and_request, sign_text
from meshd.control.api.requests import Caller, Refusal, Request
from meshd.control.ca.bans import IDENTITY, NODE, SERIAL, Ban
from meshd.control.ca.last_keys import DIRECTORY
from meshd.errors import StartError
from meshd.net import clock_jumps
from meshd.net.address import Address
from meshd.net.http.headers import Headers
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.protocol.messages.proxy import CertificateRequest, ForgetRequest, write
from meshd.protocol.messages.returns import ReturnProof, signed_text
from meshd.units import DAYS, HOURS
from tests.support.builders.pki import REVIEWS, make_ca
from tests.support.mesh.control import CONTROL, LOCAL_SECRET, RunningControl, WallClock, make_agent, snapshot

NOT_LATEST = "it is not the latest one of this machine"


class Site:
    """A control plane, and the state directory of a machine."""

    def __init__(self, directory: Path) -> None:
        self.network, self.clock, self.state = MemoryNetwork(), WallClock(), directory / "machine"
        self.control = RunningControl(self.network, directory / "control", self.clock)

    async def start(self, nursery: trio.Nursery, *, after: float = 0.0) -> None:
        if after:
            await self.control.stop()
            self.clock.skew += after
        await self.control.start(nursery)
        self.control.publish(reviews=snapshot("one"))

    async def run_proxy(self, state: Path | None = None, **options) -> str:
        """Run a proxy for a moment. Return why it is not ready."""
        options = {"trust_bundle": self.control.authority.bundle.pem} | options
        running = make_agent(self.network, self.clock, state_dir=state or self.state, **options)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(running.run)
            await trio.sleep(2)
            problem = str(running.failure) if running.ended.is_set() else running.agent.status.reason
            await running.agent.leave()
            nursery.cancel_scope.cancel()
        running.agent.close()
        return problem

    def copy_state(self) -> Path:
        return Path(shutil.copytree(self.state, self.state.with_name("copy")))

    def request(self, chain_pem: str, key_pem: str, csr: str, signed_csr: str = "") -> str:
        """Return the reason for a refusal."""
        proof = ReturnProof(chain_pem, sign_text(key_pem, signed_text(signed_csr or csr)))
        caller = Caller(Address("10.0.0.9", 1), node="reviews-1", may_return=True, return_proof=proof.encode())
        try:
            self.control.issuer.issue(caller, CertificateRequest(csr), trio.current_time())
        except Refusal as refusal:
            return refusal.message
        return ""


async def join(tmp_path: Path, nursery: trio.Nursery, **options) -> Site:
    site = Site(tmp_path)
    await site.start(nursery)
    site.token = site.control.token()
    assert await site.run_proxy(token=site.token, **options) == ""
    return site


@pytest.mark.parametrize(("days", "has_token"), [(3, True), (30, False), (32, True)])
async def test_returns_for_thirty_days(tmp_path, nursery, autojump_clock, days, has_token):
    site = await join(tmp_path, nursery)
    await site.start(nursery, after=days * DAYS)
    problem = await site.run_proxy(token=site.token if has_token else "")
    assert ("more than 30 days ago" in problem) if days > 30 else not problem
    assert await site.run_proxy(token=site.control.token()) == ""


async def test_returns_after_sleep_without_a_restart(tmp_path, nursery, autojump_clock):
    site = await join(tmp_path, nursery)
    nursery.start_soon(clock_jumps.watch, site.clock)
    running = make_agent(site.network, site.clock, state_dir=site.state)
    nursery.start_soon(running.run)
    for _ in range(2):
        await trio.sleep(1)
        await site.start(nursery, after=3 * DAYS)
        await trio.sleep(30)
        assert running.agent.status.ready


@pytest.mark.parametrize("node", ["reviews-1", "renamed"])
@pytest.mark.parametrize("replaced_after", [13 * HOURS, 3 * DAYS], ids=["renewal", "return"])
async def test_an_older_key_does_not_return(tmp_path, nursery, autojump_clock, node, replaced_after):
    site = await join(tmp_path, nursery)
    older = site.copy_state()
    await site.start(nursery, after=replaced_after)
    assert await site.run_proxy(node=node) == ""
    await site.start(nursery, after=3 * DAYS)
    assert NOT_LATEST in await site.run_proxy(older)
    assert await site.run_proxy(node=node) == ""


async def test_a_new_token_ends_the_earlier_key_of_a_proxy(tmp_path, nursery, autojump_clock):
    site = await join(tmp_path, nursery)
    await site.start(nursery, after=HOURS)
    assert await site.run_proxy(tmp_path / "new", token=site.control.token()) == ""
    await site.start(nursery, after=3 * DAYS)
    assert NOT_LATEST in await site.run_proxy()


@pytest.mark.parametrize("kind", [IDENTITY, NODE, SERIAL])
async def test_a_ban_after_the_expiry_holds_under_another_name(tmp_path, nursery, autojump_clock, kind):
    site = await join(tmp_path, nursery)
    await site.start(nursery, after=20 * DAYS)
    name = {IDENTITY: REVIEWS, NODE: "reviews-1", SERIAL: saved_identity(site.state).serial}[kind]
    site.control.authority.bans.add(Ban(kind, name, site.clock()))
    assert "is banned" in await site.run_proxy(node="renamed")
    site.control.authority.bans.remove(kind, name)
    assert await site.run_proxy() == ""


async def test_the_proof_needs_the_key_and_can_be_repeated_only_for_the_same_new_key(tmp_path, nursery, autojump_clock):
    site = await join(tmp_path, nursery)
    await site.start(nursery, after=3 * DAYS)
    identity, new, other = saved_identity(site.state), make_key_and_request(), make_key_and_request()
    foreign = make_ca().issue(REVIEWS)
    assert "signature" in site.request(identity.chain_pem, other.key_pem, new.csr_pem)
    assert "signature" in site.request(identity.chain_pem, identity.key_pem, new.csr_pem, other.csr_pem)
    assert "another CA" in site.request(foreign.chain_pem, foreign.key_pem, new.csr_pem)
    assert "no certificate" in site.request("text", identity.key_pem, new.csr_pem)
    for _ in range(3):
        assert site.request(identity.chain_pem, identity.key_pem, new.csr_pem) == ""
    assert NOT_LATEST in site.request(identity.chain_pem, identity.key_pem, other.csr_pem)


async def test_a_proxy_finds_the_latest_key_in_another_directory(tmp_path, nursery, autojump_clock):
    site = await join(tmp_path, nursery)
    other = site.copy_state()
    await site.start(nursery, after=13 * HOURS)
    assert await site.run_proxy(other, node="other") == ""
    await site.start(nursery, after=3 * DAYS)
    assert await site.run_proxy(expired_identities=(saved_identity(other),)) == ""


async def test_only_machines_without_another_proof_have_a_record(tmp_path, nursery, autojump_clock):
    site = Site(tmp_path)
    await site.start(nursery)
    container_token = site.control.tokens.create("default", "reviews", machine="docker-1")[1]
    assert await site.run_proxy(token=container_token) == ""
    owner = Caller(Address("127.0.0.1", 1), bearer=LOCAL_SECRET, node="local", may_return=True)
    for caller in (owner, attrs.evolve(owner, bearer=site.control.token(), may_return=False)):
        site.control.issuer.issue(caller, CertificateRequest(make_key_and_request().csr_pem), 0.0)
    assert site.control.issuer.last_keys.all() == []


async def test_a_damaged_record_admits_nobody_and_an_old_one_is_removed(tmp_path, nursery, autojump_clock):
    site = await join(tmp_path, nursery)
    (path,) = (site.control.state / DIRECTORY).iterdir()
    record = path.read_text()
    assert json.loads(record)["service"] == "reviews"
    path.write_text(record[:-5])
    await site.start(nursery, after=3 * DAYS)
    assert NOT_LATEST in await site.run_proxy()
    path.write_text(record)
    await site.start(nursery, after=30 * DAYS)
    assert await site.run_proxy(token=site.control.token(), node="other") == ""
    assert not path.exists()


async def forget(site: Site, name: str) -> int:
    caller = Caller(Address("127.0.0.1", 1), bearer=LOCAL_SECRET)
    request = Request(b"POST", "/v1/forget", Headers.of(()), write(ForgetRequest(name, "default")), caller)
    try:
        return (await site.control.api.operator_handlers.handlers[b"POST", "/v1/forget"](request)).status
    except Refusal as refusal:
        return refusal.status


@pytest.mark.parametrize("name", ["reviews", "reviews-v1.home.15006", "home"])
async def test_a_forgotten_proxy_does_not_return(tmp_path, nursery, autojump_clock, name):
    site = await join(tmp_path, nursery, node="reviews-v1.home.15006")
    await site.start(nursery, after=20 * DAYS)
    assert [await forget(site, each) for each in ("ratings", name, name)] == [400, 200, 400]
    assert NOT_LATEST in await site.run_proxy()


async def test_a_running_proxy_is_not_forgotten(tmp_path, nursery, autojump_clock):
    site = await join(tmp_path, nursery)
    nursery.start_soon(make_agent(site.network, site.clock, state_dir=site.state).run)
    await trio.sleep(1)
    await forget(site, "reviews")
    assert len(site.control.issuer.last_keys.all()) == 1


@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_a_node_agent_returns_unless_it_is_forgotten(tmp_path, nursery, autojump_clock, is_forgotten):
    site = Site(tmp_path)
    await site.start(nursery)
    token = site.control.tokens.create("", "", node="web-1")[1]
    roots = site.control.authority.bundle.pem
    config = AgentConfig(CONTROL, "", token=token, trust_bundle=roots, state_dir=site.state)
    deps = AgentDependencies(site.network, StaticResolver(), Random(1), LocalKeyMaker(), site.clock)

    async def run_agent() -> None:
        with closing(NodeAgent(config, deps)) as agent, trio.move_on_after(2):
            agent.load()
            await agent.run()
        assert agent.waiting_for() == ""

    await run_agent()
    assert await forget(site, "web-1") == 400
    await site.start(nursery, after=20 * DAYS)
    if is_forgotten:
        assert await forget(site, "web-1") == 200
    with pytest.raises(StartError, match=NOT_LATEST) if is_forgotten else nullcontext():
        await run_agent()
