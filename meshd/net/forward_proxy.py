"""Decides from ``HTTPS_PROXY`` and ``NO_PROXY`` which of meshd's own calls use a forward proxy. Pure.

``HTTP_PROXY`` is not read, because on the machines of a mesh it usually names a sidecar.

Source: Go's ``golang.org/x/net/http/httpproxy``, which istiod and lego use. ``urllib`` lacks its address ranges.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import unquote_to_bytes, urlsplit

import attrs

from meshd.errors import ConfigError
from meshd.net.address import Address

PROXY_VARIABLES: Final = ("HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy")
_ALWAYS_DIRECT: Final = ("localhost", "127.0.0.0/8", "::1", ".svc", ".cluster.local")
"""A forward proxy cannot reach these."""
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}


@attrs.frozen
class ProxyServer:
    """A parsed ``HTTPS_PROXY``. ``login`` is ``USER:PASSWORD``, or empty."""

    address: Address
    has_tls: bool = False
    login: bytes = attrs.field(default=b"", repr=False)


@attrs.frozen
class ForwardProxy:
    """The settings of a process. The URL is parsed for each call, so an invalid one fails only the calls that need it."""

    url: str = attrs.field(default="", repr=False)
    no_proxy: str = ""
    is_own: Callable[[Address], bool] = lambda _address: False
    """Whether this process listens at an address. A sidecar may inherit the variables of its application."""

    @classmethod
    def read(
        cls, environ: Mapping[str, str], is_own: Callable[[Address], bool] = lambda _address: False
    ) -> ForwardProxy:
        """Read the variables. Those in capitals win."""
        url, lower_url, no_proxy, lower_no_proxy = (environ.get(name, "").strip() for name in PROXY_VARIABLES)
        return cls(url or lower_url, no_proxy or lower_no_proxy, is_own)

    def applies_to(self, target: Address) -> bool:
        """Whether there is a proxy, and no exception for this server."""
        entries = (*_ALWAYS_DIRECT, *self.no_proxy.lower().replace(",", " ").split())
        return bool(self.url) and not any(_matches(entry, target) for entry in entries)

    def server_for(self, target: Address) -> ProxyServer | None:
        """The proxy for an HTTPS server; None for a direct connection.

        Raises:
            ConfigError: the URL of the proxy is invalid. The error does not repeat it, because of its password.
        """
        if not self.applies_to(target):
            return None
        problem = "HTTPS_PROXY is invalid: expected http://[USER:PASSWORD@]HOST:PORT or https://..., with a percent-encoded password"
        try:
            parts = urlsplit(self.url if "://" in self.url else f"http://{self.url}")
            default_port = _DEFAULT_PORTS[parts.scheme]
            address = Address(parts.hostname or "", parts.port or default_port)
            login = unquote_to_bytes(f"{parts.username}:{parts.password or ''}") if parts.username else b""
        except (ValueError, KeyError):
            raise ConfigError(problem) from None
        if not address.host or "@" in parts.path + parts.query + parts.fragment:
            raise ConfigError(problem)
        return ProxyServer(address, parts.scheme == "https", login)


def _matches(entry: str, target: Address) -> bool:
    """Whether an entry of ``NO_PROXY`` covers a server."""
    if entry.count(":") == 1 or "]:" in entry:
        entry, _, port = entry.rpartition(":")
        if port != str(target.port):
            return False
    if entry == "*":
        return True
    host = target.host.lower().removesuffix(".")
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        domain = entry.removeprefix("*").removesuffix(".")
        return host.endswith(domain) if domain.startswith(".") else f".{host}".endswith(f".{domain}")
    try:
        return address in ipaddress.ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        return False
