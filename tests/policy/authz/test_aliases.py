"""The hosts and paths that a request has had."""

from types import SimpleNamespace

from meshd.policy.authz.aliases import all_aliases, current_route, remember_url
from meshd.policy.authz.rules import _literal_aliases
from meshd.protocol.snapshot.matches import Direction
from tests.support.builders.exchanges import exchange


def test_the_first_path_stays_an_alias_after_each_change():
    request = exchange()
    first = request.request.target
    assert not all_aliases(request)
    for target in (b"/second", b"/third"):
        remember_url(request)
        request.request.target = target
        assert [each.request.target for each in all_aliases(request)] == [first]


def test_an_outbound_filter_leaves_the_new_route_to_its_action():
    request = SimpleNamespace(reroute=True, connection=SimpleNamespace(direction=Direction.OUTBOUND), route="first")
    assert current_route(request) == "first"


def test_a_subject_that_is_no_request_has_no_aliases():
    assert _literal_aliases(object()) == all_aliases(object()) == ()
