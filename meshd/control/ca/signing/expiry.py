"""Judges the remaining lifetime of the signing CA and its root, for ``meshd check``. Pure.

No certificate is valid longer than the CA certificates above it, so all connections of the mesh fail when the first
of them expires.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.certs.renewal import Rotation
from meshd.durations import describe_duration
from meshd.protocol.messages.health import CONTROL, ERROR, OK, WARNING, Line
from meshd.units import DAYS

ROOT_WARNING_PERIOD: Final = 30 * DAYS
"""All proxies must learn a new root before it can sign, so its warning comes early."""
CA_WARNING_PERIOD: Final = 14 * DAYS
"""The same as for the certificates of gateways. cert-manager renews a certificate earlier than this."""
ERROR_PERIOD: Final = 1 * DAYS

ROOT: Final = "the root certificate of the mesh"
CA: Final = "the CA certificate that signs for the mesh"
INTERMEDIATE: Final = "a certificate between the mesh's CA and its root"
EXPIRY_HINTS: Final = {
    "own": "replace it with `meshd ca rotate --all`; `meshd ca show` shows the progress",
    "files": "replace the files of --ca-dir or --ca-cert; a running control plane loads them",
    "vault": "create a new issuer in Vault's PKI engine, and then run `meshd ca rotate --all`",
}
"""The solution for each kind of source."""
EXPIRED_HINTS: Final = {
    "own": "run `meshd ca rotate prepare` and `meshd ca rotate activate --force`",
    "files": EXPIRY_HINTS["files"],
    "vault": "make sure that Vault is unsealed and has a valid issuer; the control plane's log has Vault's response",
}


@attrs.frozen
class SigningChain:
    """The times of the signing CA, in seconds since the epoch."""

    source: str
    """``own``, ``files`` or ``vault``."""
    begins: float
    ends: float
    chain_ends: float
    """When the first certificate from the CA to its root expires."""
    root_ends: float
    is_root: bool = False


def check_chain(chain: SigningChain, now: float) -> Iterator[Line]:
    """Yield a line for the root, and one for a CA below it."""
    yield _check_expiry(ROOT, chain.root_ends - now, ROOT_WARNING_PERIOD, chain.source)
    if chain.chain_ends < min(chain.ends, chain.root_ends):
        yield _check_expiry(INTERMEDIATE, chain.chain_ends - now, CA_WARNING_PERIOD, chain.source)
    if chain.is_root or chain.ends >= chain.root_ends:
        return
    left = chain.ends - now
    if chain.source != "vault":
        yield _check_expiry(CA, left, CA_WARNING_PERIOD, chain.source)
    elif left < Rotation().alarm * (chain.ends - chain.begins):
        when = f"expires in {describe_duration(left)}" if left > 0 else "has expired"
        yield Line(CONTROL, ERROR, f"{CA} {when}, and Vault has not renewed it", hint=EXPIRED_HINTS["vault"])
    else:
        yield Line(CONTROL, OK, f"{CA} is valid for {describe_duration(left)}, and is renewed automatically")


def expired_line(name: str, source: str) -> Line:
    """Return the line for a CA certificate that has expired."""
    hint = EXPIRED_HINTS.get(source, "run `meshd check` on the control plane's host")
    return Line(CONTROL, ERROR, f"{name} has expired", hint=f"{hint}; then the other machines must join again")


def _check_expiry(name: str, left: float, soon: float, source: str) -> Line:
    if left <= 0:
        return expired_line(name, source)
    if left >= soon:
        return Line(CONTROL, OK, f"{name} is valid for {describe_duration(left)}")
    text = f"{name} expires in {describe_duration(left)}; then all connections in the mesh fail"
    return Line(CONTROL, ERROR if left < ERROR_PERIOD else WARNING, text, hint=EXPIRY_HINTS[source])
