"""How a process without privileges connects to its own machine from the address of another one. Pure.

``IP_TRANSPARENT`` needs a capability, which Pod Security forbids. So the socket uses an address of a reserved range
that ``meshd capture`` has added to the machine. This address differs from the wanted one only in its first byte. The
hop limit of the packets contains that byte, and a NAT rule puts it back (``capture/iptables.py``).

The ranges are not those of loopback, so no application trusts a connection that the rules did not translate.
"""

from __future__ import annotations

from functools import lru_cache
from ipaddress import ip_address
from typing import Final, NamedTuple


class SourceRange(NamedTuple):
    """A reserved range with a prefix of one byte."""

    first_byte: int
    is_ipv6: bool
    caller_bytes: tuple[int, ...]
    """The first bytes of all unicast addresses, without loopback. The private ones come first, as their rules do."""
    unknown_caller: str
    """Stands for a caller that has no usable address of this family."""

    @property
    def cidr(self) -> str:
        """The reserved range."""
        return self.cidr_of(self.first_byte)

    def cidr_of(self, first_byte: int) -> str:
        """All addresses of the family that begin with this byte."""
        return f"{first_byte:02x}00::/8" if self.is_ipv6 else f"{first_byte}.0.0.0/8"


IPV4_SOURCES: Final = SourceRange(
    254,
    is_ipv6=False,
    caller_bytes=tuple(dict.fromkeys((172, 10, 192, *range(1, 127), *range(128, 224), *range(240, 254)))),
    unknown_caller="192.0.0.8",  # The dummy address of RFC 7600.
)
IPV6_SOURCES: Final = SourceRange(
    0x04,
    is_ipv6=True,
    caller_bytes=(0xFD, 0xFC, *range(0x20, 0x40), 0x00, 0x01),
    unknown_caller="100::8",  # In the discard prefix of RFC 6666.
)


class ForeignSource(str):
    """A ``source`` for ``Network.connect`` that need not be an address of this machine."""

    __slots__ = ()

    @classmethod
    def of(cls, caller: str, destination: str) -> ForeignSource:
        """The address that the program at ``destination`` should see for a caller."""
        sources = _range_for(destination)
        is_usable = _range_for(caller) is sources and not caller.startswith("::")
        is_usable = is_usable and _packed(caller)[0] in sources.caller_bytes
        return cls(caller if is_usable else sources.unknown_caller)

    def encoded(self) -> EncodedSource:
        """The settings of its socket."""
        packed = _packed(str(self))
        return EncodedSource(bytes((_range_for(self).first_byte,)) + packed[1:], packed[0])


class EncodedSource(NamedTuple):
    """The two parts from which the rules restore an address."""

    packed: bytes
    hop_limit: int


@lru_cache(maxsize=64)
def _packed(host: str) -> bytes:
    return ip_address(host).packed


def _range_for(host: str) -> SourceRange:
    return IPV6_SOURCES if ":" in host else IPV4_SOURCES
