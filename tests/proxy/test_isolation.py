"""A route that cannot be loaded refuses its requests, and no later route gets them."""

import pytest

from meshd.errors import ConfigError
from meshd.protocol.snapshot.matches import RouteMatch
from meshd.proxy.isolation import isolate_routes
from tests.support.builders.snapshots import forward, route, table


@pytest.mark.parametrize("part", ["action", "match"])
def test_an_invalid_route_is_replaced(part):
    valid, invalid = route(forward("a"), "/a"), route(forward("b"), "/b")

    def compile_host(host):
        if getattr(host.routes[0], part) == getattr(invalid, part):
            raise ConfigError("invalid")

    isolated, errors = isolate_routes(table(valid, invalid).virtual_hosts[0], compile_host)
    first, refusal = isolated.routes
    assert (first, refusal.action.status, len(errors)) == (valid, 503, 1)
    assert refusal.match == (invalid.match if part == "action" else RouteMatch())
