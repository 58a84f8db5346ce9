"""A request keeps the variant of an inserted filter that its route had at the first step."""

from types import SimpleNamespace

from meshd.policy.inserted import route_variant_steps
from meshd.request.exchange import NamedFilter
from tests.support.builders.exchanges import exchange
from tests.support.builders.snapshots import forward, route


def test_a_later_route_does_not_skip_a_step():
    check, request = NamedFilter("check", SimpleNamespace(request=lambda _: "refused")), exchange()
    first, second = route_variant_steps("a", {"": (check, check), "disabled": ()})
    first.item.request(request)
    request.route = route(forward("b"), variants=(("a", "disabled"),))
    assert second.item.request(request) == "refused"
