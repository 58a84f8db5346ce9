"""The resource of a bug or of an exceeded limit is rejected, and the others compile as they would without it."""

import attrs
import pytest

from meshd.app.control.compiler import ContainedCompiler
from meshd.config.compiler import quarantine, usage
from meshd.config.compiler.origins import Origins
from meshd.config.compiler.quarantine import Quarantine
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.substitute import strictest_substitute
from meshd.config.documents.text import as_object
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NOBODY
from meshd.config.model.unsupported.invalid import is_closed
from meshd.protocol.snapshot import encoder, packer
from tests.robustness.teams.mutations import DOCUMENTS
from tests.support.builders.documents import documents
from tests.support.builders.resources import gateway, http_gateway, resource, route_to, static_service
from tests.support.mesh.proxies import GATEWAY, SIDECAR

TEAM_B = http_gateway("shared") + static_service("b.test") + route_to("b", "b.test", "b.test", gateway="shared")
TO_B = [{"destination": {"host": "b.test"}}]


def team_a(kind, spec, name="a"):
    return resource(kind, name, spec, namespace="team-a")


def servers(protocol, more=""):
    listed = (
        f"{{port: {{number: {81 + n}, name: p{n}, protocol: {protocol}}}, hosts: ['*']{more}}}" for n in range(20)
    )
    return gateway(", ".join(listed), "own", "team-a")


def routes(host, count, at="mesh", name="a", body="x"):
    matches = [{"uri": {"exact": f"/{n}"}} for n in range(count)]
    rule = {"match": matches, "directResponse": {"status": 200, "body": {"string": body}}}
    return team_a("VirtualService", {"hosts": [host], "gateways": [at], "http": [rule]}, name)


def entry(name, endpoints=1, protocol="HTTP", hosts=1):
    spec = {
        "hosts": [f"{name}{n or ''}.a.test" for n in range(hosts)],
        "ports": [{"number": 80, "name": "a", "protocol": protocol}],
        "resolution": "STATIC",
        "endpoints": [{"address": f"10.1.0.{n}"} for n in range(endpoints)],
    }
    return team_a("ServiceEntry", spec, name)


def tls_routes(at):
    rule = {"match": [{"sniHosts": [f"h{n}.a.test"]} for n in range(20)], "route": TO_B}
    return team_a("VirtualService", {"hosts": ["*.a.test"], "gateways": [at], "tls": [rule]})


GATEWAY_API = f"""
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: a, namespace: team-a}}
spec:
  parentRefs: [{{group: networking.istio.io, kind: ServiceEntry, name: s}}]
  rules: [{{matches: {[{"path": {"value": f"/{n}"}} for n in range(20)]}}}]
---
"""
SUBSETS = team_a("DestinationRule", {"host": "s.a.test", "subsets": [{"name": f"v{n}"} for n in range(20)]})
PRODUCTS = {
    "ports": (servers("HTTP") + routes("a.test", 20, "own"), GATEWAY, "VirtualService"),
    "tls ports": (servers("TLS", ", tls: {mode: PASSTHROUGH}") + tls_routes("own"), GATEWAY, "VirtualService"),
    "wildcard": (entry("s", hosts=20) + routes("*.a.test", 20), SIDECAR, "VirtualService"),
    "tls wildcard": (entry("s", protocol="TLS", hosts=20) + tls_routes("mesh"), SIDECAR, "VirtualService"),
    "gateway api": (entry("s", hosts=20) + GATEWAY_API, SIDECAR, "HTTPRoute"),
    "subsets": (entry("s", 80) + SUBSETS, SIDECAR, "DestinationRule"),
    "endpoints": (entry("a", 100, hosts=20), SIDECAR, "ServiceEntry"),
}


def rejected(compiler, text, scope, substitute=strictest_substitute):
    """The names of the rejected resources."""
    compiler.documents = documents(TEAM_B + text)
    joined = compiler.write(*compiler.compile(Mesh.of(compiler.documents), scope), scope)
    names = [each.resource for each in compiler.findings([scope])]
    kept = (substitute(each, as_object(each)) if str(each) in names else each for each in compiler.documents)
    rest = Mesh.of(filter(None, kept))
    assert scope.packs or joined.version == compile_snapshot(rest, scope).version
    return names


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize("product", PRODUCTS)
@pytest.mark.parametrize(
    "limit", [(usage, "LIMITS", usage.UsageLimits(300)), (encoder, "MAX_TOTAL_SIZE", 50_000)], ids=["items", "bytes"]
)
def test_the_largest_contributor_is_rejected(monkeypatch, product, limit):
    text, scope, kind = PRODUCTS[product]
    monkeypatch.setattr(*limit)
    assert rejected(ContainedCompiler(), text, scope) == [f"{kind} team-a/a"]


def test_too_many_parts(monkeypatch):
    monkeypatch.setattr(encoder, "MAX_PARTS", 60)
    assert rejected(ContainedCompiler(), entry("a", hosts=20), SIDECAR, lambda *_: None) == ["ServiceEntry team-a/a"]


@pytest.mark.slow
def test_too_large_a_pack(monkeypatch):
    monkeypatch.setattr(packer, "MAX_PACK_SIZE", 100_000)
    text = entry("s", hosts=100) + routes("s.a.test", 20, body="x" * 10_000)
    assert rejected(ContainedCompiler(), text, attrs.evolve(SIDECAR, packs=True)) == ["VirtualService team-a/a"]


@pytest.mark.slow
def test_the_sum_of_a_namespace_counts_more_than_one_larger_resource(monkeypatch):
    monkeypatch.setattr(usage, "LIMITS", usage.UsageLimits(100))
    large = routes("large.test", 30).replace("team-a", "team-b")
    small, compiler = [routes(f"h{n}.test", 10, name=f"r{n}") for n in range(7)], ContainedCompiler()
    assert rejected(compiler, large + "".join(small), SIDECAR) == ["VirtualService team-a/r6"]
    assert rejected(compiler, large + "".join(small[1:]), SIDECAR) == []


def test_other_proxies_keep_a_rejected_resource(monkeypatch):
    monkeypatch.setattr(usage, "LIMITS", usage.UsageLimits(300))
    text, compiler = PRODUCTS["ports"][0].replace('["own"]', '["own", "mesh"]'), ContainedCompiler()
    assert "mesh" in text
    assert rejected(compiler, text, GATEWAY)
    assert not rejected(compiler, text, SIDECAR)


HIDING = resource("Sidecar", "default", {"egress": [{"hosts": ["./*"]}]}, namespace="istio-system")


@pytest.mark.parametrize("correction", ["", entry("s", hosts=20) + HIDING], ids=["undone", "hidden"])
def test_a_correction_in_another_namespace_ends_a_rejection(monkeypatch, correction):
    monkeypatch.setattr(usage, "LIMITS", usage.UsageLimits(100))
    wildcard, compiler = routes("*.a.test", 20).replace("team-a", "team-b"), ContainedCompiler()
    assert not rejected(compiler, wildcard, SIDECAR)
    assert rejected(compiler, wildcard + entry("s", hosts=20), SIDECAR) == ["VirtualService team-b/a"]
    assert not rejected(compiler, wildcard + correction, SIDECAR)


@pytest.mark.parametrize(("host", "resolution"), [("a.test", "DNS"), ("*.a.test", "NONE")])
def test_the_host_of_a_rejected_entry_does_not_pass_through(host, resolution):
    spec = {"hosts": [host], "ports": [{"number": 80, "name": "a", "protocol": "HTTP"}], "resolution": resolution}
    (declared,) = documents(team_a("ServiceEntry", spec))
    snapshot = compile_snapshot(Mesh.of([strictest_substitute(declared, as_object(declared))]), SIDECAR)
    assert [each.endpoints for each in snapshot.endpoints if each.cluster == f"outbound|80||{host}"] == [()]


def test_a_sidecar_that_hides_hosts_is_never_dropped():
    with pytest.raises(ZeroDivisionError):
        search(documents(HIDING), len)


def search(declared, is_failing):
    found = Quarantine(lambda *_: None)
    found.follow(declared)

    def trial(some):
        return 1 / (not is_failing(some))

    found.run(lambda: trial(found.documents), trial)
    return [each.resource for each in found.findings]


@pytest.mark.parametrize("cause", [each for each in DOCUMENTS if each.namespace == "team-a"], ids=str)
def test_the_search_finds_each_resource(cause):
    assert search((*DOCUMENTS, *documents(TEAM_B)), lambda some: cause in some) == [str(cause)]


def test_a_route_is_rejected_rather_than_its_gateway_or_service():
    assert search(documents(TEAM_B), lambda some: len(some) == 3) == ["VirtualService default/b"]


def test_a_general_bug_rejects_nothing(monkeypatch):
    monkeypatch.setattr(quarantine, "MAX_BUGS", 2)
    with pytest.raises(ZeroDivisionError):
        search(documents(TEAM_B), len)


def test_a_bug_in_cached_results_rejects_nothing():
    cache = [0]
    found = Quarantine(lambda *_: None, cache.clear)
    found.follow(documents(TEAM_B))
    assert (found.run(lambda: [1 / each for each in cache], len), found.findings) == ([], ())


@pytest.mark.parametrize(
    ("kind", "spec", "closed"),
    [
        ("AuthorizationPolicy", "{rules: [{}]}", "{}"),
        ("AuthorizationPolicy", "{}", "{}"),
        ("AuthorizationPolicy", "{selector: {matchLabels: {selector: a}}}", "{selector: {matchLabels: {selector: a}}}"),
        ("AuthorizationPolicy", "{action: CUSTOM, provider: {name: a}, rules: [{}]}", "{action: DENY, rules: [{}]}"),
        (
            "PeerAuthentication",
            "{selector: {matchLabels: {a: b}}, portLevelMtls: {80: {mode: STRICT}}}",
            "{selector: {matchLabels: {a: b}}, mtls: {mode: STRICT}}",
        ),
        (
            "DestinationRule",
            "{host: a.test, trafficPolicy: {tls: {mode: SIMPLE}}}",
            f"{{host: a.test, trafficPolicy: {{tls: {{mode: SIMPLE, sni: {NOBODY}, subjectAltNames: [{NOBODY}]}}}}}}",
        ),
        ("VirtualService", "{hosts: [a.test], http: [{directResponse: {status: 403}}]}", None),
        ("RequestAuthentication", "{jwtRules: [{issuer: a, jwksUri: 'https://a.test'}]}", None),
        ("Sidecar", "{outboundTrafficPolicy: {mode: REGISTRY_ONLY}}", None),
    ],
)
def test_a_protection_is_never_dropped(kind, spec, closed):
    declared = documents(team_a(kind, spec))
    substitute = strictest_substitute(*declared, as_object(*declared))
    assert substitute.stands_in
    assert closed is None or substitute.resource == documents(team_a(kind, closed))[0].resource
    with pytest.raises(ZeroDivisionError):
        search(declared, len)


@pytest.mark.parametrize(
    ("part", "name"),
    [
        ("cluster outbound|80||s.a.test", "ServiceEntry team-a/s"),
        ("cluster outbound|80|v1|s.a.test", "DestinationRule team-a/a"),
        ("filter chain http.81", "Gateway team-a/own"),
        ("cluster PassthroughCluster", "cluster PassthroughCluster"),
    ],
)
def test_a_failed_part_names_its_resource(part, name):
    declared = documents(TEAM_B + servers("HTTP") + entry("s") + SUBSETS)
    assert Origins(Mesh.of(declared), declared).of_report(part, GATEWAY) == name


def substitute_of(document):
    return strictest_substitute(document, as_object(document))


def test_a_destination_rule_loses_its_subsets_first_and_never_its_tls():
    ports = [{"port": {"number": 80}}, {"port": {"number": 81}, "tls": {"mode": "SIMPLE"}}]
    spec = {"host": "a.test", "subsets": [{"name": "a"}], "trafficPolicy": {"portLevelSettings": ports}}
    (declared,) = documents(team_a("DestinationRule", spec))
    first = substitute_of(declared)
    assert (first.stands_in, first.resource) == (True, attrs.evolve(declared.resource, subsets=()))
    assert is_closed(substitute_of(first).resource.trafficPolicy.tls)


@pytest.mark.parametrize("more", [{}, {"trafficPolicy": {"loadBalancer": {"simple": "RANDOM"}}}])
def test_a_destination_rule_without_tls_needs_no_substitute(more):
    (declared,) = documents(team_a("DestinationRule", {"host": "a.test", **more}))
    assert substitute_of(declared) is None


def test_a_sidecar_stays_if_one_of_its_ports_has_tls():
    plain = {"port": {"number": 80, "name": "a", "protocol": "HTTP"}, "defaultEndpoint": "127.0.0.1:80"}
    tls = {"mode": "SIMPLE", "serverCertificate": "/c", "privateKey": "/k"}
    secure = plain | {"port": {"number": 443, "name": "b", "protocol": "HTTPS"}, "tls": tls}
    for ingress in ([plain], [plain, secure]):
        (declared,) = documents(team_a("Sidecar", {"workloadSelector": {"labels": {"a": "b"}}, "ingress": ingress}))
        assert substitute_of(declared) == (declared if secure in ingress else None)


def test_only_a_substitute_that_refuses_requests_stays():
    assert substitute_of(*documents(entry("a"))).stands_in
    unsupported = "{apiVersion: extensions.istio.io/v1alpha1, kind: WasmPlugin, metadata: {name: a}, spec: {url: a}}"
    for text, stays in ((GATEWAY_API, True), (unsupported, True), (routes("a.test", 1), False)):
        substitute = attrs.evolve(*documents(text), stands_in=True)
        assert (substitute_of(substitute) is substitute) == stays


def test_a_protection_stays_if_its_substitute_is_invalid(monkeypatch):
    monkeypatch.setattr("meshd.config.documents.substitute._load_substitute", lambda *_: (None, set()))
    (declared,) = documents(team_a("PeerAuthentication", {"mtls": {"mode": "STRICT"}}))
    assert substitute_of(declared) == declared
