"""Path rewrites with Istio's rules, and the targets of redirects with Envoy's rules."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from meshd.policy.rewrites import compile_rewrite, https_location, redirector
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.route import Redirect, Rewrite, RouteMatch
from tests.support.builders.exchanges import gateway_exchange, request


def location(redirect: Redirect, match: RouteMatch | None = None, **fields: str) -> str:
    reply = redirector(match or RouteMatch(), redirect)(gateway_exchange(request(**fields)))
    assert (reply.body, reply.detail) == (b"", "direct_response")
    return dict(reply.headers)[b"location"].decode()


@pytest.mark.parametrize(
    ("redirect", "target", "host", "scheme", "expected"),
    [
        (Redirect(path="/n"), "/o?q=1", "e:8080", "http", "http://e:8080/n?q=1"),
        (Redirect(path="/n?x=1"), "/o?q=1", "e", "http", "http://e/n?x=1"),
        (Redirect(host="new"), "/o?q=1", "e:8080", "http", "http://new/o?q=1"),
        (Redirect(host="new:81"), "/o", "e", "http", "http://new:81/o"),
        (Redirect(host="new", port=8443), "/o", "e", "https", "https://new:8443/o"),
        (Redirect(scheme="https"), "/o", "e:80", "http", "https://e/o"),
        (Redirect(scheme="https"), "/o", "e:443", "http", "https://e:443/o"),
        (Redirect(scheme="https"), "/o", "e:8080", "http", "https://e:8080/o"),
        (Redirect(scheme="http"), "/o", "e:443", "https", "http://e/o"),
        (Redirect(scheme="https", port=443), "/o", "e:8080", "http", "https://e/o"),
        (Redirect(port=80), "/o", "e:8080", "http", "http://e/o"),
        (Redirect(port=8080), "/o", "[::1]:80", "http", "http://[::1]:8080/o"),
        (Redirect(path="/n"), "/o", "[::1]:80", "http", "http://[::1]:80/n"),
        (Redirect(scheme="https", path="/n"), "/o", "E:80", "http", "https://E/n"),
    ],
)
def test_parts_not_named_are_the_request_s(
    redirect: Redirect, target: str, host: str, scheme: str, expected: str
) -> None:
    assert location(redirect, target=target, host=host, scheme=scheme) == expected


def test_the_port_of_the_listener() -> None:
    redirect = Redirect(host="new", port_from_request=True)
    made = gateway_exchange(request("/o", host="e"), destination_port=8443)
    assert dict(redirector(RouteMatch(), redirect)(made).headers) == {b"location": b"http://new:8443/o"}
    made = gateway_exchange(request("/o", host="e"), destination_port=80)
    assert dict(redirector(RouteMatch(), redirect)(made).headers) == {b"location": b"http://new/o"}


def test_a_matched_prefix_is_replaced() -> None:
    match = RouteMatch(path=StringMatch(MatchKind.PREFIX, "/old"))
    assert location(Redirect(prefix="/new"), match, target="/old/x?q", host="e") == "http://e/new/x?q"
    segments = RouteMatch(path=StringMatch(MatchKind.PATH_PREFIX, "/old"))
    assert location(Redirect(prefix="/"), segments, target="/old/x?q", host="e") == "http://e/x?q"


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_statuses(status: int) -> None:
    assert redirector(RouteMatch(), Redirect(status=status))(gateway_exchange()).status == status


@pytest.mark.parametrize("status", [200, 300, 304, 305, 306, 404])
def test_other_statuses_are_refused(status: int) -> None:
    with pytest.raises(ConfigError, match="not a redirect status"):
        redirector(RouteMatch(), Redirect(status=status))


def test_https() -> None:
    assert https_location(request("/p?q", host="e:80")) == b"https://e/p?q"
    assert https_location(request("/p", host="e:8080")) == b"https://e:8080/p"


K = MatchKind


@pytest.mark.parametrize(
    ("kind", "matched", "rewrite", "target", "expected"),
    [
        (K.PREFIX, "/foo", Rewrite(prefix="/bar/"), "/foo/x", "/bar//x"),
        (K.PREFIX, "/foo", Rewrite(prefix="/"), "/foo/bar", "//bar"),
        (K.PREFIX, "/foo", Rewrite(prefix="/bar"), "/foobar?q=/foo", "/barbar?q=/foo"),
        (K.PREFIX, "/foo/", Rewrite(prefix="/"), "/foo/bar", "/bar"),
        (K.PREFIX, "/foo", Rewrite(prefix=""), "/foobar", "/bar"),
        (None, "", Rewrite(prefix="/new"), "/a", "/newa"),
        (K.EXACT, "/foo", Rewrite(prefix="/bar"), "/foo?q", "/bar?q"),
        (K.REGEX, "/fo+", Rewrite(prefix="/bar"), "/fooo?q", "/bar?q"),
        (K.PATH_PREFIX, "/foo", Rewrite(prefix="/"), "/foo/bar", "/bar"),
        (K.PATH_PREFIX, "/foo", Rewrite(prefix="/"), "/foo", "/"),
        (K.PATH_PREFIX, "/foo", Rewrite(prefix="/new/"), "/foo/bar", "/new/bar"),
        (K.PATH_PREFIX, "/", Rewrite(prefix="/new"), "/bar", "/new/bar"),
        (K.PATH_PREFIX, "/foo/", Rewrite(prefix="/new"), "/foo", "/new"),
        (K.PREFIX, "/foo", Rewrite(full="/whole"), "/foo/x?q=1", "/whole?q=1"),
        (
            K.PREFIX,
            "/",
            Rewrite(regex=("^/service/([^/]+)(/.*)$", r"\2/instance/\1")),
            "/service/a/b?q",
            "/b/instance/a?q",
        ),
        (K.PREFIX, "/", Rewrite(regex=("^/", "")), "/a?q", "/a?q"),
    ],
)
def test_rewrites(kind: MatchKind | None, matched: str, rewrite: Rewrite, target: str, expected: str) -> None:
    match = RouteMatch(path=StringMatch(kind, matched) if kind is not None else None)
    change = compile_rewrite(match, rewrite)
    assert change is not None
    assert change(target.encode()) == expected.encode()


def test_no_path_rewrite_is_none() -> None:
    assert compile_rewrite(RouteMatch(), Rewrite(host="h")) is None


@pytest.mark.parametrize(
    "rewrite", [Rewrite(prefix="/a b"), Rewrite(full="/a\r\nx: y"), Rewrite(regex=(".*", "/é")), Rewrite(full="/#x")]
)
def test_what_cannot_stand_in_a_request_line_is_refused(rewrite: Rewrite) -> None:
    with pytest.raises(ConfigError, match="percent-encoded"):
        compile_rewrite(RouteMatch(), rewrite)
