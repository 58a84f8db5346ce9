"""Validation of EnvoyFilters, WasmPlugins and TrafficExtensions."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document

REMOVE = "patch: {operation: REMOVE}"
MANAGER = "envoy.filters.network.http_connection_manager"


def of(spec: str) -> list[str]:
    return [line for line in problem_lines(document("EnvoyFilter", spec)) if "MD0003" not in line]


def patch(fields: str) -> list[str]:
    return [line for line in of(f"{{configPatches: [{{{fields}}}]}}") if "prefer Istio's own kinds" not in line]


def filters(apply_to: str, one: str) -> list[str]:
    return patch(f"applyTo: {apply_to}, {REMOVE}, match: {{listener: {{filterChain: {{filter: {{{one}}}}}}}}}")


def test_a_correct_one_gets_no_advice() -> None:
    assert not of("{}")


@pytest.mark.parametrize(
    "fields",
    [
        f"applyTo: BOOTSTRAP, {REMOVE}",
        "applyTo: CLUSTER, patch: {operation: ADD, value: {name: a}}, match: {context: GATEWAY, cluster: {service: a}}",
        f"applyTo: HTTP_ROUTE, {REMOVE}, match: {{routeConfiguration: {{vhost: {{route: {{action: ANY}}}}}}}}",
        f"applyTo: HTTP_FILTER, {REMOVE}, match: {{context: WAYPOINT, waypoint: {{portNumber: 80}}}}",
        f"applyTo: LISTENER, {REMOVE}, match: {{proxy: {{proxyVersion: '^1\\.2.*', metadata: {{a: b}}}}}}",
    ],
)
def test_good(fields: str) -> None:
    assert patch(fields) == []


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        (REMOVE, 'the field "applyTo" is missing'),
        ("applyTo: CLUSTER", 'the field "patch" is missing'),
        ("applyTo: CLUSTER, patch: {}", 'the field "operation" is missing'),
        ("applyTo: CLUSTER, patch: {operation: ADD}", "ADD needs a value"),
        (f"applyTo: INVALID, {REMOVE}", 'the text "INVALID" is not one of LISTENER'),
        (
            f"applyTo: CLUSTER, {REMOVE}, match: {{listener: {{}}}}",
            "applyTo CLUSTER cannot match on listener: write cluster",
        ),
        (f"applyTo: LISTENER, {REMOVE}, match: {{cluster: {{}}}}", "write listener"),
        (f"applyTo: CLUSTER, {REMOVE}, match: {{cluster: {{}}, listener: {{}}}}", "listener and cluster cannot both"),
        (f"applyTo: CLUSTER, {REMOVE}, match: {{waypoint: {{}}}}", "set both waypoint and context: WAYPOINT"),
        (f"applyTo: CLUSTER, {REMOVE}, match: {{context: WAYPOINT}}", "set both waypoint and context: WAYPOINT"),
        (f"applyTo: CLUSTER, {REMOVE}, match: {{context: WAYPOINT, waypoint: {{portNumber: 0}}}}", "0 is out of range"),
        (f"applyTo: CLUSTER, {REMOVE}, match: {{proxy: {{proxyVersion: '('}}}}", "match.proxy.proxyVersion"),
        (f"applyTo: CLUSTER, {REMOVE}, match: {{app: a}}", "match.app: unknown field"),
    ],
)
def test_bad(fields: str, message: str) -> None:
    assert any(message in line for line in patch(fields)), patch(fields)


@pytest.mark.parametrize(
    ("apply_to", "one", "message"),
    [
        ("LISTENER", "name: a", "warning spec.configPatches[0].match.listener.filterChain.filter: applyTo LISTENER"),
        ("NETWORK_FILTER", "name: ''", "the name of the filter to match is missing"),
        ("NETWORK_FILTER", "name: a, subFilter: {name: b}", "a subFilter needs applyTo HTTP_FILTER"),
        ("HTTP_FILTER", "name: a, subFilter: {name: b}", f"only {MANAGER}"),
        ("HTTP_FILTER", f"name: {MANAGER}, subFilter: {{}}", "the name of the subFilter to match is missing"),
        ("HTTP_FILTER", "name: envoy.http_connection_manager, subFilter: {name: a}", "warning MD0005"),
    ],
)
def test_filters(apply_to: str, one: str, message: str) -> None:
    assert any(message in line for line in filters(apply_to, one)), filters(apply_to, one)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("{workloadSelector: {labels: {'': a}}}", "a label's name is empty"),
        ("{workloadSelector: {}}", "warning spec.workloadSelector"),
        ("{workloadSelector: {labels: {a: b}}, targetRefs: [{kind: Service, name: a}]}", "only one of targetRefs"),
        ("{targetRefs: [{kind: Service, name: a, namespace: b}]}", "must not be set"),
        ("{priority: a}", "expected a whole number"),
    ],
)
def test_for_whom(spec: str, message: str) -> None:
    assert any(message in line for line in of(spec)), of(spec)


def test_a_chain_s_transport_socket() -> None:
    match = "match: {listener: {filterChain: {transportSocket: tls}}}"
    assert patch(f"applyTo: FILTER_CHAIN, {REMOVE}, {match}") == []
    assert "expected text" in patch(f"applyTo: FILTER_CHAIN, {REMOVE}, {match.replace('tls', '[]')}")[0]


LUA = "lua: {inlineCode: a}"
URL = "url: oci://a.b/c:d"


def plugin_of(kind: str, spec: str) -> list[str]:
    api = "networking.istio.io/v1alpha3" if kind == "EnvoyFilter" else "extensions.istio.io/v1alpha1"
    found = problem_lines(document(kind, spec, api=api))
    return [line for line in found if "MD0003" not in line and "prefer Istio's own kinds" not in line]


@pytest.mark.parametrize(
    "spec",
    [
        f"{{{URL}}}",
        "{url: a.b/c}",
        "{url: '10.0.0.1:5000/c'}",
        f"{{{URL}, sha256: '{'0' * 64}', phase: STATS, priority: -1, pluginConfig: {{a: [1]}}}}",
        f"{{{URL}, match: [{{mode: CLIENT, ports: [{{number: 80}}]}}], selector: {{matchLabels: {{a: b}}}}}}",
        f"{{{URL}, targetRefs: [{{kind: Service, name: a}}], vmConfig: {{env: [{{name: a, valueFrom: HOST}}]}}}}",
    ],
)
def test_good_plugins(spec: str) -> None:
    assert plugin_of("WasmPlugin", spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("null", 'the field "spec" is missing'),
        ("[]", "spec: expected a mapping, found a list"),
        ("{}", 'the field "url" is missing: it needs to be set'),
        ("{url: ftp://a.b}", 'unsupported scheme "ftp"'),
        ("{url: 'https://a.b:x'}", "is not a valid URL for a module"),
        ("{url: 'a.b:5000/c'}", 'unsupported scheme "a.b"'),
        ("{url: 'a b'}", "it has a space"),
        (f"{{{URL}, sha256: abc}}", "exactly 64 characters"),
        (f"{{{URL}, urll: a}}", 'unknown field; did you mean "url"?'),
        (f"{{{URL}, match: [null]}}", "spec.match[0]: expected a mapping"),
        (f"{{{URL}, match: [{{ports: [{{number: 0}}]}}]}}", "spec.match[0].ports[0].number: 0 is out of range"),
        (f"{{{URL}, vmConfig: {{env: [{{name: ''}}]}}}}", "spec.vmConfig.env[0].name: the text is empty"),
        (f"{{{URL}, vmConfig: {{env: [{{name: a}}, {{name: a}}]}}}}", '"a" appears twice'),
        (
            f"{{{URL}, vmConfig: {{env: [{{name: a, value: b, valueFrom: HOST}}]}}}}",
            "with valueFrom: HOST the value comes from the host",
        ),
        (f"{{{URL}, selector: {{}}}}", "warning spec.selector: a selector without labels"),
        (f"{{{URL}, selector: {{matchLabels: {{a: '*'}}}}}}", "a selector cannot have wildcards"),
        (f"{{{URL}, targetRef: {{kind: Pod, name: a}}}}", '"Pod" is not one of'),
        (f"{{{URL}, targetRef: {{kind: Service}}}}", "the targetRef name must be set"),
        (f"{{{URL}, selector: {{matchLabels: {{a: b}}}}, targetRefs: []}}", "only one of targetRefs or selector"),
    ],
)
def test_bad_plugins(spec: str, message: str) -> None:
    found = plugin_of("WasmPlugin", spec)
    assert any(message in line for line in found), found


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("{}", "exactly one of wasm or lua must be set, not neither"),
        (f"{{wasm: {{{URL}}}, {LUA}}}", "exactly one of wasm or lua must be set, not wasm and lua"),
        ("{wasm: {url: ''}}", "spec.wasm.url: the text is empty"),
        ("{wasm: {url: ftp://a}}", "spec.wasm.url"),
        ("{lua: {inlineCode: ''}}", "spec.lua.inlineCode: the text is empty"),
        (f"{{lua: {{inlineCode: {'a' * 65537}}}}}", "but the limit is 65536"),
        (f"{{{LUA}, match: [{{mode: BOTH}}]}}", 'the text "BOTH" is not one of UNDEFINED, CLIENT'),
    ],
)
def test_bad_extensions(spec: str, message: str) -> None:
    found = plugin_of("TrafficExtension", spec)
    assert any(message in line for line in found), found


def test_good_extensions() -> None:
    for spec in (f"{{{LUA}, phase: AUTHN, priority: 1}}", f"{{wasm: {{{URL}}}, targetRefs: []}}"):
        assert plugin_of("TrafficExtension", spec) == []


def test_nothing_belongs_beside_the_spec() -> None:
    source = document("WasmPlugin", f"{{{URL}}}") + "specs: {}\n"
    assert any("specs: unknown field: all fields belong under spec" in line for line in problem_lines(source))
