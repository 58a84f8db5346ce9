"""The conditions of a route or a rule, besides the path."""

from meshd.net.http.headers import RequestHead
from meshd.policy.matchers import compile_conditions
from meshd.protocol.snapshot.matches import QueryMatch, RouteMatch
from tests.support.builders.snapshots import exact


def test_the_method_and_the_query():
    holds = compile_conditions(RouteMatch(method=exact("GET")[0], query=(QueryMatch("a", *exact("b")),)))
    assert not holds(RequestHead(b"GET", b"/", b"a"))
    assert [bool(holds(RequestHead(each, b"/?a=b", b"a"))) for each in (b"GET", b"PUT")] == [True, False]
