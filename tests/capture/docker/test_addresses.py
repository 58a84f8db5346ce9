"""The gateway takes no address that a project needs."""

from __future__ import annotations

from ipaddress import ip_network

import pytest

from meshd.capture.docker.addresses import address_choices, fixed_addresses
from meshd.capture.docker.containers import OWNER
from meshd.errors import MeshdError


def network(*pools, driver="bridge", **fields):
    return {"Driver": driver, "IPAM": {"Config": pools}, **fields}


@pytest.mark.parametrize("driver", ["bridge", "macvlan"])
@pytest.mark.parametrize("subnet", ["10.0.0.0/29", "10.0.0.0/27"])
def test_each_free_address_is_found_and_no_other(subnet, driver):
    pool, fixed = {"Subnet": subnet, "AuxiliaryAddresses": {"printer": "10.0.0.2"}}, set()
    described = network(pool, driver=driver, Containers={"a": {"IPv4Address": "10.0.0.3/29", "IPv6Address": ""}})
    free = [str(each) for each in ip_network(subnet).hosts()][3:]
    for _ in free:
        fixed.add(address_choices(described, fixed)[0]["IPv4Address"])
    assert fixed == set(free)
    with pytest.raises(MeshdError, match="larger subnet"):
        address_choices(described, fixed)


def test_docker_may_have_chosen_the_subnet_of_each_family():
    ipv4, ipv6 = {"IPv4Address": "10.0.0.233"}, {"IPv6Address": "fd00::e800:0:0:1"}
    assert address_choices(network({"Subnet": "10.0.0.0/24"}, {"Subnet": "fd00::/64"}), ()) == [
        ipv4 | ipv6,
        ipv4,
        ipv6,
        {},
    ]


def test_the_gateway_does_not_avoid_its_own_address():
    def summary(address, **labels):
        return {"Labels": labels, "NetworkSettings": {"Networks": {"a": {"IPAMConfig": {"IPv6Address": address}}}}}

    assert fixed_addresses([summary("FD00:0::1"), summary("x"), summary("fd00::2", **{OWNER: ""})]) == {"fd00::1"}
