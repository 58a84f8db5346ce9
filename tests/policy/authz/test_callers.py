"""Rules that the compiler evaluates for a known caller."""

import pytest

from meshd.policy.authz.callers import KnownCaller
from meshd.protocol.snapshot.filters import AuthorizationRule, Source


@pytest.mark.parametrize(
    ("address", "block", "expected"),
    [("", "0.0.0.0/0", True), ("", "127.0.0.0/8", True), ("", "10.0.0.0/8", False), ("10.0.0.1", "127.0.0.0/8", False)],
)
def test_a_caller_without_an_address_counts_as_local(address, block, expected):
    """Otherwise it would pass a DENY rule for all addresses."""
    caller = KnownCaller("cluster.local/ns/default/sa/web", address)
    assert caller.matches(AuthorizationRule((Source(ip_blocks=(block,)),))) == expected
