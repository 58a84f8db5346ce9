"""Single documents of the Gateway API: what their definitions refuse beyond structure, and what meshd leaves out."""

from __future__ import annotations

import pytest

from meshd.config.validation.registry import validate
from meshd.config.yaml.loader import Loader
from tests.support.builders.corpus import corpus_path
from tests.support.builders.documents import gateway_api_problems

MODIFIER = "{type: RequestHeaderModifier, requestHeaderModifier: {remove: [a]}}"
REDIRECT = "{type: RequestRedirect, requestRedirect: {%s}}"
PREFIX = "type: ReplacePrefixMatch, replacePrefixMatch: /"
MIRROR = "{type: RequestMirror, requestMirror: {backendRef: {name: a, port: 1}, %s}}"
REWRITE = "{type: URLRewrite, urlRewrite: {path: {%s}}}"


@pytest.mark.parametrize(
    ("rule", "wanted"),
    [
        ("filters: [{type: URLRewrite}]", 'filters[0]: a filter of type URLRewrite needs the field "urlRewrite"'),
        (
            "filters: [{type: CORS, cors: {}, urlRewrite: {}}]",
            "filters[0].urlRewrite: a filter of type CORS does not have this field",
        ),
        (f"filters: [{MODIFIER}, {MODIFIER}]", "filters[1]: there is already a RequestHeaderModifier filter"),
        (
            f"filters: [{REDIRECT % ''}, {{type: URLRewrite, urlRewrite: {{}}}}]",
            "a rule can either redirect a request or rewrite its URL: remove one",
        ),
        (f"filters: [{REDIRECT % ''}], backendRefs: [{{name: a, port: 1}}]", "the rule redirects"),
        (f"filters: [{REDIRECT % 'statusCode: 305'}]", "statusCode: 305 is not a redirect status"),
        (f"filters: [{REWRITE % 'type: ReplaceFullPath'}]", 'path: ReplaceFullPath needs the field "replaceFullPath"'),
        (
            f"matches: [{{path: {{type: Exact, value: /a}}}}], filters: [{REWRITE % PREFIX}]",
            "so that there is a prefix to replace",
        ),
        ("backendRefs: [{name: a}]", "backendRefs[0]: the port of the Service a is missing"),
        (
            "filters: [{type: RequestMirror, requestMirror: {backendRef: {name: a}}}]",
            "filters[0].requestMirror.backendRef: the port of the Service a is missing",
        ),
        ("retry: {codes: [503, 200]}", "retry.codes[1]: 200 is not a status for retries"),
        ("matches: [{path: {value: a}}]", "matches[0].path.value: every path begins with a slash"),
        ("matches: [{path: {type: RegularExpression, value: '('}}]", "matches[0].path.value"),
        (
            "timeouts: {request: 1s, backendRequest: 2s}",
            "timeouts.backendRequest: the timeout of one attempt cannot be longer than that of the request",
        ),
        (f"filters: [{MIRROR % 'percent: 101'}]", "requestMirror.percent: 101 is not a percentage"),
        (
            f"filters: [{MIRROR % 'percent: 1, fraction: {numerator: 1}'}]",
            "fraction: percent already sets the share of copied requests",
        ),
        (
            f"filters: [{MIRROR % 'fraction: {numerator: 3, denominator: 2}'}]",
            "fraction: the share of the requests must be from 0 to 1",
        ),
        ("sessionPersistence: {cookie: {lifetimeType: Permanent}}", "cookie: a permanent cookie needs absoluteTimeout"),
        ("sessionPersistence: {cookie: {name: 'a;b'}}", 'cookie.name: "a;b" is not a valid cookie name'),
        ("sessionPersistence: {cookieConfig: {path: /;x}}", 'cookieConfig.path: "/;x" is not a valid cookie path'),
        ("sessionPersistence: {sessionName: 'a b'}", 'sessionName: "a b" is not a valid name for a cookie or header'),
        ("sessionPersistence: {header: {name: a}}", "header: sessions by cookie do not have this field"),
        ("sessionPersistence: {type: Header, header: {name: 'a:'}}", 'header.name: "a:" is not a valid header name'),
        ("sessionPersistence: {type: Header, cookie: {}}", "cookie: sessions by header do not have this field"),
    ],
)
def test_rules_of_http_routes(rule: str, wanted: str) -> None:
    [problem] = gateway_api_problems("HTTPRoute", f"{{rules: [{{{rule}}}]}}")
    assert problem.startswith("Error spec.rules[0].")
    assert wanted in problem


@pytest.mark.parametrize(
    ("listener", "wanted"),
    [
        ("protocol: HTTP, tls: {}", "Error spec.listeners[0].tls: a listener with protocol HTTP cannot have tls"),
        ("protocol: HTTPS", "Warning spec.listeners[0]: a listener with protocol HTTPS needs tls"),
        (
            "protocol: HTTPS, tls: {mode: Passthrough}",
            "Error spec.listeners[0].tls.mode: the gateway can read requests only if it terminates TLS: write mode Terminate",
        ),
        ("protocol: HTTPS, tls: {}", "Error spec.listeners[0].tls: without certificateRefs"),
        (
            "protocol: TLS, tls: {certificateRefs: [{name: a}], options: {gateway.istio.io/tls-terminate-mode: NEVER}}",
            '"NEVER" is not a known mode',
        ),
        (
            "protocol: UDP",
            "Warning spec.listeners[0].protocol: meshd does not forward UDP: let clients connect to the Service itself",
        ),
        ("protocol: HBONE", "Warning spec.listeners[0].protocol: meshd does not support HBONE"),
        ("protocol: TCP, hostname: a.b", "Error spec.listeners[0].hostname: TCP connections contain no host name"),
        (
            "protocol: HTTPS, tls: {certificateRefs: [{name: a}], options: {example.com/x: one}}",
            'Warning spec.listeners[0].tls.options["example.com/x"]: meshd reads',
        ),
        (
            "protocol: HTTP, allowedRoutes: {kinds: [{kind: TLSRoute}]}",
            "kinds[0]: HTTP listeners accept GRPCRoute and HTTPRoute, but not TLSRoute: so it accepts no routes at all",
        ),
        (
            "protocol: TLS, tls: {mode: Passthrough}, allowedRoutes: {kinds: [{kind: TCPRoute}, {kind: TLSRoute}]}",
            "kinds[0]: TLS listeners accept TLSRoute, but not TCPRoute",
        ),
        ("protocol: HTTP, hostname: a_b", "Error spec.listeners[0].hostname"),
    ],
)
def test_listeners(listener: str, wanted: str) -> None:
    [problem] = gateway_api_problems(
        "Gateway", f"{{gatewayClassName: istio, listeners: [{{name: a, port: 443, {listener}}}]}}"
    )
    assert wanted in problem


def test_listeners_have_their_own_names_and_places() -> None:
    one = "{name: a, port: 80, protocol: HTTP}"
    problems = gateway_api_problems(
        "Gateway", f"{{gatewayClassName: istio, listeners: [{one}, {one}], addresses: [{{value: 10.0.0.1}}]}}"
    )
    assert [problem.partition(":")[0] for problem in problems] == [
        "Error spec.listeners[1].name",
        "Error spec.listeners[1]",
        "Warning spec.addresses[0]",
    ]


def test_a_udp_route_says_what_to_do_instead() -> None:
    text = "apiVersion: gateway.networking.k8s.io/v1\nkind: UDPRoute\nmetadata: {name: x}\nspec: {}\n"
    [problem] = Loader().load(text, "x.yaml")[0].problems
    assert (problem.code, problem.level) == ("MD0003", "Warning")
    assert (
        "meshd does not forward UDP, so it rejects this route: let clients connect to the Service itself"
        in problem.text
    )


def test_a_tls_route_needs_no_hosts() -> None:
    spec = "{parentRefs: [{name: g}], rules: [{backendRefs: [{name: a, port: 1}]}]}"
    assert gateway_api_problems("TLSRoute", spec) == []
    assert gateway_api_problems("TLSRoute", spec, "v1alpha2") == []


def test_what_cannot_be_attached_to_what() -> None:
    [problem] = gateway_api_problems(
        "TCPRoute", "{parentRefs: [{kind: GatewayClass, name: a}], rules: [{backendRefs: [{name: a, port: 1}]}]}"
    )
    assert problem.startswith("Warning spec.parentRefs[0]: a route cannot be attached to a GatewayClass")
    [problem] = gateway_api_problems("HTTPRoute", "{parentRefs: [{kind: Service, name: a}]}")
    assert problem.endswith('write group: ""')
    [problem] = gateway_api_problems("HTTPRoute", "{parentRefs: [{group: '', kind: Service, name: a, sectionName: b}]}")
    assert problem.endswith("set port instead")
    [problem] = gateway_api_problems(
        "ListenerSet", "{parentRef: {kind: Service, name: a}, listeners: [{name: a, port: 80, protocol: HTTP}]}"
    )
    assert problem.startswith("Warning spec.parentRef: listeners cannot be added to a Service")


@pytest.mark.parametrize(
    ("frontend", "wanted"),
    [
        ("{default: {validation: {caCertificateRefs: []}}}", "Error spec.tls.frontend.default.validation.caCert"),
        (
            "{default: {}, perPort: [{port: 1, tls: {}}, {port: 1, tls: {}}]}",
            "there are already settings for port 1",
        ),
        ("{default: {validation: {caCertificateRefs: [{group: '', kind: Pod, name: a}]}}}", "from a Pod of v1"),
        (
            "{default: {validation: {mode: AllowInsecureFallback, caCertificateRefs: [%s]}}}",
            "the gateway accepts clients with any certificate",
        ),
    ],
)
def test_checks_of_clients(frontend: str, wanted: str) -> None:
    frontend = frontend.replace("%s", "{group: '', kind: ConfigMap, name: a}")
    listener = "{name: a, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: a}]}}"
    [problem] = gateway_api_problems(
        "Gateway", f"{{gatewayClassName: istio, listeners: [{listener}], tls: {{frontend: {frontend}}}}}"
    )
    assert wanted in problem


@pytest.mark.corpus
def test_the_conformance_cases_are_valid() -> None:
    loader = Loader()
    folder = corpus_path("gateway-api/conformance")
    loaded = [each for path in sorted(folder.rglob("*.yaml")) for each in loader.load(path.read_bytes(), path.name)]
    documents = [each.document for each in loaded if each.document is not None]
    # The suite replaces a placeholder in this class before it applies it.
    documents = [each for each in documents if each.name != "gatewayclass-observed-generation-bump"]
    ours = [each for each in documents if each.key.group == "gateway.networking.k8s.io"]
    assert len(ours) > 150
    assert [(str(each), problem.text) for each in ours for problem in validate(each) if problem.level == "Error"] == []


def test_warnings_about_external_auth() -> None:
    check = "{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: a, port: 80}}}"

    def problems(*filters: str, parent: str = "name: a") -> list[str]:
        return gateway_api_problems(
            "HTTPRoute", f"{{parentRefs: [{{{parent}}}], rules: [{{filters: [{', '.join(filters)}]}}]}}"
        )

    assert problems(MODIFIER, check, REDIRECT % "") == []
    [order] = problems(REDIRECT % "", check)
    assert "the check runs before RequestRedirect" in order
    [in_mesh] = problems(check, parent="name: a, kind: Service, group: ''")
    assert "a caller can bypass it" in in_mesh


@pytest.mark.parametrize("kind", ["HTTPRoute", "GRPCRoute"])
def test_rule_names_are_unique(kind: str) -> None:
    rules = "[{name: a}, {}, {}, {name: b}, {name: a}]"
    found = gateway_api_problems(kind, f"{{parentRefs: [{{name: g}}], rules: {rules}}}")
    assert [each.partition(":")[0] for each in found if "another rule" in each] == ["Warning spec.rules[4].name"]


@pytest.mark.parametrize(
    ("listener", "routability", "refused"),
    [
        ("", "''", []),
        ("", "Cluster", ["routability"]),
        ("filters: {requests: [{type: ExternalAuth}]}", "''", ["filters"]),
    ],
)
def test_unsupported_restrictions_reject_a_gateway(listener: str, routability: str, refused: list[str]) -> None:
    text = (
        "apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {name: x}\n"
        f"spec: {{gatewayClassName: meshd, addresses: [{{value: 10.0.0.1, routability: {routability}}}], "
        f"listeners: [{{name: a, port: 80, protocol: HTTP, {listener}}}]}}"
    )
    [loaded] = Loader().load(text, "x.yaml")
    assert [each.path[-1] for each in loaded.problems if "does not support" in each.text] == refused
    assert (loaded.document is None) == bool(refused)
