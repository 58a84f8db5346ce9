"""A filter that protocol detection does not know prevents the forwarding of a request as TCP."""

import pytest

from meshd.protocol.snapshot.listener import FilterChain, HttpManager
from meshd.protocol.snapshot.tracing import Tracing
from meshd.proxy.downstream.detection import _needs_http


@pytest.mark.parametrize(("filters", "expected"), [((object(),), True), ((Tracing("a", None),), False)])
def test_an_unknown_filter_needs_http_also_if_both_chains_have_it(filters, expected):
    assert _needs_http(HttpManager("a", filters=filters), FilterChain("a", filters=filters)) == expected
