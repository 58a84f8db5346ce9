"""The gateway takes no address that a project needs."""

from __future__ import annotations

from ipaddress import ip_network
from unittest.mock import AsyncMock

import pytest

from meshd.errors import MeshdError
from meshd.features.docker.capture.addresses import address_choices, fixed_addresses
from meshd.features.docker.capture.containers import OWNER
from meshd.features.docker.capture.gateway import DockerGateway
from meshd.features.docker.capture.settings import DockerSettings
from tests.support.builders.containers import NETWORKS, container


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


@pytest.mark.parametrize(("driver", "address"), [("bridge", "10.0.0.233"), ("macvlan", "10.0.0.65")])
def test_in_a_lan_the_gateway_takes_only_an_address_that_docker_would_assign(driver, address):
    pool = {"Subnet": "10.0.0.1/24", "IPRange": "10.0.0.65/27", "Gateway": "10.0.0.64"}
    assert address_choices(network(pool, {}, driver=driver), ()) == [{"IPv4Address": address}, {}]


def test_one_full_subnet_is_an_error_and_none_leaves_the_choice_to_docker():
    with pytest.raises(MeshdError, match="larger subnet"):
        address_choices(network({"Subnet": "10.0.0.0/30"}, {"Subnet": "fd00::/64"}), {"10.0.0.2"})
    assert address_choices({"Driver": "bridge"}, ())[0] == {}


def test_the_gateway_does_not_avoid_its_own_address():
    def summary(address, **labels):
        return {"Labels": labels, "NetworkSettings": {"Networks": {"a": {"IPAMConfig": {"IPv6Address": address}}}}}

    summaries = [summary("FD00:0::1"), summary("x"), summary("fd00::2", **{OWNER: ""}), summary("fd00::3")]
    assert fixed_addresses(summaries, ()) == {"a": {"fd00::1", "fd00::3"}}


def test_a_name_wins_over_an_id_and_an_invalid_address_hides_no_other():
    endpoint = {"IPAMConfig": {"IPv4Address": "x", "IPv6Address": "fd00::1"}}
    summaries = [{"Labels": {}}, {"Labels": {}, "NetworkSettings": {"Networks": {"db": endpoint}}}]
    assert fixed_addresses(summaries, [{"Name": "a", "Id": "db01"}, {"Name": "db", "Id": "02"}]) == {"db": {"fd00::1"}}


@pytest.mark.parametrize(("name", "changes"), [("back", 2), ("b0", 2), ("removed", 0)])
async def test_the_gateway_leaves_a_network_only_for_a_fixed_address_in_it(name, changes):
    summary = {"Labels": {}, "NetworkSettings": {"Networks": {name: {"IPAMConfig": {"IPv4Address": "10.0.0.3"}}}}}
    context = AsyncMock()
    context.engine.inspect_running.return_value = container("gateway", networks={"back": ("10.0.0.3",)})
    context.engine.attempt.return_value = network({"Subnet": "10.0.0.0/24"})
    gateway = DockerGateway("gateway", "", context, DockerSettings(), lambda: None)
    gateway.avoid(fixed_addresses([summary], NETWORKS))
    await gateway._connect("gateway", frozenset({"back"}))
    assert sum(each.args[0] == "POST" for each in context.engine.attempt.call_args_list) == changes
