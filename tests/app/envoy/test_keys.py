"""The keys that the supervisor loads for Envoy."""

import json

import trio

from meshd.app.envoy.keys import KeyServer
from meshd.envoy.filters.jwt import KEYS_POLL_INTERVAL
from meshd.policy.jwt.jwks import REFRESH_INTERVAL
from tests.support.builders.snapshots import gateway
from tests.support.builders.tokens import Signer
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import RunningProxy


def publish(*keys):
    return answer(200, json.dumps({"keys": keys}).encode())


async def test_rotation_and_outage(nursery, autojump_clock):
    old, new = Signer().jwk, Signer(kid="new").jwk
    proxy = await RunningProxy.start(nursery, gateway(endpoints={}))
    issuer = await proxy.upstream("10.0.0.9:80", behaviour=publish(old, {"kty": "oct", "k": "c2VjcmV0"}))
    refusals = {}

    async def read_statistics(_pattern):
        return refusals

    server = KeyServer(proxy.engine.deps, proxy.engine.deps.registry, read_statistics)

    async def poll(delay):
        await trio.sleep(delay)
        return json.loads(await server.load("a", "http://10.0.0.9/keys", 5))["keys"]

    assert await poll(0) == [old], "anybody could sign with a published secret"
    issuer.default = publish(new)
    assert await poll(KEYS_POLL_INTERVAL + 1) == [old]
    refusals["a"] = 1
    assert await poll(1) == [old], "clients must not cause any number of loads"
    assert await poll(KEYS_POLL_INTERVAL) == [new]
    issuer.default = answer(404)
    assert await poll(REFRESH_INTERVAL + 1) == [new]
    assert len(issuer.requests) == 3
