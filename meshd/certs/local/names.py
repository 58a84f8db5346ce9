"""The host names that no public CA serves. Pure."""

from __future__ import annotations

from typing import Final

LOCALHOST: Final = "localhost"
LOCAL_DOMAINS: Final = (
    *("alt", "corp", "example", "home", "home.arpa", "internal", "invalid"),
    *("lan", "local", "localdomain", LOCALHOST, "test"),
)
"""The domains that are not in the public DNS: RFC 6761, 6762 (appendix G), 8375 and 9476."""
_SUFFIXES: Final = tuple(f".{domain}" for domain in LOCAL_DOMAINS)
_SERVICE_SUFFIX: Final = ".svc.cluster.local"


def is_localhost(host: str) -> bool:
    """Whether browsers resolve a name to their own machine (RFC 6761, section 6.3)."""
    return host == LOCALHOST or host.endswith(f".{LOCALHOST}")


def is_own_machine(host: str) -> bool:
    """Whether a name or an address means the client's own machine."""
    host = host.lower().rstrip(".").strip("[]")
    return is_localhost(host) or host == "::1" or (host.startswith("127.") and host.replace(".", "").isdecimal())


def is_local_name(host: str) -> bool:
    """Whether the local CA can issue a certificate for a host."""
    if host.endswith(_SERVICE_SUFFIX):
        # The clients of a service expect the mesh's CA, or that of the cluster.
        return False
    # Clients refuse a wildcard for a whole top-level domain, such as *.localhost.
    return host == LOCALHOST or host.removeprefix("*.").endswith(_SUFFIXES)


def needs_local_ca(host: str, *, has_private_acme: bool) -> bool:
    """Whether a host gets its automatic certificate from the local CA, and not by an ACME order.

    A private ACME server can verify private names, but it resolves ``localhost`` to its own machine.
    """
    return is_local_name(host) and (is_localhost(host) or not has_private_acme)
