"""``meshd intercept`` in a mesh in memory: gateway -> web -> api, where laptops take the place of api."""

from __future__ import annotations

import json

import attrs
import pytest
import trio

from meshd.app.proxy.binds import listener_name
from meshd.app.proxy.intercept import instructions
from meshd.certs.x509.crypto import make_key_and_request
from meshd.control.api.operator.roles import Role
from meshd.protocol.messages.health import RESTART_PERIOD
from meshd.protocol.messages.intercepts import ALLOW_LABEL, CERTIFICATE_TTL, mark_digest
from meshd.protocol.messages.operator import BanRequest
from meshd.protocol.messages.proxy import CertificateRequest, Registration, SecretsRequest
from meshd.protocol.snapshot.names import MARK_NAME
from meshd.proxy.tunnels.gateway import RETURN_TIME
from meshd.testing import Mesh, respond
from meshd.testing.processes import OUTBOUND
from tests.support.mesh.intercepts import (
    ALLOWED,
    APPLICATION,
    SHOP,
    Laptop,
    audit,
    intercept_line,
    open_shop,
    operators,
    refusal,
    server_of,
    verdict,
)

RULES = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: api, namespace: staging}
spec:
  hosts: [api]
  http:
  - match: [{uri: {prefix: /old}}]
    rewrite: {uri: /new}
    route: [{destination: {host: api}}]
    mirror: {host: api}
  - route: [{destination: {host: api}}]
    timeout: 2s
    retries: {attempts: 2, perTryTimeout: 1s, retryOn: reset}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: api, namespace: staging}
spec:
  host: api
  trafficPolicy: {outlierDetection: {consecutive5xxErrors: 1, maxEjectionPercent: 100}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: callers, namespace: staging}
spec:
  rules:
  - from: [{source: {principals: [cluster.local/ns/staging/sa/web]}}]
    to: [{operation: {notPaths: [/admin]}}]
  - from: [{source: {namespaces: [istio-system]}}]
"""
HTTP_ONLY = """
apiVersion: v1
kind: Service
metadata: {name: api, namespace: staging}
spec: {selector: {app: api}, ports: [{name: http, port: 80, targetPort: 9080}]}
"""
"""Only such a port gets ``x-meshd-caller``."""


def apply(engine, snapshot) -> None:
    engine.commit(engine.prepare(attrs.evolve(snapshot, version="changed")))


async def test_only_marked_requests_reach_each_laptop(mesh: Mesh):
    await open_shop(mesh)
    before = mesh.store.documents
    ann, bob = await Laptop(mesh, "ann").intercept("api"), await Laptop(mesh, "bob").intercept("api")
    member = ann.mark["baggage"]
    marked = (
        ann.mark,
        {"baggage": f"user=7;ttl=1, {member.replace('=', ' = ')} ;property,other=1"},
        [("baggage", "user=7"), ("baggage", f"{MARK_NAME}=ended"), ("baggage", member)],
    )
    digest = mark_digest("ann", ann.settings.mark.encode())
    unmarked = (
        {},
        *({"baggage": text} for text in (f"x{member}", f"{member}0", f"a=1;{member}", f"a={member}", f"{MARK_NAME}=")),
        {"baggage": f"{MARK_NAME}={digest}"},
        {"cookie": member},
        ann.mark | {"x-envoy-internal": "true"},
    )
    assert [await server_of(mesh, headers) for headers in marked] == ["ann"] * len(marked)
    assert [await server_of(mesh, headers) for headers in unmarked] == ["api"] * len(unmarked)
    answer = await mesh.call("web", "POST http://api/", headers=bob.mark, body=b"x" * 300_000)
    answer.expect(body="bob", headers={"x-meshd-intercept": "bob"})
    assert len(bob.app.requests[0].body) == 300_000
    assert mesh.store.documents == before

    # The real application's state does not matter, and its failures send nothing else to a laptop.
    await mesh.workload("api").app.stop()
    assert await server_of(mesh, ann.mark) == "ann"
    (await mesh.call("web", "GET http://api/")).expect(status=503)
    assert len(ann.app.requests) == len(marked) + 1


async def test_a_laptop_refuses_other_callers_and_unmarked_requests(mesh: Mesh):
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api")
    snapshot = mesh.workload("api").proxy.engine.config.snapshot
    name = snapshot.process.intercepts[0].cluster
    cluster = next(each for each in snapshot.clusters if each.name == name)
    group = next(each for each in snapshot.endpoints if each.cluster == name)
    for caller, headers in (("web", ann.mark), ("api", {})):
        # This sidecar sends its calls of api straight into the tunnel.
        proxy = mesh.workload(caller).proxy.program.proxy
        own, target = proxy.parts.engine.config.snapshot, "outbound|80||api.staging.svc.cluster.local"
        clusters = tuple(attrs.evolve(cluster, name=target) if each.name == target else each for each in own.clusters)
        groups = tuple(
            attrs.evolve(group, cluster=target) if each.cluster == target else each for each in own.endpoints
        )
        apply(proxy.parts.engine, attrs.evolve(own, clusters=clusters, endpoints=groups))
        answer = await mesh.call(caller, "GET http://api/", headers=headers)
        assert (answer.status, "only requests with its mark" in answer.reason) == (403, True)
    assert ann.app.requests == []


@pytest.mark.slow
async def test_marked_requests_keep_routes_policies_and_caller_but_not_timeouts(mesh: Mesh):
    gateway = await open_shop(mesh, HTTP_ONLY, RULES)
    ann = await Laptop(mesh, "ann").intercept("api")
    forged = {"x-meshd-intercepted-caller": "spiffe://cluster.local/ns/staging/sa/root"}
    assert await server_of(mesh, ann.mark | forged, "GET http://api/old") == "ann"
    assert await server_of(mesh, {}, "GET http://api/") == "api"
    (received,), real = ann.app.requests, mesh.workload("api").requests[-1]
    assert (received.path, received.headers["x-meshd-caller"].endswith("/web")) == ("/new", True)
    for name in ("x-meshd-caller", "x-forwarded-client-cert", "x-meshd-intercepted-caller"):
        assert received.headers.get(name) == real.headers.get(name)
    (await mesh.call("web", "GET http://api/admin", headers=ann.mark)).expect(status=403)
    (await mesh.call("api", "GET http://api/", headers=ann.mark)).expect(status=403)

    # A debugger holds one request for longer than all timeouts, and than a certificate lasts.
    ann.app.behave(respond(500, delay=1.1 * CERTIFICATE_TTL))
    (await gateway.call(f"GET {SHOP}/", headers=ann.mark, timeout=4000)).expect(status=500, body="ann")
    assert len(ann.app.requests) == 2
    ann.app.behave(200)
    assert [await server_of(mesh, headers) for headers in (ann.mark, {})] == ["ann", "api"]


@pytest.mark.slow
async def test_the_failures_of_a_laptop_count_for_no_service(mesh: Mesh):
    gateway = await open_shop(mesh, RULES)
    ann = await Laptop(mesh, "ann", 500).intercept("api")
    for _ in range(30):
        (await gateway.call(f"GET {SHOP}/", headers=ann.mark)).expect(status=500)
        (await gateway.call(f"GET {SHOP}/")).expect(status=200)
        await trio.sleep(1)
    for proxy in mesh.proxies:
        assert b'response_code="500"' not in b"".join(proxy.engine.deps.registry.render())
    lines = await verdict(mesh, ann)
    assert [line for line in lines if line["state"] != "ok" and line["check"] != "configuration"] == []
    shown = [line["text"] for line in lines if line["part"] == "intercepts"]
    assert shown == [f"ann intercepts the marked requests to api.staging (node {ann.sidecar.status.node})"]
    assert len(mesh.control.components.api.context.inventory.all()) == len(mesh.proxies) == len(mesh.control.nodes)
    assert not json.loads(await ann.ask("GET", "/v1/graph", bearer=ann.credential)).get("absent")

    # No output has the mark.
    await gateway.call(f"GET {SHOP}/?{MARK_NAME}={ann.settings.mark}")
    outputs = [(mesh.control.state / "audit.log").read_bytes()]
    for proxy in mesh.proxies:
        outputs += [(await proxy.admin(page))[1] for page in ("/config_dump", "/requests")]
    assert MARK_NAME.encode() in b"".join(outputs)
    assert ann.settings.mark.encode() not in b"".join(outputs)


async def test_a_link_marks_a_browser_two_calls_deep(mesh: Mesh):
    gateway = await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api")
    printed = dict(line.split(None, 1) for line in instructions(ann.settings))
    assert printed["link:"] == f"{SHOP}/?{MARK_NAME}={ann.settings.mark}"
    answer = await gateway.call(f"GET {printed['link:'].replace('/?', '//cart?a=1&')}")
    answer.expect(status=302, headers={"location": "/cart?a=1", "cache-control": "private, no-store"})
    cookie, _, attributes = answer.headers["set-cookie"].partition("; ")
    assert attributes == "Path=/; HttpOnly; SameSite=Lax"

    headers = {"cookie": f"a=1; {cookie}; b=2", "baggage": "user=7"}
    (await gateway.call(f"GET {SHOP}/", headers=headers)).expect(body="ann")
    received = mesh.workload("web").requests[-1].headers
    assert (received["cookie"], received["baggage"]) == ("a=1; b=2", f"{cookie},user=7")
    (await gateway.call(f"GET {SHOP}/")).expect(body="api")
    (await gateway.call(f"GET {SHOP}/?{MARK_NAME}=guess")).expect(status=410, headers={"set-cookie": None})
    (await gateway.call(f"HEAD {printed['link:']}")).expect(status=302, headers={"location": "/"})
    assert "Max-Age=0" in (await gateway.call(f"GET {printed['unmark:']}", headers=headers)).headers["set-cookie"]


@pytest.mark.slow
async def test_an_idle_websocket_stays_open(mesh: Mesh):
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api")
    await ann.app.stop()

    async def serve(listener) -> None:
        server = await listener.accept()
        await server.receive()
        await server.send(b"HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
        await server.send(await server.receive())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, ann.machine.listen(APPLICATION))
        client = await mesh.network.machine(mesh.workload("web").ip).connect(OUTBOUND)
        lines = (
            "GET / HTTP/1.1",
            "host: api",
            "connection: upgrade",
            "upgrade: websocket",
            f"baggage: {ann.mark['baggage']}",
        )
        await client.send("\r\n".join((*lines, "", "")).encode())
        assert (await client.receive()).startswith(b"HTTP/1.1 101")
        await trio.sleep(20)
        await client.send(b"reload")
        assert await client.receive() == b"reload"


@pytest.mark.slow
async def test_grpc_keeps_http2(mesh: Mesh):
    await open_shop(mesh, protocol="grpc")
    ann = await Laptop(mesh, "ann", respond(200, b"", trailers={"grpc-status": "5"})).intercept("api")
    (await mesh.call("web", "POST http://api:9080/a.B/C", headers=ann.mark, protocol="grpc")).expect(grpc_status=5)


async def test_a_laptop_has_the_identity_and_only_the_namespace(mesh: Mesh):
    mesh.service("db", namespace="staging")
    other = mesh.service("billing", namespace="production")
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api")
    assert set(ann.settings.urls) == {"MESH_API_URL", "MESH_DB_URL", "MESH_WEB_URL"}
    address = ann.sidecar.engine.addresses[listener_name(ann.settings.urls["MESH_DB_URL"])]
    (await ann.call(f"GET http://{address}/", to=address)).expect(body="db")
    assert mesh.workload("db").requests[-1].headers["x-forwarded-client-cert"].endswith("/ns/staging/sa/api")
    identity = ann.sidecar.identity
    assert identity.not_after - mesh.wall_clock() <= CERTIFICATE_TTL

    own = ann.sidecar.engine.config.snapshot
    assert "production" not in repr(own)
    # A changed sidecar knows an endpoint there. The gateway refuses it, and so does that endpoint's own sidecar.
    theirs = mesh.workload("web").proxy.engine.config.snapshot
    target, billing = "outbound|80||db.staging.svc.cluster.local", "outbound|80||billing.production.svc.cluster.local"
    via = next(each for each in own.endpoints if each.cluster == target).endpoints[0].via
    cluster = attrs.evolve(next(each for each in theirs.clusters if each.name == billing), name=target)
    group = next(each for each in theirs.endpoints if each.cluster == billing)
    clusters = tuple(cluster if each.name == target else each for each in own.clusters)
    for way, reason in ((via, "in the network tunnel"), (None, "refused certificate")):
        changed = attrs.evolve(group, cluster=target, endpoints=(attrs.evolve(group.endpoints[0], via=way),))
        groups = tuple(changed if each.cluster == target else each for each in own.endpoints)
        apply(ann.sidecar.engine, attrs.evolve(own, clusters=clusters, endpoints=groups))
        assert reason in (await ann.call("GET http://db/")).expect(status=503).reason
    assert other.requests == []


async def test_a_call_to_another_namespace_names_the_rule(mesh: Mesh):
    mesh.service("billing", namespace="production")
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api")
    answer = await ann.call("GET http://billing.production/")
    assert "an intercept can call only the services of the namespace staging" in answer.reason
    assert "ServiceEntry" not in answer.reason
    assert "intercept" not in (await mesh.call("web", "GET http://unknown.test/")).reason


async def test_the_key_stays_in_memory(mesh: Mesh):
    await open_shop(mesh)
    proxy = (await Laptop(mesh, "ann").intercept("api")).sidecar.program.proxy
    assert (proxy.source.agent_status().state, proxy.role.state.exists()) == ("", False)


async def test_the_certificate_is_of_no_other_use(mesh: Mesh):
    await open_shop(mesh)
    ann, bob = await Laptop(mesh, "ann").intercept("api"), Laptop(mesh, "bob")
    identity, node = ann.sidecar.identity, ann.sidecar.status.node
    real = mesh.workload("api").proxy
    own = {"identity": identity, "node": node, "bearer": ann.credential}
    csr = CertificateRequest(make_key_and_request().csr_pem, 86400, "staging", "api")
    lease = Registration(tunnel=True, inbound_port=1, app_port=80)

    async def code(*request, **more) -> str:
        return (await refusal(ann.ask(*request, **more))).code

    for change in ({"service": "api"}, {"kind": "gateway"}, {"labels": (("app", "api"),)}, {"address": "10.0.1.4"}):
        assert await code("PUT", "/v1/registration", attrs.evolve(lease, **change), **own) == "intercept_only"
    for method, path in (("DELETE", "/v1/registration"), ("GET", "/v1/config")):
        assert await code(method, path, **own | {"node": real.status.node}) == "intercept_only"
    assert await code("POST", "/v1/certificates", csr, identity=identity, node="plain") == "intercept_only"
    assert await code("PUT", "/v1/registration", lease, **own | {"identity": real.identity}) == "intercept_only"
    assert await code("POST", "/v1/secrets", SecretsRequest(("kubernetes://key",)), **own) == "no_secret"
    # An operator gets only the service's own account, and only under the own name.
    for other in (attrs.evolve(csr, service_account="web"), attrs.evolve(csr, namespace="istio-system")):
        assert await code("POST", "/v1/certificates", other, node=node, bearer=ann.credential) in {
            "intercept_denied",
            "no_service",
        }
    assert await code("POST", "/v1/certificates", csr, node=node, bearer=bob.credential) == "intercept_denied"
    assert await code("POST", "/v1/certificates", csr, node="plain", bearer=ann.credential) == "identity_refused"

    await ann.ask("POST", "/v1/certificates", csr, identity=identity, node=node)
    assert audit(mesh, "certificate_issued")[-1]["not_after"] <= mesh.wall_clock() + CERTIFICATE_TTL
    await ann.sidecar.stop()
    assert await code("POST", "/v1/certificates", csr, identity=identity, node=node) == "intercept_ended"
    assert await code("PUT", "/v1/registration", lease, identity=identity, node=node) == "not_admin"


async def stop(mesh: Mesh, laptop: Laptop) -> None:
    await laptop.sidecar.stop()


async def kill(mesh: Mesh, laptop: Laptop) -> None:
    await laptop.sidecar.kill()


async def remove_operator(mesh: Mesh, laptop: Laptop) -> None:
    operators(mesh).remove(laptop.name)
    await trio.sleep(11)


async def remove_label(mesh: Mesh, laptop: Laptop) -> None:
    await mesh.delete("namespace.yaml")
    await trio.sleep(11)


@pytest.mark.parametrize(
    ("end", "reason"),
    [
        pytest.param(stop, "the command has ended", marks=pytest.mark.slow),
        pytest.param(kill, "its machine does not respond", marks=pytest.mark.slow),
        (remove_operator, "does not know this operator"),
        (remove_label, "intercepts are off"),
    ],
)
async def test_the_lease_ends(mesh: Mesh, end, reason):
    await open_shop(mesh, HTTP_ONLY)
    # A new gateway lets callers wait for the tunnels of its predecessor.
    await trio.sleep(RETURN_TIME)
    version = mesh.workload("api").proxy.version
    ann = await Laptop(mesh, "ann").intercept("api")
    assert await server_of(mesh, ann.mark) == "ann"
    await end(mesh, ann)
    answer = await mesh.call("web", "POST http://api/", headers=ann.mark, body=b"once")
    assert (answer.text, answer.took < 1) == ("api", True)
    assert "x-meshd-caller" in mesh.workload("api").requests[-1].headers
    await trio.sleep(12)
    started, ended = audit(mesh)
    assert (started["event"], started["by"], started["service"]) == ("intercept_started", "ann", "api.staging")
    assert (ended["event"], reason in ended["why"]) == ("intercept_ended", True)
    assert mesh.workload("api").proxy.version == version
    assert [line for line in await verdict(mesh, Laptop(mesh, "bob")) if line["state"] != "ok"] == []


@pytest.mark.slow
async def test_a_dead_link_needs_no_control_plane(mesh: Mesh):
    await open_shop(mesh, HTTP_ONLY)
    ann = await Laptop(mesh, "ann").intercept("api")
    await mesh.control.kill()
    assert await server_of(mesh, ann.mark) == "ann"
    with mesh.unplugged(ann.ip):
        # The first one is sent on an open connection.
        for request, limit in (("GET", 10), ("POST", 1)):
            answer = await mesh.call("web", f"{request} http://api/", headers=ann.mark)
            assert (answer.text, answer.took <= limit) == ("api", True)
            assert "x-meshd-caller" in mesh.workload("api").requests[-1].headers
    await trio.sleep(6)
    assert await server_of(mesh, ann.mark) == "ann"
    await mesh.control.restart()
    await trio.sleep(40)
    assert await server_of(mesh, ann.mark) == "ann"


@pytest.mark.slow
async def test_the_same_mark_works_after_a_long_sleep(mesh: Mesh):
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api")
    with mesh.unplugged(ann.ip):
        answer = await mesh.call("web", "POST http://api/", headers=ann.mark, body=b"once")
        assert (answer.text, answer.took <= 3.1) == ("api", True)
        await trio.sleep(CERTIFICATE_TTL + 30)
    await trio.sleep(45)
    assert await server_of(mesh, ann.mark) == "ann"


async def test_it_is_off_until_a_label_allows_it(mesh: Mesh):
    mesh.service("api", namespace="staging")
    mesh.service("open", namespace="staging", labels={"meshd.dev/intercept": "true"})
    mesh.service("db", b"hello", namespace="staging", protocol="tcp")
    ann, vic = Laptop(mesh, "ann"), Laptop(mesh, "vic", role=Role.VIEWER)
    error = await refusal(ann.plan("api"))
    assert [record["by"] for record in audit(mesh)] == ["ann"]
    assert "no gateway takes tunnels" in str(await refusal(ann.plan("open")))
    mesh.gateway(tunnels=True)
    assert (await ann.plan("open")).service_account == "open"

    # The refusal has the whole change.
    mesh.store.put("namespace.yaml", str(error).partition("to the store: ")[2])
    assert (await ann.plan("api")).service_account == "api"
    assert "did you mean api.staging?" in str(await refusal(ann.plan("api", "default")))
    assert "no port for HTTP" in str(await refusal(ann.plan("db")))
    assert "no HTTP port 81" in str(await refusal(ann.plan("api", port=81)))
    assert "role editor" in str(await refusal(vic.plan("api")))
    mesh.store.put(
        "namespace.yaml", ALLOWED.replace("labels", 'annotations: {meshd.dev/intercept-operators: "bob, vic"}, labels')
    )
    assert "ann may not intercept" in str(await refusal(ann.plan("api")))
    await vic.intercept("api")
    assert (await mesh.call("open", "GET http://api/", headers=vic.mark)).text == "vic"


async def test_the_label_of_a_workload_opens_no_other_instance(mesh: Mesh):
    mesh.gateway(tunnels=True)
    mesh.service("web", namespace="staging")
    mesh.apply(HTTP_ONLY)
    mesh.service("api", namespace="staging", labels={ALLOW_LABEL: "true"})
    mesh.service("stable", namespace="staging", account="api", labels={"app": "api"})
    ann = await Laptop(mesh, "ann").intercept("api")
    assert {await server_of(mesh, ann.mark) for _ in range(30)} == {"stable", "ann"}
    (warning,) = ann.settings.plan.warnings
    assert ("stable" in warning, ALLOW_LABEL in warning) == (True, True)
    assert (await intercept_line(mesh, ann))["details"] == [warning]

    mesh.store.put("namespace.yaml", ALLOWED)
    await mesh.settled()
    assert {await server_of(mesh, ann.mark) for _ in range(30)} == {"ann"}
    assert not (await intercept_line(mesh, ann)).get("details")


@pytest.mark.slow
async def test_check_warns_of_a_tunnel_that_stays_closed(mesh: Mesh):
    gateway = await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api")
    await trio.sleep(RESTART_PERIOD + 1)
    await gateway.proxy.stop()
    await trio.sleep(2)
    line = await intercept_line(mesh, ann)
    assert (line["state"], "not open yet" in line["text"]) == ("ok", True)
    await trio.sleep(RESTART_PERIOD)
    line = await intercept_line(mesh, ann)
    assert (line["state"], "tunnel is closed" in line["text"]) == ("warning", True)
    await gateway.proxy.restart()
    await trio.sleep(RETURN_TIME)
    line = await intercept_line(mesh, ann)
    assert (line["state"], "tunnel" in line["text"]) == ("ok", False)

    node = line["text"].partition("(node ")[2].removesuffix(")")
    admin = Laptop(mesh, "root", role=Role.ADMIN)
    await admin.ask("POST", "/v1/bans", BanRequest("", node), bearer=admin.credential)
    await trio.sleep(11)
    assert await server_of(mesh, ann.mark) == "api"


@pytest.mark.slow
async def test_the_laptop_says_when_the_intercept_ends_and_returns(mesh: Mesh, capsys):
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api")

    async def printed() -> str:
        await trio.sleep(45)
        (line,) = (each for each in capsys.readouterr().err.splitlines() if each.startswith("The intercept"))
        return line

    await mesh.delete("namespace.yaml")
    assert "has ended: intercepts are off in staging" in await printed()
    mesh.store.put("namespace.yaml", ALLOWED)
    assert "is back" in await printed()
    assert await server_of(mesh, ann.mark) == "ann"
    operators(mesh).remove("ann")
    assert "does not know this operator" in await printed()


@pytest.mark.slow
async def test_one_operator_cannot_take_all_intercepts(mesh: Mesh, monkeypatch):
    monkeypatch.setattr("meshd.control.intercepts.api.MAX_INTERCEPTS", 9)
    await open_shop(mesh)
    ann = Laptop(mesh, "ann")
    for _ in range(8):
        await ann.intercept("api")
    with pytest.raises(RuntimeError, match="ann has 8"):
        await ann.intercept("api")
    await ann.sidecar.kill()
    bob = await Laptop(mesh, "bob").intercept("api")
    assert await server_of(mesh, bob.mark) == "bob"


ONLY_DB_FOR_V1 = """
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: api, namespace: staging}
spec:
  workloadSelector: {labels: {app: api, version: v1}}
  outboundTrafficPolicy: {mode: REGISTRY_ONLY}
  egress: [{hosts: [./db.staging.svc.cluster.local]}]
"""


async def test_a_laptop_has_the_rights_of_one_running_instance(mesh: Mesh):
    mesh.service("db", namespace="staging")
    await open_shop(mesh, ONLY_DB_FOR_V1, v1=200, v2=200)
    ann = await Laptop(mesh, "ann").intercept("api")
    assert audit(mesh)[0]["instance"].startswith("api-v1")
    (await ann.call("GET http://db/")).expect(body="db")
    (await ann.call("GET http://web/")).expect(status=502)
    await mesh.workload("api-v1").proxy.stop()
    await trio.sleep(11)
    (await ann.call("GET http://web/")).expect(status=200)
