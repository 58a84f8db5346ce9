"""`:PORT` reaches a server at either loopback address."""

import attrs
import pytest

from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.loopback import with_both_loopbacks
from meshd.errors import ConnectionRefused
from meshd.net.address import Address

IPV4, IPV6 = Address("127.0.0.1", 5173), Address("::1", 5173)


@attrs.frozen
class FakeNetwork:
    """``MemoryNetwork`` has only one loopback address."""

    servers: list[Address]

    async def connect(self, address, *, source=""):
        if address not in self.servers:
            raise ConnectionRefused(str(address))
        return address


@pytest.mark.parametrize(
    ("ports", "servers", "reached"),
    [({5173}, [IPV6], IPV6), ({5173}, [IPV6, IPV4], IPV4), ({5173}, [], None), ({3000}, [IPV6], None)],
)
async def test_requests_and_checks_find_the_same_server(ports, servers, reached):
    network = FakeNetwork(servers)
    deps = ProcessDependencies(*[None] * 4)  # type: ignore[arg-type]
    deps = attrs.evolve(deps, network=network, listens=servers.__contains__)
    deps = with_both_loopbacks(deps, ports)
    assert deps.listens(IPV4) == (reached is not None)
    if reached is None:
        with pytest.raises(ConnectionRefused, match=r"127\.0\.0\.1"):
            await deps.network.connect(IPV4)
    else:
        assert await deps.network.connect(IPV4) == reached
