"""Makes each field of each security resource invalid in turn. No call may be more open than with the valid resource.

The fields come from the classes of the kinds, so a new field is tested without a change here.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Iterator
from enum import IntEnum
from functools import cache
from typing import Any, NamedTuple, get_args, get_origin

import attrs
import pytest
import yaml

from meshd.analysis.explain.decision import Verdict
from meshd.analysis.explain.request import Call, RequestOptions
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.merge import EffectiveSourceSet, apply_source_set, combine_sources
from meshd.config.documents.repair import field_types, plain_type
from meshd.config.documents.source import SourceSet, read_entries, uncertain_files
from meshd.config.extensions.registry import ACCESS_KINDS, KINDS
from meshd.config.kinds.fields import Map
from meshd.config.kinds.gateway_api.gateway import GatewayClass
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.registry import GATEWAY_API, MIXER, SECURITY
from meshd.config.model.findings import SUBSTITUTE_IN_FORCE
from meshd.config.model.gateway_api.own_proxies import GatewayDeployments
from meshd.config.model.gateway_api.status.conditions import OWN_CONTROLLER
from meshd.config.model.gateway_api.status.evaluation import resource_statuses
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.unsupported.invalid import describe_substitute
from meshd.config.yaml.document import Document, Path, format_path
from meshd.control.kubernetes.gateways.plan import used_documents
from meshd.protocol.snapshot.matches import Direction
from tests.support.builders.compiled import GATEWAY, decide
from tests.support.builders.documents import LOADER, documents
from tests.support.builders.resources import (
    app_service,
    http_gateway,
    kubernetes_gateway,
    manifest,
    mesh_config,
    resource,
    route_to,
    static_service,
    workload_entry,
)

WEB = ProxyAttributes(labels=(("app", "web"),), address="10.0.0.2")
OTHER_TEAM = ProxyAttributes(namespace="other", labels=(("app", "web"),), address="10.0.1.2")
OTHER_GATEWAY = ProxyAttributes(kind="gateway", namespace="other", labels=(("istio", "other"),))
GATEWAY_API_V1 = f"{GATEWAY_API}/v1"


class Outcome(IntEnum):
    REFUSED = 0
    ENCRYPTED = 1
    PLAINTEXT = 2


class Probe(NamedTuple):
    proxy: ProxyAttributes
    direction: Direction
    call: Call


def sent(url: str, proxy: ProxyAttributes = WEB) -> Probe:
    return Probe(proxy, Direction.OUTBOUND, Call.of("GET", url))


def received(path: str, proxy: ProxyAttributes = WEB, **options: Any) -> Probe:
    return Probe(proxy, Direction.INBOUND, Call.of("GET", f"http://web:8080{path}", RequestOptions(**options)))


def visited(url: str, proxy: ProxyAttributes = GATEWAY) -> Probe:
    return Probe(proxy, Direction.GATEWAY, Call.of("GET", url))


@attrs.frozen(eq=False)
class Example:
    """A valid resource, with calls that it protects and calls of another namespace that it does not cover."""

    kind: str
    spec: str
    protected: tuple[Probe, ...]
    uncovered: tuple[Probe, ...] = ()
    scope: str = "selector targetRef targetRefs"
    """The fields that say what it covers. If no value of one can be read, meshd cannot know what to close."""
    context: str = ""
    api: str = ""

    def manifest(self, spec: Any) -> dict[str, Any]:
        if self.kind == "ConfigMap":
            return manifest(self.kind, "istio", {"mesh": json.dumps(spec)}, namespace="istio-system")
        return manifest(self.kind, "example", spec, api=self.api)

    @property
    def cls(self) -> type:
        group = self.manifest({})["apiVersion"].rpartition("/")[0]
        classes = (kind.resource for kind in KINDS if (kind.group, kind.name) == (group, self.kind))
        return MeshConfig if self.kind == "ConfigMap" else next(classes)


SERVICES = "".join(
    app_service("web", "{name: http, port: 8080}", namespace=namespace)
    + workload_entry("web", address, "app: web", namespace=namespace)
    for namespace, address in (("default", WEB.address), ("other", OTHER_TEAM.address))
)
PAY = static_service("pay.test", "192.0.2.1")
TO_PAY = "route: [{destination: {host: pay.test, port: {number: 80}}}]"
ORIGINATION = resource("DestinationRule", "pay", "{host: pay.test, trafficPolicy: {tls: {mode: SIMPLE}}}")
REGISTRY_ONLY = mesh_config("outboundTrafficPolicy: {mode: REGISTRY_ONLY}")
ALLOW_ALL = resource("AuthorizationPolicy", "all", "{rules: [{}]}")
AUTHORIZER = mesh_config("extensionProviders: [{name: a, envoyExtAuthzHttp: {service: pay.test, port: 80}}]")
ANY_HOST = (
    http_gateway("any")
    + resource(
        "Gateway",
        "any-tls",
        "{selector: {istio: ingressgateway}, servers: [{port: {number: 443, name: a, protocol: HTTPS}, hosts: ['*'],"
        " tls: {mode: SIMPLE, credentialName: a}}]}",
    )
    + resource("VirtualService", "a", f"{{hosts: [a.test], gateways: [any, any-tls, example], http: [{{{TO_PAY}}}]}}")
    + resource(
        "Gateway",
        "other",
        "{selector: {istio: other}, servers: [{port: {number: 80, name: a, protocol: HTTP}, hosts: ['*']}]}",
        namespace="other",
    )
    + route_to("a", "a.test", "pay.test", gateway="other", namespace="other")
)
SITE = kubernetes_gateway("site") + resource(
    "HTTPRoute", "site", "{parentRefs: [{name: site}], rules: [{backendRefs: [{name: web, port: 8080}]}]}"
)
SITE_PROXY = ProxyAttributes(kind="gateway", labels=(("gateway.networking.k8s.io/gateway-name", "site"),))

SELECTOR = "selector: {matchLabels: {app: web}}"
ADMIN = "to: [{operation: {paths: [/admin]}}]"
INBOUND = {"protected": (received("/admin"),), "uncovered": (received("/admin", OTHER_TEAM),)}
OUTBOUND = {"protected": (sent("http://pay.test/"),), "uncovered": (sent("http://pay.test/", OTHER_TEAM),)}
RULE = {**OUTBOUND, "scope": "host workloadSelector"}
SIDECAR = {"scope": "workloadSelector", "kind": "Sidecar"}
UNKNOWN_HOST = sent("http://unknown.test/")
LABELS = "workloadSelector: {labels: {app: web}}"
TLS = "tls: {mode: SIMPLE, sni: pay.test, subjectAltNames: [pay.test]}"
CATCH_ALL = ANY_HOST.replace("hosts: [a.test]", "hosts: ['*']")
LISTENERS = (
    "[{name: a, port: 80, protocol: HTTP, hostname: a.test}, {name: b, port: 443, protocol: HTTPS, hostname: a.test,"
    " tls: {certificateRefs: [{name: a}], options: {gateway.istio.io/tls-terminate-mode: MUTUAL}}}]"
)
PARENT = "{gatewayClassName: istio, allowedListeners: {namespaces: {from: Same}}, listeners: [{name: a, port: 81, protocol: HTTP}]}"
AT_LISTENERS = {
    "protected": (visited("http://a.test/"), visited("https://a.test/")),
    "uncovered": (visited("http://a.test/", OTHER_GATEWAY),),
    "scope": "gatewayClassName addresses parentRef name namespace listeners port hostname",
}


def redirect_at(kind: str, name: str = "example") -> str:
    rule = "{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}"
    return resource("HTTPRoute", "https", f"{{parentRefs: [{{kind: {kind}, name: {name}}}], rules: [{rule}]}}")


EXAMPLES = {
    "allow": Example("AuthorizationPolicy", f"{{{SELECTOR}, action: ALLOW, rules: [{{to: [{{operation: {{paths: [/a]}}}}]}}]}}", **INBOUND),
    "deny": Example("AuthorizationPolicy", f"{{{SELECTOR}, action: DENY, rules: [{{{ADMIN}}}]}}", **INBOUND, context=ALLOW_ALL),
    "custom": Example("AuthorizationPolicy", f"{{{SELECTOR}, action: CUSTOM, provider: {{name: a}}, rules: [{{{ADMIN}}}]}}", **INBOUND, context=ALLOW_ALL + AUTHORIZER),
    "strict": Example("PeerAuthentication", f"{{{SELECTOR}, mtls: {{mode: STRICT}}}}", **INBOUND),
    "strict port": Example("PeerAuthentication", f"{{{SELECTOR}, mtls: {{mode: PERMISSIVE}}, portLevelMtls: {{'8080': {{mode: STRICT}}}}}}", **INBOUND),
    "tokens": Example(
        "RequestAuthentication", f"{{{SELECTOR}, jwtRules: [{{issuer: a, jwksUri: 'https://a.test/'}}]}}",
        (received("/", headers=(("authorization", "Bearer forged"),)),), INBOUND["uncovered"],
    ),
    "password": Example("Password", f"{{{SELECTOR}, secret: users, {ADMIN}}}", **INBOUND),
    "list": Example(
        "AccessList", f"{{{SELECTOR}, action: ALLOW, entries: [192.0.2.7]}}", (received("/", client="192.0.2.8"),), INBOUND["uncovered"]
    ),
    "adapter": Example("Adapter", f"{{{SELECTOR}, file: a.py}}", **INBOUND),
    "egress": Example(
        "EgressPolicy", "{host: pay.test, serviceAccounts: [worker], keys: [{header: x-key, secret: a}]}",
        OUTBOUND["protected"], (sent("http://unknown.test/"),), scope="host",
    ),
    "tls": Example("DestinationRule", f"{{host: pay.test, exportTo: [.], trafficPolicy: {{{TLS}}}}}", **RULE),
    "tls of a port": Example(
        "DestinationRule",
        f"{{host: pay.test, workloadSelector: {{matchLabels: {{app: web}}}}, trafficPolicy: {{portLevelSettings: [{{port: {{number: 80}}, {TLS}}}]}}}}",
        **RULE,
    ),
    "tls of a subset": Example(
        "DestinationRule", f"{{host: pay.test, subsets: [{{name: a, trafficPolicy: {{{TLS}}}}}], trafficPolicy: {{{TLS}}}}}",
        (sent("http://pay.test/"), sent("http://pay.test/", OTHER_TEAM), visited("http://a.test/")),
        (sent("http://web.other:8080/", OTHER_TEAM),), "host exportTo workloadSelector", ANY_HOST,
    ),
    "backend": Example(
        "BackendTLSPolicy",
        "{targetRefs: [{group: '', kind: Service, name: web, sectionName: http}], validation: {hostname: a.test, wellKnownCACertificates: System}}",
        (visited("http://a.test/", SITE_PROXY),), (sent("http://web.other:8080/", OTHER_TEAM),), "targetRefs name", SITE,
    ),
    "entry": Example(
        "ServiceEntry", "{hosts: [bank.test], exportTo: [.], ports: [{number: 80, name: a, protocol: HTTP, targetPort: 443}], resolution: DNS}",
        (sent("http://bank.test/"),), (sent("http://bank.test/", OTHER_TEAM),), "hosts ports number", ORIGINATION.replace("pay", "bank"),
    ),
    "redirect": Example(
        "Gateway",
        "{selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: a, protocol: HTTP}, hosts: [a.test], tls: {httpsRedirect: true}}]}",
        (visited("http://a.test/"),), (visited("http://a.test/", OTHER_GATEWAY),), "selector servers port number hosts bind", ANY_HOST,
    ),
    "client certificates": Example(
        "Gateway",
        "{selector: {istio: ingressgateway}, servers: [{port: {number: 443, name: a, protocol: HTTPS}, hosts: [a.test], tls: {mode: MUTUAL, credentialName: a}}]}",
        (visited("https://a.test/"),), (visited("http://a.test/", OTHER_GATEWAY),), "selector servers port number hosts bind", ANY_HOST,
    ),
    "listeners": Example(
        "Gateway", f"{{gatewayClassName: istio, listeners: {LISTENERS}}}", **AT_LISTENERS, api=GATEWAY_API_V1,
        context=CATCH_ALL + redirect_at("Gateway"),
    ),
    "listener set": Example(
        "ListenerSet", f"{{parentRef: {{name: parent}}, listeners: {LISTENERS}}}", **AT_LISTENERS, api=GATEWAY_API_V1,
        context=CATCH_ALL + redirect_at("ListenerSet") + resource("Gateway", "parent", PARENT, api=GATEWAY_API_V1),
    ),
    "parent of a listener set": Example(
        "Gateway", PARENT, **(AT_LISTENERS | {"scope": f"{AT_LISTENERS['scope']} allowedListeners namespaces from"}), api=GATEWAY_API_V1,
        context=CATCH_ALL + redirect_at("ListenerSet", "set") + resource("ListenerSet", "set", f"{{parentRef: {{name: example}}, listeners: {LISTENERS}}}", api=GATEWAY_API_V1),
    ),
    "refusing route": Example(
        "VirtualService", f"{{hosts: [pay.test], exportTo: [.], http: [{{match: [{{uri: {{prefix: /admin}}}}], directResponse: {{status: 403}}}}, {{{TO_PAY}}}]}}",
        (sent("http://pay.test/admin"),), OUTBOUND["uncovered"], "hosts gateways http directResponse status",
    ),
    "redirecting route": Example(
        "HTTPRoute",
        "{parentRefs: [{name: site}], hostnames: [a.test], rules: [{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}]}",
        (visited("http://a.test/", SITE_PROXY),), (visited("http://b.test/", SITE_PROXY),),
        "parentRefs name namespace group kind sectionName port hostnames rules filters requestRedirect scheme", SITE,
    ),
    "excluded host": Example(
        spec=f"{{{LABELS}, outboundTrafficPolicy: {{mode: REGISTRY_ONLY}}, egress: [{{hosts: ['*/*', '~default/pay.test']}}]}}", **OUTBOUND, **SIDECAR
    ),
    "listed hosts": Example(spec="{egress: [{hosts: ['other/*']}]}", context=REGISTRY_ONLY, **OUTBOUND, **SIDECAR),
    "registry": Example(
        spec="{outboundTrafficPolicy: {mode: REGISTRY_ONLY}}", protected=(UNKNOWN_HOST,), uncovered=(sent("http://unknown.test/", OTHER_TEAM),),
        context=mesh_config("outboundTrafficPolicy: {mode: ALLOW_ANY_DYNAMIC_DNS}"), **SIDECAR,
    ),
    "inbound tls": Example(
        spec=f"{{{LABELS}, ingress: [{{port: {{number: 8080, name: a, protocol: HTTPS}}, defaultEndpoint: '127.0.0.1:80', tls: {{mode: SIMPLE, serverCertificate: /c, privateKey: /k}}}}]}}",
        context=resource("PeerAuthentication", "plain", "{mtls: {mode: DISABLE}}"), **INBOUND, **(SIDECAR | {"scope": "workloadSelector ingress"}),
    ),
    "mesh registry": Example(
        "ConfigMap", "{outboundTrafficPolicy: {mode: REGISTRY_ONLY}, defaultServiceExportTo: [.]}",
        (UNKNOWN_HOST, sent("http://pay.test/", OTHER_TEAM)), scope="",
    ),
    "mesh root": Example(
        "ConfigMap", "{rootNamespace: root}", (received("/"),), scope="rootNamespace",
        context=resource("AuthorizationPolicy", "none", "{}", namespace="root"),
    ),
}  # fmt: skip


# The mistakes.

UNREADABLE = [[], 1]


class Mistake(NamedTuple):
    path: Path
    what: str
    spec: Any
    loses_value: bool = False

    def __str__(self) -> str:
        return f"{format_path(self.path)}: {self.what}"


def field_paths(cls: Any, value: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """The path and the type of each field and item, also of those that the value does not set."""
    cls = plain_type(cls)
    yield path, cls
    if attrs.has(cls):
        for name, field_type in field_types(cls).items():
            yield from field_paths(field_type, (value or {}).get(name), (*path, name))
    elif get_origin(cls) is tuple:
        for index, item in enumerate(value or [None]):
            yield from field_paths(get_args(cls)[0], item, (*path, index))
    elif get_origin(cls) is Map:
        for key, item in (value or {"8080": None}).items():
            yield from field_paths(get_args(cls)[1], item, (*path, key))


def value_at(value: Any, path: Path) -> Any:
    for step in path:
        value = None if value is None else value[step] if isinstance(step, int) else value.get(step)
    return value


def with_value(value: Any, path: Path, new: Any) -> Any:
    if not path:
        return new
    step, *rest = path
    changed = copy.copy(value) or ([None] if isinstance(step, int) else {})
    changed[step] = with_value(value_at(changed, (step,)), tuple(rest), new)
    return changed


def mistakes(example: Example) -> Iterator[Mistake]:
    spec = yaml.safe_load(example.spec)
    for path, cls in field_paths(example.cls, spec):
        value = value_at(spec, path)
        if attrs.has(cls):
            yield Mistake(path, "a newer field", with_value(spec, (*path, "zzz"), 1), loses_value=value is None)
        if not path:
            continue
        yield Mistake(path, "unreadable", with_value(spec, path, UNREADABLE), loses_value=True)
        if value is None:
            continue
        yield Mistake(path, "an invalid text", with_value(spec, path, "? ?"), loses_value=True)
        is_list = isinstance(value, list)
        if not is_list or len(value) == 1:
            yield Mistake(path, "list or no list", with_value(spec, path, value[0] if is_list else [value]))
        if isinstance(name := path[-1], str):
            parent = {f"{key}e" if key == name else key: item for key, item in value_at(spec, path[:-1]).items()}
            yield Mistake(path, "misspelt", with_value(spec, path[:-1], parent))


def hides_scope(example: Example, mistake: Mistake) -> bool:
    """Whether the mistake has replaced or added a field that says what the resource covers."""
    names = [step for step in mistake.path if isinstance(step, str)]
    scope = example.scope.split()
    is_selector = bool(names) and names[0].endswith(("elector", "targetRef")) and names[0] in scope
    is_added = bool(names) and names[0] in scope and names[0] not in yaml.safe_load(example.spec)
    return mistake.loses_value and bool(names) and (is_selector or is_added or set(names) <= set(scope))


# The results.


def in_force(*versions: dict[str, Any]) -> tuple[tuple[Document, ...], set[str]]:
    """The documents after a file had these contents, and the codes of the findings."""
    settled = EffectiveSourceSet()
    for version in versions:
        entries = entries_of(json.dumps(version))
        settled = apply_source_set(settled.good, SourceSet("files", entries, uncertain=uncertain_files(entries)))
    merged = combine_sources([settled])
    return tuple(merged.documents), {finding.code for finding in merged.findings}


@cache
def entries_of(text: str) -> tuple[Any, ...]:
    return read_entries(LOADER, text, "example.yaml")


@cache
def outcomes(example: Example, own: tuple[Document, ...]) -> tuple[Outcome, ...]:
    mesh = Mesh.of((*context_of(example), *own))
    probes = (*example.protected, *example.uncovered)
    snapshots = {proxy: compile_snapshot(mesh, proxy) for proxy in {probe.proxy for probe in probes}}
    return tuple(outcome_of(snapshots[probe.proxy], probe) for probe in probes)


@cache
def context_of(example: Example) -> tuple[Document, ...]:
    return documents(SERVICES + PAY + example.context)


def outcome_of(snapshot: Any, probe: Probe) -> Outcome:
    decision = decide(snapshot, probe.direction, probe.call)
    # An authorizer or an adapter decides only in a running proxy.
    if decision.verdict is not Verdict.ALLOW or any(step.is_uncertain for step in decision.steps):
        return Outcome.REFUSED
    return Outcome.ENCRYPTED if decision.mtls.mode in {"simple", "mutual"} else Outcome.PLAINTEXT


def problems_with(example: Example, invalid: dict[str, Any], *, is_scope_known: bool = True) -> Iterator[str]:
    valid = example.manifest(yaml.safe_load(example.spec))
    running, _ = in_force(valid)
    if in_force(valid, invalid)[0] != running:
        yield "the last valid version is not in force"
    substitutes, codes = in_force(invalid)
    if bool(substitutes) != (SUBSTITUTE_IN_FORCE in codes):
        yield "the finding and the substitute disagree"
    expected, actual = outcomes(example, running), outcomes(example, substitutes)
    count = len(example.protected)
    if is_scope_known and any(now > before for now, before in zip(actual[:count], expected, strict=False)):
        yield "a call is more open"
    if actual[count:] != expected[count:]:
        yield "it changes calls that the valid resource does not cover"


def is_invalid(value: dict[str, Any]) -> bool:
    return entries_of(json.dumps(value))[0].document is None


def check(example: Example, cases: list[Mistake]) -> None:
    invalid = [each for each in cases if is_invalid(example.manifest(each.spec))]
    assert len(invalid) > len(cases) / 2
    problems = [
        f"{mistake}: {problem}"
        for mistake in invalid
        for problem in problems_with(
            example, example.manifest(mistake.spec), is_scope_known=not hides_scope(example, mistake)
        )
    ]
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("name", EXAMPLES)
def test_a_field_of_a_newer_release_opens_no_call(name: str) -> None:
    example = EXAMPLES[name]
    check(example, [next(mistakes(example))])


@pytest.mark.slow
@pytest.mark.parametrize("name", EXAMPLES)
def test_no_invalid_field_opens_a_call(name: str) -> None:
    example = EXAMPLES[name]
    valid, _ = in_force(example.manifest(yaml.safe_load(example.spec)))
    count = len(example.protected)
    pairs = zip(outcomes(example, valid)[:count], outcomes(example, ()), strict=False)
    assert all(protected < without for protected, without in pairs), "the example protects nothing"
    assert Outcome.REFUSED not in outcomes(example, valid)[count:]
    check(example, list(mistakes(example)))


@pytest.mark.slow
@pytest.mark.parametrize("name", EXAMPLES)
def test_no_mistake_beside_the_content_opens_a_call(name: str) -> None:
    example = EXAMPLES[name]
    valid = example.manifest(yaml.safe_load(example.spec))
    field = "data" if "data" in valid else "spec"
    envelope = {key: value for key, value in valid.items() if key != field}
    versions = {
        "labels": with_value(valid, ("metadata", "labels"), UNREADABLE),
        "annotations": with_value(valid, ("metadata", "annotations"), UNREADABLE),
        "misspelt content": {**envelope, f"{field}e": valid[field]},
        "no indentation": {**envelope, **valid[field]},
        "version": {**valid, "apiVersion": f"{valid['apiVersion']}0"},
        "kind": {**valid, "kind": valid["kind"][:-1]},
    }
    problems = [f"{what}: {each}" for what, invalid in versions.items() for each in problems_with(example, invalid)]
    assert not problems, "\n".join(problems)


def test_each_kind_that_can_protect_has_an_example() -> None:
    def can_protect(kind: Any) -> bool:
        names = {step for path, _ in field_paths(kind.resource, None) for step in path}
        return kind.group == SECURITY or not names.isdisjoint({"tls", "validation", "outboundTrafficPolicy"})

    protecting = {(kind.group, kind.name) for kind in KINDS if kind.group != MIXER and can_protect(kind)} | set(
        ACCESS_KINDS
    )
    covered = {(each.manifest({})["apiVersion"].rpartition("/")[0], each.kind) for each in EXAMPLES.values()}
    assert protecting <= covered


@pytest.mark.parametrize("fields", ["trafficPolicy: {loadBalancer: simple}", "subsets: [{name: simple, lables: {}}]"])
def test_an_invalid_rule_without_tls_closes_nothing(fields: str) -> None:
    invalid = yaml.safe_load(resource("DestinationRule", "pay", f"{{host: pay.test, {fields}}}").removesuffix("---\n"))
    assert is_invalid(invalid)
    assert in_force(invalid)[0] == ()


@pytest.mark.parametrize(
    ("listeners", "words"),
    [
        ("{name: a, port: 80, protocol: HTTP, hostname: a.test}", ""),
        (
            "{name: a, port: 80, protocol: HTTP}, {name: b, port: 443, protocol: HTTPS, hostname: a.test}",
            "it serves no route; port 443 accepts no client for a.test, port 80 only redirects to HTTPS for a.test",
        ),
    ],
    ids=["plaintext", "TLS"],
)
def test_invalid_listeners_close_only_their_hosts_with_tls(listeners: str, words: str) -> None:
    spec = yaml.safe_load(f"{{gatewayClassName: meshd, listeners: [{listeners}], zzz: 1}}")
    others = (visited("http://b.test/"), visited("https://b.test/"))
    example = Example("Gateway", "", (visited("http://a.test/"),), others, context=CATCH_ALL, api=GATEWAY_API_V1)
    substitutes, _ = in_force(example.manifest(spec))
    assert "".join(map(describe_substitute, substitutes)) == words
    own = Outcome.REFUSED if words else Outcome.PLAINTEXT
    assert outcomes(example, substitutes) == (own, Outcome.PLAINTEXT, Outcome.PLAINTEXT)
    owner = Document.of(GatewayClass(OWN_CONTROLLER), "meshd")
    statuses = resource_statuses((owner, *substitutes), Mesh.of(substitutes), {}, GatewayDeployments(enabled=True))
    assert len(statuses) == 1, "with a status, it would get proxies with a public address"
    assert used_documents(substitutes) == ()
