"""Compares IP addresses with the address blocks (CIDR) of policies. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import NamedTuple

from meshd.caches import put_or_reset
from meshd.errors import ConfigError

_MAX_CACHED_ADDRESSES = 1024
"""The number of addresses whose result is cached, because every request of a connection needs it again."""

_MAX_ADDRESS_LENGTH = 64
"""The maximum number of characters in an address, including the zone."""


def compile_blocks(blocks: Iterable[str]) -> Callable[[str], bool]:
    """A predicate that tells whether an address (an IP literal) is in one of the blocks. Other texts are in no block.

    Raises:
        ConfigError: a block is neither an address nor a CIDR range.
    """
    masks = list(map(_mask, blocks))
    cache: dict[str, bool] = {}

    def contains(host: str) -> bool:
        known = cache.get(host)
        if known is not None:
            return known
        result = _contains(masks, host)
        if len(host) <= _MAX_ADDRESS_LENGTH:
            put_or_reset(cache, host, result, _MAX_CACHED_ADDRESSES)
        return result

    return contains


def read_block(block: str) -> IPv4Network | IPv6Network:
    """Read a block in the form of policies. An IPv4-mapped block, such as ``::ffff:10.0.0.1``, becomes IPv4.

    Raises:
        ConfigError: the text is neither an address nor a CIDR range.
    """
    try:
        network = ip_network(block, strict=False)
    except ValueError as error:
        raise ConfigError(
            f"{block!r} is not an address block; expected 10.0.0.0/8, 2001:db8::/32 or one address"
        ) from error
    if isinstance(network, IPv6Network) and (mapped := network.network_address.ipv4_mapped) is not None:
        return IPv4Network((mapped, network.prefixlen - 96))
    return network


class _Mask(NamedTuple):
    version: int
    netmask: int
    network: int


def _mask(block: str) -> _Mask:
    network = read_block(block)
    return _Mask(network.version, int(network.netmask), int(network.network_address))


def _contains(masks: list[_Mask], host: str) -> bool:
    try:
        address: IPv4Address | IPv6Address = ip_address(host.partition("%")[0])
    except ValueError:
        return False
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    number = int(address)
    return any(version == address.version and number & mask == network for version, mask, network in masks)
