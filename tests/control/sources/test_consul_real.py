"""The source against a real Consul agent: what it knows, restarts in the middle of changes, tokens and TLS."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from meshd.app.control.registries import create_sources, parse
from meshd.app.control.settings import ControlSettings
from meshd.app.process.runtime import ProcessDependencies
from meshd.control.sources.supervisor import State
from meshd.net.memory import MemoryNetwork
from tests.support.builders.pki import make_ca
from tests.support.fakes.backends import FakeClient
from tests.support.fakes.registries import ADDRESS, Consul, SupervisedSource
from tests.support.servers.consul import PROGRAM, ConsulAgent, needs_consul
from tests.support.system.ports import free_port

pytestmark = [pytest.mark.slow, needs_consul]

MASTER = "11111111-2222-3333-4444-555555555555"


class Following(SupervisedSource):
    """A source on real time."""

    async def wait(self, *expected: str, most: float = 10.0) -> float:
        """Seconds until exactly these are called."""
        began = trio.current_time()
        while self.called != set(expected):
            assert trio.current_time() - began < most, (self.called, self.status)
            await trio.sleep(0.02)
        return trio.current_time() - began

    async def wait_failing(self) -> str:
        """What the source says is wrong."""
        began = trio.current_time()
        while self.state[0] is not State.FAILING:
            assert trio.current_time() - began < 20, self.state
            await trio.sleep(0.02)
        return self.state[1]


Follow = Callable[[str], Following]


@pytest.fixture
def follow(nursery: trio.Nursery, deps: ProcessDependencies, tmp_path: Path) -> Follow:
    def begin(url: str) -> Following:
        following = Following(
            *create_sources(ControlSettings(store=Path(), state=tmp_path, registries=(parse(url),)), deps), nursery
        )
        nursery.start_soon(following.start)
        return following

    return begin


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[ConsulAgent]:
    with ConsulAgent(tmp_path) as made:
        yield made


async def test_instances_come_fall_ill_and_go(agent: ConsulAgent, follow: Follow) -> None:
    agent.register("reviews", 9080)
    following = follow(agent.url)
    await following.wait("reviews-9080")
    # Nothing of the catalog's own answer changes by this one: its name and tags are known.
    agent.register("reviews", 9081)
    assert await following.wait("reviews-9080", "reviews-9081") < 2
    agent.set_check("reviews", 9080, "fail")
    assert await following.wait("reviews-9081") < 2
    agent.set_check("reviews", 9080, "warn")
    assert await following.wait("reviews-9080", "reviews-9081") < 4
    agent.deregister("reviews", 9081)
    assert await following.wait("reviews-9080") < 4


async def test_killed_in_the_middle_of_changes(agent: ConsulAgent, follow: Follow) -> None:
    numbers = range(9000, 9010)
    for number in numbers:
        agent.register("reviews", number)
    following = follow(agent.url)
    await following.wait(*(f"reviews-{number}" for number in numbers))
    for round_ in range(3):
        agent.deregister("reviews", 9000 + round_)
        agent.kill()
        before = following.called
        await trio.sleep(1)
        assert following.called == before, "The last services stay in force"
        await trio.to_thread.run_sync(agent.start)
        agent.register("reviews", 9020 + round_)
        gone, come = range(9000, 9001 + round_), range(9020, 9021 + round_)
        left = [*(number for number in numbers if number not in gone), *come]
        assert await following.wait(*(f"reviews-{number}" for number in left)) < 5
    assert following.state == (State.WORKING, "")


async def test_servers_that_have_lost_everything(agent: ConsulAgent, follow: Follow) -> None:
    for number in range(9000, 9020):
        agent.register("reviews", number)
    following = follow(agent.url)
    every = {f"reviews-{number}" for number in range(9000, 9020)}
    await following.wait(*every)
    agent.kill()
    shutil.rmtree(agent.folder / "data")
    await trio.to_thread.run_sync(agent.start)
    agent.register("ratings", 9000)
    await following.wait(*every, "ratings-9000")
    state, problem = following.state
    assert state is State.WORKING
    assert "servers have lost data" in problem
    await following.stop()
    restarted = follow(agent.url)
    await restarted.wait(*every, "ratings-9000")
    await restarted.accept_loss()
    await restarted.wait("ratings-9000")
    agent.deregister("ratings", 9000)
    await restarted.wait()


async def test_a_restored_snapshot_needs_no_operator(agent: ConsulAgent, follow: Follow, monkeypatch) -> None:
    def snapshot(action: str) -> None:
        address = f"-http-addr=127.0.0.1:{agent.port}"
        subprocess.run([PROGRAM, "snapshot", action, address, "saved"], cwd=agent.folder, check=True)

    monkeypatch.setattr("meshd.control.sources.consul.ANTI_ENTROPY_PERIOD", 1)
    monkeypatch.setattr("meshd.control.sources.consul.HIDDEN_RECHECK_INTERVAL", 0.2)
    agent.register("reviews", 9000)
    snapshot("save")
    agent.register("ratings", 9000)
    following = follow(agent.url)
    await following.wait("reviews-9000", "ratings-9000")
    await following.stop()
    agent.deregister("ratings", 9000)
    snapshot("restore")
    restarted = follow(agent.url)
    await restarted.wait("reviews-9000")
    assert "index has fallen" in restarted.sets[0].findings[0].message
    assert restarted.state == (State.WORKING, "")


async def test_a_token_and_none(tmp_path: Path, follow: Follow, monkeypatch: pytest.MonkeyPatch) -> None:
    with ConsulAgent(tmp_path, token=MASTER, **_access_lists()) as agent:
        agent.register("reviews", 9080)
        without = follow(agent.url)
        file = tmp_path / "token"
        file.write_text(f"{MASTER}\n")
        await follow(f"{agent.url}?token-file={file}").wait("reviews-9080")
        assert without.called == set()
        file.write_text("99999999-2222-3333-4444-555555555555")
        refused = await follow(f"{agent.url}?token-file={file}").wait_failing()
        assert "responded with status 403: ACL not found" in refused


async def test_the_agent_in_memory_answers_alike(tmp_path: Path, nursery: trio.Nursery) -> None:
    """The other tests of this folder use the fake ``Consul``. Here it gets the same requests as a real agent."""
    if _version() >= (1, 11):
        pytest.skip("needs the access lists of Consul before 1.11")
    network = MemoryNetwork()
    fake = Consul(network, nursery)
    await fake.start()
    with ConsulAgent(tmp_path, token=MASTER, **_access_lists()) as agent:
        for service, number in (("reviews", 80), ("reviews", 81), ("ratings", 80)):
            agent.register(service, 9000 + number)
            fake.put(service, number)
        agent.set_check("reviews", 9081, "fail")
        fake.put("reviews", 81, "critical")
        rules = 'service "reviews" {policy = "read"} node "" {policy = "read"}'
        token = agent.ask("PUT", "acl/create", {"Type": "client", "Rules": rules})["ID"]
        fake.hidden_from = lambda given: {"ratings", "consul"} if given == token else set()
        # Releases before 1.11 do not mark incomplete responses.
        fake.marks = False
        client = FakeClient(network)
        for credential in (MASTER, token):
            agent.token = credential
            for path in ("catalog/services", "health/service/reviews", "health/service/ratings", "health/service/none"):
                headers = [(b"x-consul-token", credential.encode())]
                answered = await client.get(ADDRESS, f"/v1/{path}", headers=headers)
                ours, theirs = json.loads(answered.body), agent.ask("GET", path)
                assert answered.status == 200
                assert _essence(ours) == _essence(theirs), (path, credential == token)


def _essence(answer: Any) -> Any:
    """The part of a response that the source reads."""
    if isinstance(answer, dict):
        return sorted(answer)
    return sorted(
        (
            *(each["Service"][name] for name in ("Service", "Port")),
            {check["Status"] for check in each["Checks"] if check["ServiceName"]},
        )
        for each in answer
    )


def _version() -> tuple[int, int]:
    content = subprocess.run([PROGRAM, "version"], capture_output=True, text=True, check=True).stdout
    major, minor = (int(part) for part in content.split()[1].removeprefix("v").split(".")[:2])
    return major, minor


def _access_lists() -> dict[str, Any]:
    if _version() < (1, 4):
        return {"acl_datacenter": "dc1", "acl_master_token": MASTER, "acl_default_policy": "deny", "datacenter": "dc1"}
    name = "initial_management" if _version() >= (1, 11) else "master"
    return {"acl": {"enabled": True, "default_policy": "deny", "tokens": {name: MASTER}}}


async def test_tls_with_a_certificate_of_ours(tmp_path: Path, follow: Follow) -> None:
    authority = make_ca("consul")
    (tmp_path / "ca.pem").write_text(authority.pem)
    port = free_port()
    server = authority.issue(dns=("localhost",), ips=("127.0.0.1",))
    client = authority.issue(dns=("meshd",))
    for name, issued in (("server", server), ("client", client)):
        (tmp_path / f"{name}.pem").write_text(issued.chain_pem)
        (tmp_path / f"{name}.key").write_text(issued.key_pem)
    settings: dict[str, Any] = {
        "ca_file": str(tmp_path / "ca.pem"),
        "cert_file": str(tmp_path / "server.pem"),
        "key_file": str(tmp_path / "server.key"),
        "verify_incoming_https": True,
        "ports": {"https": port},
    }
    with ConsulAgent(tmp_path, **settings) as agent:
        agent.register("reviews", 9080)
        trust = f"?tls=true&ca-file={tmp_path}/ca.pem"
        proof = f"&cert-file={tmp_path}/client.pem&key-file={tmp_path}/client.key"
        await follow(f"consul://127.0.0.1:{port}{trust}{proof}").wait("reviews-9080")
        assert "refused the TLS handshake" in await follow(f"consul://127.0.0.1:{port}{trust}").wait_failing()
