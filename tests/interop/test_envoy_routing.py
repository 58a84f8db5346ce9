"""A real Envoy as the oracle of path normalisation, header matches and redirects."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from meshd.errors import ProtocolError
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.http.paths import normalizer
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, StringMatch
from meshd.protocol.snapshot.route import DirectResponse, Redirect, RouteMatch
from meshd.proxy.http.router import RouteEntry, Router
from meshd.request.exchange import Reply
from tests.support.builders.envoy import http_listener
from tests.support.builders.exchanges import gateway_exchange
from tests.support.builders.paths import ENVOY_MODES
from tests.support.builders.routes import exact, route, table
from tests.support.servers.envoy import raw_request, real_envoy

pytestmark = pytest.mark.slow

HEADER_MATCHES: list[tuple[str, HeaderMatch, dict[str, object]]] = [
    ("exact", HeaderMatch("x", exact("a")), {"string_match": {"exact": "a"}}),
    ("joined", HeaderMatch("x", exact("b,c")), {"string_match": {"exact": "b,c"}}),
    ("prefix", HeaderMatch("x", StringMatch(MatchKind.PREFIX, "p")), {"string_match": {"prefix": "p"}}),
    (
        "regex",
        HeaderMatch("x", StringMatch(MatchKind.REGEX, "r[0-9]+")),
        {"string_match": {"safe_regex": {"regex": "r[0-9]+"}}},
    ),
    (
        "not",
        HeaderMatch("y", exact("n"), invert=True, treat_missing_as_empty=True),
        {"string_match": {"exact": "n"}, "invert_match": True, "treat_missing_header_as_empty": True},
    ),
    (
        "absent",
        HeaderMatch("y", StringMatch(MatchKind.PRESENT), invert=True),
        {"present_match": True, "invert_match": True},
    ),
    ("present", HeaderMatch("y", StringMatch(MatchKind.PRESENT)), {"present_match": True}),
]
REDIRECTS: list[tuple[Redirect, dict[str, object]]] = [
    (Redirect(path="/n"), {"path_redirect": "/n"}),
    (Redirect(path="/n?x=1"), {"path_redirect": "/n?x=1"}),
    (Redirect(host="new"), {"host_redirect": "new"}),
    (Redirect(scheme="https"), {"scheme_redirect": "https"}),
    (
        Redirect(host="new", port=8443, scheme="https"),
        {"host_redirect": "new", "port_redirect": 8443, "scheme_redirect": "https"},
    ),
    (Redirect(port=8080), {"port_redirect": 8080}),
]


def _routes() -> list[dict[str, object]]:
    matches = [
        {
            "match": {"prefix": f"/headers/{name}", "headers": [{"name": said.name, **wanted}]},
            "direct_response": {"status": 200, "body": {"inline_string": "yes"}},
        }
        for name, said, wanted in HEADER_MATCHES
    ]
    redirects = [
        {"match": {"prefix": f"/redirect/{index}/"}, "redirect": form} for index, (_, form) in enumerate(REDIRECTS)
    ]
    refused = {"match": {"prefix": "/headers/"}, "direct_response": {"status": 200, "body": {"inline_string": "no"}}}
    echo = {
        "match": {"prefix": "/"},
        "direct_response": {"status": 200},
        "response_headers_to_add": [{"header": {"key": "x-path", "value": "%REQ(:PATH)%"}}],
    }
    return [*matches, *redirects, refused, echo]


@pytest.fixture(scope="module")
def envoy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, int]]:
    """Ports by mode of a running Envoy."""
    listeners = [http_listener(name, _routes(), **mode) for name, mode in ENVOY_MODES.items()]
    with real_envoy(tmp_path_factory.mktemp("envoy"), {"listeners": listeners}) as ports:
        yield ports


def paths() -> list[bytes]:
    rng = random.Random(20)
    pieces = [
        "/",
        "/",
        "/",
        "//",
        ".",
        "..",
        "%2e",
        "%2E",
        "%2f",
        "%5C",
        "\\",
        "%61",
        "%zz",
        "%",
        "%2",
        ";x",
        "a",
        "b",
        "c",
        "{",
        "?q=/../",
        "%25",
        "%c3%a9",
    ]
    return [("/" + "".join(rng.choices(pieces, k=rng.randint(0, 8)))).encode() for _ in range(400)]


def intended(path: bytes, merges: bool) -> bool:
    """Differences that ``net/http/validation.py`` lists: dot segments with parameters, and nothing but slashes."""
    bare = path.partition(b"?")[0]
    return b";" in bare or (merges and not normalizer("DECODE_AND_MERGE_SLASHES")(bare).strip(b"/"))


@pytest.mark.parametrize("mode", ENVOY_MODES)
def test_paths(envoy: dict[str, int], mode: str) -> None:
    normalize = normalizer(mode)
    compared = 0
    for path in paths():
        try:
            ours = normalize(path)
        except ProtocolError:
            ours = b""
        if intended(path, mode != "BASE"):
            continue
        status, headers, _ = raw_request(envoy[mode], path)
        theirs = headers.get(b"x-path", b"") if status != 400 else b""
        assert ours == theirs, path
        compared += 1
    assert compared > 200


def test_headers(envoy: dict[str, int]) -> None:
    cases = [
        [],
        ["a"],
        ["b"],
        ["a", "b"],
        ["b", "a"],
        ["b", "c"],
        ["b,c"],
        ["p1", "q"],
        ["q", "p1"],
        ["r1"],
        ["z", "r22"],
        [""],
    ]
    for name, said, _ in HEADER_MATCHES:
        answers = table(route("yes", RouteMatch(headers=(said,)), action=DirectResponse(200, "yes")))
        select = Router.compile([answers]).selector(HttpManager(route_table="http.80"))
        for values in cases:
            if name == "joined" and values == ["b", "c"]:
                continue  # Istio's text joins the values; Envoy 1.40 looks at each.
            lines = [f"{said.name}: {value}".encode() for value in values]
            _, _, body = raw_request(envoy["BASE"], b"/headers/" + name.encode(), *lines)
            headers = Headers.of((said.name.encode(), value.encode()) for value in values)
            matched = isinstance(select(RequestHead(b"GET", b"/", b"e", headers)), RouteEntry)
            assert matched == (body == b"yes"), (name, values)


def test_redirects(envoy: dict[str, int]) -> None:
    for index, (redirect, _) in enumerate(REDIRECTS):
        select = Router.compile([table(route("r", action=redirect))]).selector(HttpManager(route_table="http.80"))
        for host in (b"e", b"e:80", b"e:443", b"e:8080", b"E", b"[::1]:80"):
            target = b"/redirect/%d/x?q=1" % index
            head = RequestHead(b"GET", target, host)
            entry = select(head)
            assert not isinstance(entry, Reply)
            status, headers, _ = raw_request(envoy["BASE"], target, host=host)
            reply = entry.reply(gateway_exchange(head))
            assert (reply.status, dict(reply.headers)[b"location"]) == (status, headers[b"location"]), (redirect, host)
