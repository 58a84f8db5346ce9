"""Certificates for the tokens of Kubernetes' service accounts."""

from __future__ import annotations

import json
from pathlib import Path

import trio
from trio.testing import MockClock

from meshd.control.api.requests import Refusal, ServiceAccount
from meshd.errors import IdentityError
from meshd.net.memory import MemoryNetwork
from tests.control.client import Client, request
from tests.proxy.agent.harness import Clock, ControlHarness

TOKEN = "eyJhbGciOi.eyJpc3MiOi.c2lnbmF0dXJl"


async def review(token: str) -> ServiceAccount:
    await trio.lowlevel.checkpoint()
    if token == f"{TOKEN}-away":
        raise Refusal(503, "no_kubernetes", "Kubernetes cannot be asked", retry_after=5.0)
    if token != TOKEN:
        raise IdentityError("Kubernetes does not know this token")
    return ServiceAccount("shop", "web", "web-1")


async def test_a_pod_is_who_its_cluster_says(tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    control = ControlHarness(MemoryNetwork(), tmp_path / "control", Clock(), review=review)
    await control.start(nursery)
    client = Client(control)

    async def ask(token: str, **fields: str) -> tuple[int, str]:
        body = request() | fields
        answer = await client.ask("POST", "/v1/certificates", body, authorization=f"Bearer {token}", meshd_node="n1")
        return answer.status, answer.json.get("spiffe_id") or answer.json["message"]

    good = {"namespace": "", "service_account": ""}
    assert await ask(TOKEN, **good) == (200, "spiffe://cluster.local/ns/shop/sa/web")
    (line,) = [json.loads(each) for each in (control.state / "audit.log").read_text().splitlines()]
    assert line["by"] == "pod shop/web-1"
    status, message = await ask(TOKEN, namespace="bank", service_account="")
    assert (status, "is for shop/web, but --namespace is 'bank'" in message) == (403, True)
    assert (await ask(f"{TOKEN}-other", **good))[0] == 403
    assert (await ask(f"{TOKEN}-away", **good))[0] == 503
    for _ in range(30):
        status, _ = await ask(f"{TOKEN}-other", **good)
    assert status == 429, "a cluster is not asked for whoever guesses"


async def test_without_a_cluster_such_a_token_is_a_wrong_join_token(tmp_path: Path, nursery: trio.Nursery) -> None:
    control = ControlHarness(MemoryNetwork(), tmp_path / "control", Clock())
    await control.start(nursery)
    answer = await Client(control).ask("POST", "/v1/certificates", request(), authorization=f"Bearer {TOKEN}")
    assert answer.status == 403
