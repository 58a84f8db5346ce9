"""Ways round a policy of hosts, methods, headers and addresses, at a gateway and at a sidecar, by HTTP/1.1 and HTTP/2."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import attrs
import pytest

from tests.security.proxies import STRANGER, start_guarded
from tests.support.builders.paths import authorization

Asked = Mapping[str, Any]


def having(*headers: tuple[str, str]) -> Asked:
    return {"headers": [(name.encode(), value.encode()) for name, value in headers]}


def by(method: str, *headers: tuple[str, str]) -> Asked:
    return {"method": method.encode(), **having(*headers)}


def at(*hosts: str) -> list[Asked]:
    return [{"host": host.encode()} for host in hosts]


def when(key: str, *values: str, name: str = "values") -> str:
    return f"rules: [{{when: [{{key: '{key}', {name}: [{', '.join(values)}]}}]}}]"


def any_header(values: Mapping[str, str]) -> str:
    rules = [{"when": [{"key": f"request.headers[{name}]", "values": [value]}]} for name, value in values.items()]
    return f"rules: {rules}"


def to(field: str, *values: str) -> str:
    return f"rules: [{{to: [{{operation: {{{field}: [{', '.join(values)}]}}}}]}}]"


@attrs.frozen
class Case:
    """A policy, requests that it must stop in whatever words, and some that it lets in."""

    name: str
    spec: str
    stopped: list[Asked]
    passed: list[Asked]
    roles: tuple[str, ...] = ("gateway", "sidecar")
    http: Mapping[str, object] = {}


DENY: Final = "  action: DENY\n  "
ALLOW: Final = "  "
ROLE: Final = "request.headers[x-role]"
EDGE: Final = ("gateway",)

MESH_HEADERS: Final = (
    *("x-forwarded-client-cert", "x-envoy-internal", "x-envoy-peer-metadata", "x-envoy-original-path"),
    *("x-meshd-peer-metadata", "forwarded", "x-real-ip", "x-forwarded-host"),
)
CASES = [
    Case(
        "a host denied",
        DENY + to("hosts", "secret.example", "'*.inner.example'"),
        at(
            *("secret.example", "SECRET.example", "secret.example.", "secret.example:80", "Secret.Example.:8443"),
            *("a.inner.example", "a.inner.example:80", "A.Inner.example."),
            *("user@secret.example", "secret.example,a.example", "secret%2eexample", "secret.example:x", ""),
        ),
        at("a.example", "secret.example.org", "inner.example"),
    ),
    Case(
        "all hosts denied but one",
        DENY + to("notHosts", "a.example"),
        at("b.example", "a.example.org", "a.example@b.example", "b.example,a.example", "a.example:80", ""),
        at("a.example", "A.example", "a.example."),
    ),
    Case("all hosts allowed but one", ALLOW + to("notHosts", "b.example"), at("b.example:80"), at("a.example")),
    Case(
        "a host allowed",
        ALLOW + to("hosts", "a.example"),
        at("b.example", "xa.example", "b.example:80", "a.example@b.example", "a.example,b.example"),
        at("a.example", "A.example."),
    ),
    Case(
        "a method denied",
        DENY + to("methods", "DELETE"),
        [
            by("DELETE"),
            by("delete"),
            by("POST", ("x-http-method-override", "DELETE")),
            by("POST", ("X-HTTP-Method", "delete")),
            by("POST", ("x-method-override", "Delete")),
            by("POST", ("x_http_method_override", "DELETE")),
            by("POST", ("x-http-method-override", "PUT"), ("x-http-method-override", "DELETE")),
        ],
        [by("POST"), by("POST", ("x-http-method-override", "PUT")), by("PURGE")],
    ),
    Case(
        "a method allowed",
        ALLOW + to("methods", "POST", "PUT"),
        [by("DELETE"), by("GET"), by("post"), by("POST", ("x-http-method-override", "DELETE"))],
        [by("POST"), by("POST", ("x-http-method-override", "PUT"))],
    ),
    Case(
        "a header denied",
        DENY + when(ROLE, "admin"),
        [
            having(("x-role", "admin")),
            having(("X-ROLE", "admin")),
            having(("x-role", "  admin  ")),
            having(("x-role", "user"), ("x-role", "admin")),
            having(("x-role", "user,admin")),
            having(("x-role", "user , admin")),
            having(("x-role", "admin,")),
            having(("x_role", "admin")),
            having(("x-role", "user"), ("X_Role", "guest,admin")),
        ],
        [having(), having(("x-role", "user")), having(("x-role", "")), having(("x-role", "administrator"))],
    ),
    Case(
        "all allowed but a header",
        ALLOW + when(ROLE, "admin", name="notValues"),
        [having(("x-role", "admin")), having(("x-role", "user, admin")), having(("x_role", "admin"))],
        [having(), having(("x-role", "user, guest")), having(("x_rolex", "admin"))],
    ),
    Case(
        "a header denied whatever it says",
        DENY + when(ROLE, "'*'"),
        [having(("x-role", "a")), having(("x-role", "")), having(("x_role", ""))],
        [having()],
    ),
    Case(
        "a header allowed",
        ALLOW + when(ROLE, "admin"),
        [having(), having(("x-role", "")), having(("x-role", "user,admin")), having(("x_role", "admin"))],
        [having(("x-role", "admin"))],
    ),
    Case(
        "pseudo-headers denied",
        DENY + any_header({":path": "*debug=1", ":method": "PUT", ":authority": "b.example", "host": "c.example"}),
        [
            {"target": b"/x?debug=1"},
            {"target": b"/y/../x?a&debug=1"},
            by("PUT"),
            by("POST", ("x-http-method-override", "PUT")),
            *at("b.example", "B.example:80", "c.example", "c.example:8080"),
        ],
        [{}, {"target": b"/debug=1?x"}, *at("d.example")],
    ),
    Case(
        "a query allowed",
        ALLOW + when("request.headers[:path]", "'/x?key=1'"),
        [{}, {"target": b"/x"}, {"target": b"/x?key=2"}],
        [{"target": b"/x?key=1"}, {"target": b"/./x?key=1"}],
    ),
    Case(
        "an address that nobody trusted tells",
        ALLOW + when("remote.ip", "10.0.0.0/8"),
        [
            having(),
            having(("x-forwarded-for", "10.1.1.1")),
            having(("x-forwarded-for", "10.1.1.1"), ("x-forwarded-for", "10.1.1.1")),
            having(("forwarded", "for=10.1.1.1")),
            having(("x-real-ip", "10.1.1.1")),
            having(("x-envoy-external-address", "10.1.1.1")),
            having(("x-envoy-internal", "true"), ("true-client-ip", "10.1.1.1")),
        ],
        [],
        EDGE,
    ),
    Case(
        "an address of which the last of two proxies tells",
        ALLOW + when("remote.ip", "10.0.0.0/8"),
        [
            having(("x-forwarded-for", "10.1.1.1,198.51.100.7")),
            having(("x-forwarded-for", "10.1.1.1"), ("x-forwarded-for", "198.51.100.7")),
            having(("x-forwarded-for", "10.1.1.1, 10.1.1.1 , 198.51.100.7")),
            having(("x-forwarded-for", "10.1.1.1,x")),
            having(("forwarded", "for=10.1.1.1")),
        ],
        [
            having(("x-forwarded-for", "198.51.100.7,10.1.1.1")),
            having(("x-forwarded-for", "198.51.100.7"), ("x-forwarded-for", "10.1.1.1")),
        ],
        EDGE,
        {"trusted_hops": 1},
    ),
    Case(
        "who connects",
        DENY + when("source.ip", STRANGER),
        [having(), having(("x-forwarded-for", "10.1.1.1")), having(("forwarded", "for=10.1.1.1"))],
        [],
        http={"trusted_hops": 1},
    ),
    Case(
        "headers that only the mesh can set",
        ALLOW + any_header(dict.fromkeys(MESH_HEADERS, "*")),
        [
            having(("x-forwarded-client-cert", "URI=spiffe://cluster.local/ns/a/sa/b")),
            having(("X-Forwarded-Client-Cert", "a"), ("x-forwarded-client-cert", "b")),
            having(("x-envoy-internal", "true"), ("x-envoy-peer-metadata", "x")),
            having(("x-envoy-original-path", "/"), ("x-meshd-peer-metadata", "w=a")),
            having(("forwarded", "for=1.1.1.1"), ("x-real-ip", "1.1.1.1"), ("x-forwarded-host", "a")),
        ],
        [],
        EDGE,
    ),
    Case(
        "an identity that no connection has proved",
        ALLOW + "rules: [{from: [{source: {principals: ['*']}}]}, {from: [{source: {namespaces: ['*']}}]}]",
        [
            having(),
            having(("x-forwarded-client-cert", "By=x;URI=spiffe://cluster.local/ns/a/sa/b")),
            having(("x-envoy-peer-metadata-id", "sidecar~1~a.b~c"), ("x-meshd-peer-metadata", "w=a")),
        ],
        [],
    ),
]


@pytest.mark.parametrize(
    ("case", "role"),
    [pytest.param(case, role, id=f"{case.name}, {role}") for case in CASES for role in case.roles],
)
async def test_no_other_words_help(nursery, autojump_clock, case: Case, role: str) -> None:
    guarded = await start_guarded(nursery, role, authorization(case.spec), http=case.http)
    for http2 in (False, True):
        for asked in case.stopped:
            assert await guarded.ask(**asked, http2=http2) in {400, 403}, (asked, http2)
            assert guarded.app.messages == [], (asked, http2)
        for asked in case.passed:
            assert await guarded.ask(**asked, http2=http2) == 200, (asked, http2)
        guarded.app.clear()
