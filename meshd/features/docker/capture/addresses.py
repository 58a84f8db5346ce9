"""Chooses the gateway's addresses in the network of a project. Pure.

Docker assigns the lowest free address, even if a container that has not started has it in ``ipv4_address``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from ipaddress import ip_address, ip_network
from itertools import chain
from typing import Final

from meshd.errors import MeshdError
from meshd.features.docker.capture.containers import OWNER, Summary

FIELDS: Final = {4: "IPv4Address", 6: "IPv6Address"}


def fixed_addresses(summaries: Iterable[Summary], networks: Iterable[Summary]) -> dict[str, frozenset[str]]:
    """The addresses that the containers of users ask for, also the stopped ones, by the name of the network."""
    ids = {each["Name"]: each["Id"] for each in networks}
    fixed: dict[str, frozenset[str]] = {}
    settings = (each.get("NetworkSettings") or {} for each in summaries if OWNER not in each["Labels"])
    for key, endpoint in (item for each in settings for item in (each.get("Networks") or {}).items()):
        if wanted := frozenset(_canonical(map((endpoint.get("IPAMConfig") or {}).get, FIELDS.values()))):
            # Before its first start, a container may name a network by the beginning of its ID.
            name = key if key in ids else next((each for each in ids if ids[each].startswith(key)), key)
            fixed[name] = wanted.union(fixed.get(name, ()))
    return fixed


def address_choices(network: Summary, fixed: Collection[str]) -> list[dict[str, str]]:
    """The values for ``IPAMConfig``, in the order of attempts. Docker refuses an address in a subnet that it has chosen.

    Raises:
        MeshdError: the project needs all addresses.
    """
    pools = [each for each in (network.get("IPAM") or {}).get("Config") or () if each.get("Subnet")]
    used = (each.get(field) for each in (network.get("Containers") or {}).values() for field in FIELDS.values())
    taken, chosen = {*fixed, *_canonical(used)}, {}
    for version, field in FIELDS.items():
        if family := [each for each in pools if ip_network(each["Subnet"], strict=False).version == version]:
            addresses = (each for pool in family for each in _addresses(pool, is_lan=network["Driver"] != "bridge"))
            chosen[field] = next((each for each in addresses if each not in taken), "")
    if not all(chosen.values()):
        raise MeshdError("its containers need all addresses: use a larger subnet")
    return [chosen, *({field: each} for field, each in chosen.items() if len(chosen) > 1), {}]


def _addresses(pool: Summary, *, is_lan: bool) -> Iterator[str]:
    subnet = ip_network(pool["Subnet"], strict=False)
    gateway = pool.get("Gateway") or str(subnet.network_address + 1)
    reserved = {
        str(subnet[0]),
        str(subnet[-1]),
        *_canonical((gateway, *(pool.get("AuxiliaryAddresses") or {}).values())),
    }
    # In a LAN, other machines have the addresses that Docker would not assign.
    block = ip_network(pool.get("IPRange") or subnet, strict=False) if is_lan else subnet
    # A project may fix more addresses later. People choose low, round and the very last numbers.
    first = 0 if is_lan else block.num_addresses * 29 // 32 + 1
    addresses = (str(block[each]) for each in chain(range(first, block.num_addresses), reversed(range(first))))
    return (each for each in addresses if each not in reserved)


def _canonical(texts: Iterable[str | None]) -> Iterator[str]:
    for text in filter(None, texts):
        try:
            yield str(ip_address(text.partition("/")[0]))
        except ValueError:
            # Older engines check an address only at the start of its container.
            continue
