"""What ``meshd intercept`` says about the port of its process."""

import pytest

from meshd.app.proxy.intercept import port_lines
from meshd.app.proxy.port_choice import PortProtocol, PortReport
from meshd.net.address import Address


@pytest.mark.parametrize(
    ("protocol", "warning"),
    [("http", ""), ("http2", ""), ("tls", "speaks TLS"), ("tcp", "speaks no HTTP"), ("unknown", "has not answered")],
)
def test_it_names_the_port_and_warns_unless_that_speaks_http(protocol, warning):
    first, *warnings = port_lines(PortReport(Address("127.0.0.1", 8080), PortProtocol(protocol), (6060,)))
    assert ("127.0.0.1:8080" in first, "also listens at 6060" in first) == (True, True)
    assert [warning in line for line in warnings] == ([True] if warning else [])
