"""Tells whether the firewall rules of this thread's network have changed, without a child process. Linux only.

nftables counts its transactions, also those of ``iptables-nft``. ``iptables-legacy`` has no such number, so a hash of
its tables replaces it.

Source: ``linux/netfilter/nf_tables.h``, ``linux/netfilter_ipv4/ip_tables.h`` and ``linux/netfilter_ipv6/ip6_tables.h``.
"""

from __future__ import annotations

import ctypes
import os
import socket
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from meshd.net.linux import NETLINK_HEADER, netlink_attributes

NETLINK_NETFILTER: Final = 12
_NEW_GENERATION, _GET_GENERATION, _GENERATION_ID = 0xA0F, 0xA10, 1
_GET_INFO, _GET_ENTRIES = 64, 65
_INFO: Final = struct.Struct("=32s48xI")
_ENTRIES: Final = struct.Struct("=32sI4x")
"""Both have the name of a table and the size of its entries."""
_COUNTERS: Final = bytes(16)
"""The end of an entry. Its matches and its target follow."""


class _Family(NamedTuple):
    names_file: str
    number: socket.AddressFamily
    level: int
    entry: struct.Struct
    """It reads the distance to the next entry."""


_FAMILIES: Final = (
    _Family("ip_tables_names", socket.AF_INET, socket.IPPROTO_IP, struct.Struct("=90xH20x")),
    _Family("ip6_tables_names", socket.AF_INET6, socket.IPPROTO_IPV6, struct.Struct("=142xH24x")),
)


class RuleVersion(NamedTuple):
    """Equal versions have equal rules."""

    generation: int
    """Each transaction of nftables adds 1."""
    legacy_hash: int = 0


def read_rule_version(network_directory: Path) -> RuleVersion | None:
    """None if the kernel does not tell it now. ``network_directory`` is ``/proc/thread-self/net``."""
    with suppress(OSError):
        tables = (_read_table(each, name) for each in _FAMILIES for name in _list_tables(network_directory, each))
        return RuleVersion(_read_generation(), hash(tuple(tables)))
    return None


def _read_generation() -> int:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as kernel:  # type: ignore[attr-defined, unused-ignore]
        kernel.send(NETLINK_HEADER.pack(NETLINK_HEADER.size + 4, _GET_GENERATION, 1, 0, 0) + bytes(4))
        response = kernel.recv(1024)
    if NETLINK_HEADER.unpack_from(response)[1] != _NEW_GENERATION:
        # This kernel has no nftables.
        return 0
    return int.from_bytes(netlink_attributes(response[NETLINK_HEADER.size + 4 :])[_GENERATION_ID])


def _list_tables(network_directory: Path, family: _Family) -> list[bytes]:
    """Reading another legacy table would create it."""
    with suppress(FileNotFoundError):
        return (network_directory / family.names_file).read_bytes().split()
    return []


def _read_table(family: _Family, name: bytes) -> bytes:
    """The entries of a legacy table, without their counters."""
    with socket.socket(family.number, socket.SOCK_DGRAM) as sock:
        _, size = _INFO.unpack(_get_option(sock, family.level, _GET_INFO, _INFO.pack(name, 0)))
        entries = _get_option(sock, family.level, _GET_ENTRIES, _ENTRIES.pack(name, size) + bytes(size))
    start = _ENTRIES.size
    while start < len(entries):
        end = start + family.entry.size
        entries[end - len(_COUNTERS) : end] = _COUNTERS
        start = max(end, start + family.entry.unpack_from(entries, start)[0])
    return bytes(entries)


def _get_option(sock: socket.socket, level: int, option: int, request: bytes) -> bytearray:
    # Python's getsockopt cannot pass a request to the kernel.
    data, size = bytearray(request), ctypes.c_int(len(request))
    buffer = (ctypes.c_char * len(data)).from_buffer(data)
    if ctypes.CDLL(None, use_errno=True).getsockopt(sock.fileno(), level, option, buffer, ctypes.byref(size)):
        raise OSError(error := ctypes.get_errno(), os.strerror(error))
    return data
