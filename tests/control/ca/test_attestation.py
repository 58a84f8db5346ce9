"""Proofs which machine an agent is on."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from meshd.certs.authority import Subject
from meshd.certs.spiffe.x509pop import sign_challenge
from meshd.control.ca.attestation import AttestationMethods, KubernetesNode
from meshd.errors import IdentityError
from tests.support.builders.pki import MACHINE_ROOT, machine_certificate
from tests.support.mesh.control import LOCAL_SECRET, RunningControl
from tests.support.mesh.control_client import Answer, Client, audit_lines, identity_of, request, start_control

JOIN = "/v1/node/join"


async def review(token: str) -> KubernetesNode:
    if token != "projected":
        raise IdentityError("Kubernetes does not know this token")
    return KubernetesNode("worker-7", "meshd-system/agent-x")


@pytest.fixture
async def willing(tmp_path: Path, nursery: trio.Nursery) -> RunningControl:
    return await start_control(tmp_path, nursery, methods=AttestationMethods(MACHINE_ROOT.pem, review))


async def with_certificate(
    client: Client, node: str, *, late: float = 0.0, name: str = "web-1", challenge: str = ""
) -> Answer:
    machine = machine_certificate(name, MACHINE_ROOT)
    challenge = challenge or (await client.ask("POST", "/v1/node/challenge")).json["challenge"]
    await trio.sleep(late)
    proof = {
        "certificate": machine.pem,
        "challenge": challenge,
        "signature": sign_challenge(machine.key_pem, challenge),
    }
    return await client.ask("POST", JOIN, {"node": node, **proof})


async def test_a_certificate_of_the_machine_gives_its_agent_one(
    willing: RunningControl, autojump_clock: MockClock
) -> None:
    client = Client(willing)
    joined = await with_certificate(client, "")
    assert (joined.json["node"], willing.tokens.list()[0].state(willing.clock() + 61)) == ("web-1", "expired")
    bearer = f"Bearer {joined.json['token']}"
    answer = await client.ask("POST", "/v1/certificates", request(), authorization=bearer)
    assert answer.json["spiffe_id"] == "spiffe://cluster.local/meshd/node/web-1"
    lines = audit_lines(willing.state)
    assert [line["event"] for line in lines] == ["node_proven", "certificate_issued"]
    assert lines[0]["by"].startswith("certificate ")

    refused = await with_certificate(client, "web-2")
    assert (refused.status, refused.code) == (403, "identity_refused")
    assert "the machine's certificate is for web-1, not for 'web-2'" in refused.json["message"]
    assert "has expired" in (await with_certificate(client, "web-1", late=61)).json["message"]


async def test_the_challenge_must_be_ours_and_the_name_valid(willing: RunningControl) -> None:
    client = Client(willing)
    assert (await with_certificate(client, "web-1")).status == 200
    for challenge in ("9999999999.nonce.mac", "9999999999.nonce.é"):
        assert (await with_certificate(client, "web-1", challenge=challenge)).status == 403
    assert (await with_certificate(client, "", name="a/b")).status == 403
    lines = audit_lines(willing.state)
    assert [line["event"] for line in lines] == ["node_proven", *["node_refused"] * 3]


async def test_a_pod_of_kubernetes_says_its_node(willing: RunningControl) -> None:
    client = Client(willing)
    assert (await client.ask("POST", JOIN, {"service_account_token": "projected"})).json["node"] == "worker-7"
    assert (await client.ask("POST", JOIN, {"service_account_token": "projected", "node": "worker-7"})).status == 200
    for asked, words in (
        ({"service_account_token": "projected", "node": "worker-8"}, "runs on worker-7, not on 'worker-8'"),
        ({"service_account_token": "x"}, "does not know this token"),
    ):
        answer = await client.ask("POST", JOIN, asked)
        assert answer.status == 403
        assert words in answer.json["message"]


async def test_the_user_of_the_control_plane_needs_no_other_proof(control: RunningControl) -> None:
    client = Client(control)
    local = {"authorization": f"Bearer {LOCAL_SECRET}"}
    assert (await client.ask("POST", JOIN, {"node": "here"}, **local)).json["node"] == "here"
    for asked, headers, words in (
        ({"node": "here"}, {}, "the request does not prove which machine it comes from"),
        ({"node": "a/b"}, local, "is not a valid machine"),
        ({"certificate": "x"}, {}, "--node-ca FILE"),
        ({"service_account_token": "x"}, {}, "--node-kubernetes FILE"),
    ):
        answer = await client.ask("POST", JOIN, asked, **headers)
        assert answer.status == 403
        assert words in answer.json["message"]


async def test_a_machine_is_no_workload_and_a_workload_no_machine(control: RunningControl) -> None:
    workload = Client(control, identity_of(control))
    assert (await workload.ask("GET", "/v1/node/entries")).code == "no_node"
    assert (await Client(control).ask("GET", "/v1/node/entries")).status == 401
    agent = control.authority.make_identity(Subject("spiffe://cluster.local/meshd/node/web-1"))
    for method, path, code in (
        ("PUT", "/v1/registration", "no_workload"),
        ("GET", "/v1/config", "no_workload"),
        ("GET", "/v1/nodes", "not_admin"),
    ):
        assert (await Client(control, agent).ask(method, path, {}, meshd_node="web-1")).code == code
    token = control.tokens.create("", "", node="web-1")[1]
    asked = request(namespace="default", service_account="reviews")
    answer = await Client(control).ask("POST", "/v1/certificates", asked, authorization=f"Bearer {token}")
    assert "is for the agent of the machine 'web-1'" in answer.json["message"]


async def test_few_tries_a_second(willing: RunningControl) -> None:
    client = Client(willing)
    statuses = [(await client.ask("POST", JOIN, {"node": "x"})).status for _ in range(21)]
    assert statuses == [403] * 20 + [429]
