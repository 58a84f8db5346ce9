"""A CONNECT to a name under ``REGISTRY_ONLY``."""

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.http.headers import RequestHead
from meshd.net.memory import StaticResolver
from tests.support.builders.documents import documents
from tests.support.builders.packed import Sender, entry, resource
from tests.support.fakes.connections import begin_request
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.tunnels import Sidecar

REGISTRY_ONLY = resource("Sidecar", "default", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}")
OTHERS = entry("tls", "tls.test", 443, "TLS") + entry("http", "http.test", 80, "HTTP")


class RecordingResolver(StaticResolver):
    def __init__(self):
        super().__init__({"api.example.com": ("192.0.2.1",)})
        self.queries = []

    async def resolve(self, host):
        self.queries.append(host)
        return await super().resolve(host)


@pytest.fixture(params=["whole", "on demand"])
def compile_text(request):
    if request.param == "on demand":
        return Sender().send
    return lambda text: compile_snapshot(Mesh.of(documents(text)), ProxyAttributes())


async def connect(nursery, snapshot, port):
    resolver = RecordingResolver()
    sidecar = Sidecar(await RunningProxy.start(nursery, snapshot, resolver=resolver))
    client = await sidecar.proxy.client.connection(sidecar.proxy.address("virtualOutbound"))
    stream = await begin_request(client, RequestHead(b"CONNECT", b"", b"api.example.com:%d" % port), end=False)
    return sidecar, await stream.receive_head(), resolver.queries


@pytest.mark.parametrize("port", [80, 443, 5432])
async def test_an_unknown_name_is_refused_without_a_query(nursery, autojump_clock, compile_text, port):
    sidecar, head, queries = await connect(nursery, compile_text(REGISTRY_ONLY + OTHERS), port)
    assert (head.status, queries) == (503, [])
    assert b"api.example.com is not a service of the mesh" in head.headers.get(b"x-meshd-reason")
    assert [row[0] for row in await sidecar.report()] == ["blocked: api.example.com"]


@pytest.mark.parametrize(
    ("text", "port"),
    [
        (OTHERS, 443),
        (REGISTRY_ONLY + entry("a", "api.example.com", 443, "TLS"), 443),
        (REGISTRY_ONLY + entry("a", "*.example.com", 443, "TLS"), 443),
        (REGISTRY_ONLY + entry("a", "*.example.com", 80, "HTTP"), 80),
        (REGISTRY_ONLY + entry("a", "any.test", 5432, "TCP"), 5432),
        (REGISTRY_ONLY + entry("a", "range.test", 5432, "TCP", more=", addresses: [192.0.2.0/24]"), 5432),
    ],
    ids=["ALLOW_ANY", "host", "wildcard for TLS", "wildcard for HTTP", "whole port", "range"],
)
async def test_a_name_that_may_be_allowed_gets_its_tunnel(nursery, autojump_clock, compile_text, text, port):
    _, head, _ = await connect(nursery, compile_text(text), port)
    assert head.status == 200
