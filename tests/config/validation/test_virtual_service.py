"""Validation of VirtualServices."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document

ROUTE = "route: [{destination: {host: reviews}}]"


def of(route: str) -> list[str]:
    return problem_lines(document("VirtualService", f"{{hosts: [reviews], http: [{{{route}}}]}}"))


@pytest.mark.parametrize(
    "route",
    [
        f"{ROUTE}, match: [{{uri: {{regex: '/v[12]/.*'}}, headers: {{x: {{}}, y_z: {{exact: ''}}}}, withoutHeaders: {{a: {{regex: '*'}}}}}}]",
        f"{ROUTE}, timeout: 1ms, retries: {{attempts: 3, perTryTimeout: 2s, retryOn: '5xx, 503,reset'}}",
        f"{ROUTE}, retries: {{attempts: 0}}",
        f"{ROUTE}, fault: {{delay: {{fixedDelay: 7s, percentage: {{value: 0.1}}}}}}",
        f"{ROUTE}, fault: {{abort: {{grpcStatus: UNAVAILABLE, percentage: {{value: 100}}}}}}",
        f"{ROUTE}, mirror: {{host: b}}, mirrorPercentage: {{value: 0.5}}",
        f"{ROUTE}, headers: {{request: {{set: {{a: '1'}}, add: {{b: ''}}, remove: [c]}}}}",
        f"{ROUTE}, rewrite: {{uriRegexRewrite: {{match: '/a/(.*)', rewrite: '/b/\\1'}}, authority: x}}",
        "redirect: {uri: /x, redirectCode: 308, scheme: https, derivePort: FROM_REQUEST_PORT}",
        "redirect: {prefixRewrite: /x}, match: [{uri: {prefix: /y}}]",
        "directResponse: {status: 503, body: {string: sorry}}",
        "directResponse: {status: 200, body: {bytes: 'aGVsbG8='}}",
    ],
)
def test_good(route: str) -> None:
    assert of(route) == []


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ("", "the route has no action: set route, redirect or directResponse"),
        ("route: [{destination: {host: '*'}}]", '"*" is not a valid destination: write the name of a service'),
        ("route: [{destination: {host: a, subset: 'v 1'}}]", '"v 1" is not a valid subset name'),
        ("route: [{destination: {host: a, port: {number: 70000}}}]", "70000 is not a port: use 1 to 65535"),
        ("route: [{destination: {host: a}, weight: -1}]", "route[0].weight: -1 is negative"),
        (
            "route: [{destination: {host: a}}, {destination: {host: b}, weight: 0}]",
            "route: the sum of the weights is 0",
        ),
        (f"{ROUTE}, redirect: {{uri: /x}}", "route and redirect cannot be combined: choose one"),
        ("redirect: {uri: /x}, directResponse: {status: 200}", "redirect and directResponse cannot be combined"),
        (
            "redirect: {uri: /x}, fault: {abort: {httpStatus: 500, percentage: {value: 1}}}",
            "fault cannot be combined with",
        ),
        ("directResponse: {status: 200}, rewrite: {uri: /x}", "rewrite cannot be combined with directResponse"),
        (f"{ROUTE}, timeout: 0s", "timeout: 0s is too short: the minimum is 1ms"),
        (f"{ROUTE}, timeout: 100us", "timeout: 0.1ms is too short"),
        (f"{ROUTE}, timeout: -1s", "timeout: -1s is too short"),
        (f"{ROUTE}, match: [{{uri: {{exact: a, prefix: b}}}}]", "exact and prefix cannot both be given"),
        (
            f"{ROUTE}, match: [{{uri: {{regex: '('}}}}]",
            "uri.regex: '(' is not a valid RE2 regular expression (missing ): ()",
        ),
        (f"{ROUTE}, match: [{{uri: {{regex: '(?=a)'}}}}]", "RE2 has no look-around"),
        (f"{ROUTE}, match: [{{uri: {{regex: '{'a' * 1025}'}}}}]", "is longer than 1024 bytes"),
        (f"{ROUTE}, match: [{{headers: {{'a b': {{}}}}}}]", '"a b" is not a valid header name'),
        (f"{ROUTE}, match: [{{headers: {{'': {{}}}}}}]", "the header name is empty"),
        (
            f"{ROUTE}, match: [{{queryParams: {{a: {{regex: '['}}}}}}]",
            "queryParams.a.regex: '[' is not a valid RE2 regular expression",
        ),
        (f"{ROUTE}, match: [{{port: 70000}}]", "match[0].port: 70000 is not a port"),
        (f"{ROUTE}, retries: {{attempts: -1}}", "retries.attempts: -1 is negative"),
        (f"{ROUTE}, retries: {{attempts: 0, retryOn: 5xx}}", "0 attempts turn retries off"),
        (f"{ROUTE}, retries: {{retryOn: often}}", '"often" is not a retry condition or a status'),
        (f"{ROUTE}, retries: {{retryOn: '99'}}", '"99" is not a retry condition or a status'),
        (f"{ROUTE}, fault: {{}}", "fault: a fault needs delay or abort"),
        (
            f"{ROUTE}, fault: {{delay: {{percentage: {{value: 1}}}}}}",
            "warning MD0005 spec.http[0].fault.delay: without a fixedDelay there is no delay",
        ),
        (f"{ROUTE}, fault: {{delay: {{fixedDelay: 1s, percentage: {{value: 101}}}}}}", "101 is not a percentage"),
        (
            f"{ROUTE}, fault: {{delay: {{fixedDelay: 1s}}}}",
            "warning MD0005 spec.http[0].fault.delay: without a percentage",
        ),
        (
            f"{ROUTE}, fault: {{abort: {{httpStatus: 99, percentage: {{value: 1}}}}}}",
            "cannot respond with the HTTP status 99: use 200 to 599",
        ),
        (
            f"{ROUTE}, fault: {{abort: {{percentage: {{value: 1}}}}}}",
            "warning spec.http[0].fault.abort: without httpStatus or grpcStatus",
        ),
        (f"{ROUTE}, fault: {{abort: {{grpcStatus: BAD, percentage: {{value: 1}}}}}}", '"BAD" is not a gRPC status'),
        (f"{ROUTE}, mirror: {{host: b}}, mirrors: [{{destination: {{host: c}}}}]", "mirror and mirrors cannot both"),
        (f"{ROUTE}, mirror: {{host: 'b/c'}}", '"b/c" is not a domain name'),
        (f"{ROUTE}, mirrorPercentage: {{value: -1}}", "-1 is not a percentage"),
        (f"{ROUTE}, headers: {{request: {{set: {{'a:b': x}}}}}}", "'a:b' is not a valid header name"),
        (f'{ROUTE}, headers: {{response: {{add: {{a: "x\\r\\nset-cookie: y"}}}}}}', "cannot contain line breaks, NUL"),
        (f'{ROUTE}, headers: {{response: {{add: {{a: "x\\0"}}}}}}', "cannot contain line breaks, NUL"),
        (f"{ROUTE}, headers: {{request: {{remove: ['']}}}}", "a header name is empty"),
        ("redirect: {}", "a redirect needs uri, authority, scheme, port or prefixRewrite"),
        ("redirect: {uri: /a, prefixRewrite: /b}", "uri and prefixRewrite cannot both be given"),
        (
            "redirect: {prefixRewrite: /b}, match: [{uri: {exact: /a}}]",
            "prefixRewrite needs matches on the prefix of a uri",
        ),
        ("redirect: {uri: /a, port: 1, derivePort: FROM_REQUEST_PORT}", "port and derivePort cannot both be given"),
        ("redirect: {uri: /a, redirectCode: 200}", "200 is not a redirect"),
        ("redirect: {uri: /a, redirectCode: 304}", "the proxy cannot send 304"),
        ("redirect: {authority: 'a b'}", 'redirect.authority: "a b" is not a host with or without a port'),
        (f"{ROUTE}, rewrite: {{authority: 'a/b'}}", 'rewrite.authority: "a/b" is not a host'),
        (f"{ROUTE}, headers: {{request: {{set: {{Host: 'a b'}}}}}}", 'set.Host: "a b" is not a host'),
        (
            f"{ROUTE}, headers: {{request: {{set: {{a: 'abc%def'}}}}}}",
            'headers.request.set.a: the header value configuration "abc%def" is invalid',
        ),
        (f"{ROUTE}, headers: {{response: {{add: {{content-length: '1'}}}}}}", "cannot be changed; remove this change"),
        (f"{ROUTE}, rewrite: {{uri: '/a b'}}", "contains a character that must be percent-encoded (such as %20 for"),
        (f"{ROUTE}, rewrite: {{uriRegexRewrite: {{match: '(a)', rewrite: '\\2'}}}}", "uriRegexRewrite.match: "),
        (f"{ROUTE}, timeout: 1.0000001s", "is more precise than a millisecond"),
        ("redirect: {uri: /a, scheme: ftp}", '"ftp" is not a scheme'),
        ('redirect: {uri: "/a\\r\\nx: y"}', 'redirect.uri: "/a\\r'),
        (
            "directResponse: {status: 600}",
            "warning MD0005 spec.http[0].directResponse.status: clients do not understand status 600",
        ),
        ("directResponse: {status: 100}", "cannot respond with the HTTP status 100: use 200 to 599"),
        ("directResponse: {status: 200, body: {bytes: '!'}}", "body.bytes: expected base64"),
        (
            f"directResponse: {{status: 200, body: {{string: {'x' * 110_000}}}}}",
            "warning spec.http[0].directResponse.body",
        ),
        (
            f"directResponse: {{status: 200, body: {{string: {'x' * 1_100_000}}}}}",
            "error spec.http[0].directResponse.body",
        ),
        (f"{ROUTE}, rewrite: {{}}", "a rewrite needs uri, uriRegexRewrite or authority"),
        (f"{ROUTE}, rewrite: {{uri: /a, uriRegexRewrite: {{match: a, rewrite: b}}}}", "uri and uriRegexRewrite cannot"),
        (f"{ROUTE}, rewrite: {{uriRegexRewrite: {{match: a}}}}", "set both match and rewrite"),
        (
            f"{ROUTE}, rewrite: {{authority: a}}, headers: {{request: {{set: {{host: b}}}}}}",
            "headers.request sets the authority too",
        ),
        (f"{ROUTE}, corsPolicy: {{allowOrigins: [{{}}]}}", "corsPolicy.allowOrigins[0]: an origin needs one of exact"),
        (f"{ROUTE}, corsPolicy: {{allowOrigins: [{{regex: '('}}]}}", "corsPolicy.allowOrigins[0].regex"),
        (f"{ROUTE}, corsPolicy: {{allowMethods: [get]}}", '"get" is not an HTTP method'),
        (f"{ROUTE}, corsPolicy: {{allowHeaders: ['a b']}}", '"a b" is not a valid header name'),
        (f"{ROUTE}, corsPolicy: {{maxAge: 1.5s}}", "whole seconds"),
        (f"{ROUTE}, match: [{{headers: {{a: {{regex: '*'}}}}}}]", '"*" alone is not a regular expression'),
        (f"{ROUTE}, match: [{{method: {{prefix: ''}}}}]", "method.prefix: the prefix is empty"),
        (f"{ROUTE}, match: [{{queryParams: {{q: {{regex: ''}}}}}}]", "the regular expression is empty"),
        (f"{ROUTE}, match: [{{sourceNamespace: A_B}}]", '"A_B" is not a namespace'),
        (f"{ROUTE}, match: [{{sourceNamespace: Abc}}]", "warning MD0005 spec.http[0].match[0].sourceNamespace"),
        (
            f"{ROUTE}, match: [{{queryParams: {{'': {{exact: a}}}}}}]",
            "warning MD0005 spec.http[0].match[0].queryParams",
        ),
        (f"{ROUTE}, match: [{{gateways: [a/]}}]", '"a/" is not a gateway'),
        (f"{ROUTE}, retries: {{retryOn: 5xx}}", "retries are off without attempts"),
        (f"{ROUTE}, fault: {{delay: {{exponentialDelay: 1s}}}}", "meshd supports this field"),
        (f"{ROUTE}, fault: {{delay: {{exponentialDelay: 1s, fixedDelay: 1s}}}}", "cannot both be given"),
        (f"{ROUTE}, fault: {{abort: {{http2Error: CANCEL}}}}", "meshd supports this field"),
        (f"{ROUTE}, fault: {{abort: {{http2Error: x}}}}", '"x" is not an HTTP/2 error code such as REFUSED_STREAM'),
        (f"{ROUTE}, fault: {{abort: {{http2Error: '14'}}}}", '"14" is not an HTTP/2 error code such as REFUSED_STREAM'),
        (f"{ROUTE}, fault: {{abort: {{httpStatus: 500, grpcStatus: OK}}}}", "httpStatus and grpcStatus cannot both"),
        (f"{ROUTE}, fault: {{abort: {{httpStatus: 500, percentage: {{value: 0.00001}}}}}}", "too small a percentage"),
        (f"{ROUTE}, headers: {{response: {{set: {{host: x}}}}}}", '"host" cannot be changed here'),
        (f"{ROUTE}, headers: {{request: {{remove: [':path']}}}}", '":path" belongs to the request line'),
        (
            f'{ROUTE}, headers: {{request: {{set: {{a: \'%UPSTREAM_METADATA(["a", "b"])%\'}}}}}}',
            "warning MD0002 spec.http[0].headers.request.set.a",
        ),
        (
            f"{ROUTE}, headers: {{request: {{set: {{host: a, ':authority': b}}}}}}",
            "both set the authority",
        ),
    ],
)
def test_bad(route: str, message: str) -> None:
    assert any(message in line for line in of(route)), of(route)


def service_of(spec: str) -> list[str]:
    return problem_lines(document("VirtualService", spec))


@pytest.mark.parametrize(
    "spec",
    [
        f"{{hosts: [reviews], http: [{{{ROUTE}}}]}}",
        f"{{hosts: [reviews, '*.example.com', 10.0.0.1, '2001:db8::1', a.b.], http: [{{{ROUTE}}}]}}",
        f"{{hosts: ['*'], gateways: [gw, ns/gw], http: [{{{ROUTE}}}]}}",
        "{hosts: [a], tcp: [{match: [{port: 1, destinationSubnets: [10.0.0.0/8]}], route: [{destination: {host: b}}]}]}",
        "{hosts: ['*.a.b'], tls: [{match: [{sniHosts: [x.a.b]}], route: [{destination: {host: b}}]}]}",
        f"{{hosts: [a], exportTo: [., prod], http: [{{{ROUTE}}}]}}",
    ],
)
def test_good_of_service(spec: str) -> None:
    assert [line for line in service_of(spec) if "destinationSubnets" not in line] == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("{}", "there are no routes: set http, tls or tcp"),
        (
            f"{{http: [{{{ROUTE}}}], gateways: [gw]}}",
            "error spec.gateways: a VirtualService without hosts is a delegate and cannot have ",
        ),
        (
            "{tcp: [{route: [{destination: {host: b}}]}]}",
            "a VirtualService without hosts is a delegate and cannot have tcp",
        ),
        ("{http: [{delegate: {name: a}}]}", "a delegate cannot have delegates"),
        (f"{{hosts: [a], gateways: [gw.ns.svc.cluster.local], http: [{{{ROUTE}}}]}}", "write ns/gw"),
        (
            "{hosts: [a], tls: [{match: [{sniHosts: [10.0.0.1]}], route: [{destination: {host: b}}]}]}",
            "warning spec.tls",
        ),
        ("{hosts: [a], http: [{route: [{destination: {host: 10.0.0.1}}]}]}", "an IP address is not allowed here"),
        (f"{{hosts: ['*'], http: [{{{ROUTE}}}]}}", 'error spec.hosts[0]: the host "*" is not allowed in the mesh'),
        (f"{{hosts: ['http://a'], http: [{{{ROUTE}}}]}}", '"http://a" is not a domain name: remove the scheme'),
        (f"{{hosts: ['a.b/c'], http: [{{{ROUTE}}}]}}", "remove the path"),
        (f"{{hosts: ['a.b:80'], http: [{{{ROUTE}}}]}}", "remove the port"),
        (f"{{hosts: ['a.*.c'], http: [{{{ROUTE}}}]}}", '"*" is only allowed at the beginning'),
        (f"{{hosts: ['a..c'], http: [{{{ROUTE}}}]}}", "it has an empty part"),
        (f"{{hosts: ['a.1'], http: [{{{ROUTE}}}]}}", "its last part is a number"),
        (f"{{hosts: [''], http: [{{{ROUTE}}}]}}", "the host (a domain name) is missing"),
        (f"{{hosts: [a, a], http: [{{{ROUTE}}}]}}", 'spec.hosts[1]: "a" and "a" overlap'),
        (
            "{hosts: [a], tcp: [{match: [{sourceSubnet: 10.0.0.0/8}], route: [{destination: {host: b}}]}]}",
            "this field has no effect: Istio does not read it either",
        ),
        (f"{{hosts: ['*.b', '*.a.b'], http: [{{{ROUTE}}}]}}", '"*.a.b" and "*.b" overlap'),
        (f"{{hosts: [a], gateways: [/x], http: [{{{ROUTE}}}]}}", "write namespace/name"),
        (f"{{hosts: [a], exportTo: [~], http: [{{{ROUTE}}}]}}", "exportTo[0]: expected text, found nothing"),
        (f"{{hosts: [a], exportTo: ['~'], http: [{{{ROUTE}}}]}}", '"~" is not allowed here'),
        (f"{{hosts: [a], exportTo: ['*', x], http: [{{{ROUTE}}}]}}", '"*" means all namespaces'),
        (f"{{hosts: [a], exportTo: [x, x], http: [{{{ROUTE}}}]}}", '"x" appears twice'),
        ("{hosts: [a], tcp: [{}]}", "spec.tcp[0]: there is no destination: set route"),
        ("{hosts: [a], tls: [{match: [], route: [{destination: {host: b}}]}]}", "needs a match with sniHosts"),
        (
            "{hosts: [a.b], tls: [{match: [{sniHosts: [c.d]}], route: [{destination: {host: b}}]}]}",
            '"c.d" is not one of the hosts of this VirtualService (a.b)',
        ),
        (
            "{hosts: [a], tcp: [{match: [{destinationSubnets: [x]}], route: [{destination: {host: b}}]}]}",
            '"x" is not an IP address or a block',
        ),
    ],
)
def test_bad_of_service(spec: str, message: str) -> None:
    assert any(message in line for line in service_of(spec)), service_of(spec)


def test_claims_need_a_gateway() -> None:
    route = f"{{match: [{{headers: {{'@request.auth.claims.group': {{exact: a}}}}}}], {ROUTE}}}"
    assert any("only gateways can match claims" in line for line in service_of(f"{{hosts: [a], http: [{route}]}}"))
    at_gateway = service_of(f"{{hosts: [a], gateways: [gw], http: [{route}]}}")
    assert at_gateway == []


def test_the_old_form_of_a_gateway_s_name_in_matches() -> None:
    """Istio warns of it where TLS is matched only."""
    old, route = "gateways: [gw.ns.svc.cluster.local]", "route: [{destination: {host: a}}]"
    http = f"{{hosts: [a.b], http: [{{match: [{{{old}}}], {route}}}], tcp: [{{match: [{{{old}}}], {route}}}]}}"
    assert problem_lines(document("VirtualService", http)) == []
    tls = f"{{hosts: [a.b], tls: [{{match: [{{sniHosts: [a.b], {old}}}], {route}}}]}}"
    assert ["write ns/gw" in line for line in problem_lines(document("VirtualService", tls))] == [True]
