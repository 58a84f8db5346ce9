"""The hosts and paths that a request has had."""

from meshd.policy.authz.aliases import all_aliases, remember_url
from tests.support.builders.exchanges import exchange


def test_the_first_path_stays_an_alias_after_each_change():
    request = exchange()
    first = request.request.target
    assert not all_aliases(request)
    for target in (b"/second", b"/third"):
        remember_url(request)
        request.request.target = target
        assert [each.request.target for each in all_aliases(request)] == [first]
