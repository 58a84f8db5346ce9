"""Mixer's listchecker with a ``providerUrl``, in a mesh."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh, Service, respond
from tests.support.builders.resources import ACCEPT_PLAINTEXT

POLICY = """
apiVersion: config.istio.io/v1alpha2
kind: handler
metadata: {name: listed}
spec:
  compiledAdapter: listchecker
  params: {providerUrl: 'http://%s:15006/list', refreshInterval: 10s, ttl: 60s, %s}
---
apiVersion: config.istio.io/v1alpha2
kind: instance
metadata: {name: user}
spec: {compiledTemplate: listentry, params: {value: 'request.headers["x-user"] | "nobody"'}}
---
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: listed}
spec:
  match: destination.labels["app"] == "ratings"
  actions: [{handler: listed, instances: [user]}]
"""


async def start(mesh: Mesh, params: str, answer: bytes) -> Service:
    lists = mesh.service("lists", respond(200, answer))
    mesh.service("ratings")
    mesh.service("reviews")
    mesh.apply(POLICY % (lists.workload.ip, params), ACCEPT_PLAINTEXT)
    return lists


async def ask(mesh: Mesh, user: str) -> tuple[int, str]:
    answer = await mesh.call("reviews", "GET http://ratings/", headers={"x-user": user})
    return answer.status, answer.body.decode() if answer.status != 200 else ""


async def test_it_stays_while_its_server_is_away_until_its_time_is_over(mesh: Mesh) -> None:
    lists = await start(mesh, "overrides: [own]", b"ann\r\nbob\r\n")
    assert await ask(mesh, "ann") == (200, "")
    assert await ask(mesh, "own") == (200, "")
    assert await ask(mesh, "cid") == (403, "PERMISSION_DENIED:listed.default:cid is not whitelisted")
    lists.behave(respond(200, b"cid"))
    await mesh.sleep(15)
    assert await ask(mesh, "cid") == (200, "")
    lists.behave(respond(500))
    await mesh.sleep(40)
    assert await ask(mesh, "cid") == (200, "")
    await mesh.sleep(40)
    assert await ask(mesh, "own") == (503, "UNAVAILABLE")
    assert "MD0105" in {each.code for each in mesh.control.findings}
    lists.behave(respond(200, b"cid"))
    await mesh.sleep(15)
    assert await ask(mesh, "cid") == (200, "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("params", "answer", "expected"),
    [
        ("blacklist: true", b"ann", [403, 200, 200]),
        ("entryType: CASE_INSENSITIVE_STRINGS", b"ANN", [200, 403, 403]),
        ("entryType: REGEX, blacklist: true", b"^a", [403, 200, 200]),
        ("entryType: IP_ADDRESSES", b"whitelist: [192.0.2.0/24]", [400, 200, 403]),
        ("entryType: IP_ADDRESSES", b"whitelist: [here]", [503, 503, 503]),
    ],
)
async def test_types_of_entries(mesh: Mesh, params: str, answer: bytes, expected: list[int]) -> None:
    await start(mesh, params, answer)
    assert [(await ask(mesh, user))[0] for user in ("ann", "192.0.2.7", "192.0.3.7")] == expected
