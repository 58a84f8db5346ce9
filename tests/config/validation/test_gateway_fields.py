"""Single values of the Gateway API that Kubernetes would refuse by the schema of their kind."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import gateway_api_problems, problem_lines
from tests.support.builders.resources import resource

BACKEND = "backendRefs: [{name: a, port: 1%s}]"
EDIT = "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {%s}}]"
PAIR = "{name: a, value: b}"
CORS = "filters: [{type: CORS, cors: {%s}}]"
AUTHORIZER = "backendRef: {name: a, port: 80}"
ASKED = "filters: [{type: ExternalAuth, externalAuth: {%s}}]"


@pytest.mark.parametrize(
    ("rule", "wanted"),
    [
        (BACKEND % ", group: '*'", 'backendRefs[0].group: "*" is not a group'),
        (BACKEND % ", kind: '*'", 'backendRefs[0].kind: "*" is not a kind'),
        (BACKEND % ", namespace: a.b", 'backendRefs[0].namespace: "a.b" is not a namespace'),
        ("backendRefs: [{name: a, port: 70000}]", "backendRefs[0].port: 70000 is not a port"),
        (f"matches: [{{headers: [{PAIR}, {PAIR}]}}]", 'headers[1]: the header "a" appears twice'),
        (f"matches: [{{queryParams: [{PAIR}, {PAIR}]}}]", 'queryParams[1]: the parameter "a" appears twice'),
        ("matches: [{headers: [{name: a/, value: b}]}]", 'headers[0].name: "a/" is not a valid header name'),
        ("matches: [{headers: [{name: a, value: ''}]}]", "headers[0].value: the value is empty"),
        (
            "matches: [{path: {value: '/a[b]'}}]",
            'path.value: "/a[b]" contains a character that must be percent-encoded (such as %20 for a space)',
        ),
        ("matches: [{path: {value: /a//b}}]", 'path.value: normalized paths never contain "//"'),
        ("matches: [{path: {type: Exact, value: /a/..}}]", 'path.value: normalized paths never contain "/.."'),
        (EDIT % "remove: [a, a]", 'remove[1]: the header "a" appears twice'),
        (EDIT % f"set: [{PAIR}, {PAIR}]", 'set[1]: the header "a" appears twice'),
        (EDIT % 'add: [{name: a, value: "b\\nc"}]', "add[0].value: a header value cannot contain line breaks"),
        ("filters: [{type: URLRewrite, urlRewrite: {hostname: '*.a.b'}}]", "urlRewrite.hostname"),
        (CORS % "allowOrigins: [a.example]", 'allowOrigins[0]: "a.example" is not an origin'),
        (CORS % "allowHeaders: [a, '*']", 'allowHeaders: "*" matches everything'),
        (
            ASKED % "protocol: HTTP, backendRef: {name: a}",
            "externalAuth.backendRef: the port of the Service a is missing",
        ),
        (ASKED % f"protocol: HTTP, grpc: {{}}, {AUTHORIZER}", "externalAuth.grpc: this needs protocol: GRPC"),
        (ASKED % f"protocol: HTTP, http: {{path: '/a?b'}}, {AUTHORIZER}", 'http.path: "/a?b" is not a path'),
        (ASKED % f"protocol: GRPC, grpc: {{allowedHeaders: ['a b']}}, {AUTHORIZER}", "not a valid header name"),
        (
            ASKED % f"protocol: HTTP, http: {{allowedResponseHeaders: [{'a,' * 65}]}}, {AUTHORIZER}",
            "more than 64 headers",
        ),
    ],
)
def test_values_in_rules(rule: str, wanted: str) -> None:
    [problem] = [
        each for each in gateway_api_problems("HTTPRoute", f"{{rules: [{{{rule}}}]}}") if each.startswith("Error")
    ]
    assert wanted in problem


@pytest.mark.parametrize(
    ("kind", "spec", "wanted"),
    [
        ("HTTPRoute", "{hostnames: ['*a.example']}", "spec.hostnames[0]: "),
        ("HTTPRoute", "{hostnames: [A.example]}", "spec.hostnames[0]: "),
        (
            "TLSRoute",
            "{hostnames: [10.0.0.1], rules: [{backendRefs: []}]}",
            "TLS clients do not send an IP address as SNI",
        ),
        ("TLSRoute", "{hostnames: [a/b], rules: [{backendRefs: []}]}", "spec.hostnames[0]: "),
        ("HTTPRoute", "{parentRefs: [{name: a, sectionName: A}]}", "spec.parentRefs[0].sectionName: "),
        ("GRPCRoute", "{rules: [{matches: [{method: {}}]}]}", "method: set a service"),
        (
            "GRPCRoute",
            "{rules: [{matches: [{method: {service: a-b}}]}]}",
            'method.service: "a-b" is not a valid gRPC service',
        ),
        ("GatewayClass", "{controllerName: example}", 'spec.controllerName: "example" is not a controller'),
        ("ReferenceGrant", "{from: [{group: a_b, kind: A, namespace: a}], to: []}", "spec.from[0].group: "),
        (
            "HTTPRoute",
            "{parentRefs: [{name: a}, {name: a, sectionName: b}]}",
            "spec.parentRefs[1]: a is already a parent",
        ),
        ("HTTPRoute", "{parentRefs: [{name: ''}]}", 'spec.parentRefs[0].name: "" is not an object'),
        ("TCPRoute", "{rules: [{name: A, backendRefs: [{name: a, port: 1}]}]}", 'rules[0].name: "A" is not'),
        ("TCPRoute", "{rules: []}", "spec.rules: there is no rule"),
        ("Gateway", "{gatewayClassName: a, listeners: [{name: a>, port: 80, protocol: HTTP}]}", "listeners[0].name: "),
    ],
)
def test_values_of_other_kinds(kind: str, spec: str, wanted: str) -> None:
    [problem] = gateway_api_problems(kind, spec)
    assert problem.startswith("Error")
    assert wanted in problem


def test_what_the_definitions_take() -> None:
    rule = (
        "matches: [{path: {type: PathPrefix, value: '/a%20b/c;d=1'}, headers: [{name: X-A, value: b}, {name: x-b, value: c}]}], "
        "backendRefs: [{name: a, namespace: b, group: '', kind: Service, port: 80}]"
    )
    assert gateway_api_problems("HTTPRoute", f"{{hostnames: ['*.a.example', b.example], rules: [{{{rule}}}]}}") == []
    parents = "{name: a, sectionName: b}, {name: a, sectionName: c}, {name: a, namespace: d}"
    assert gateway_api_problems("HTTPRoute", f"{{parentRefs: [{parents}]}}") == []
    assert gateway_api_problems("GatewayClass", "{controllerName: istio.io/gateway-controller}") == []


def test_an_authorizer_needs_its_backend() -> None:
    text = resource(
        "HTTPRoute", "x", f"{{rules: [{{{ASKED % 'protocol: HTTP'}}}]}}", api="gateway.networking.k8s.io/v1"
    )
    [line] = problem_lines(text)
    assert 'externalAuth: the field "backendRef" is missing' in line
