"""Decides whether the control plane still accepts a client's certificate. The handshake may have been long ago."""

from __future__ import annotations

from functools import lru_cache

from meshd.certs.x509.crl import Revocations, read_lists
from meshd.control.api.requests import Caller, Refusal
from meshd.control.ca.authority import Authority
from meshd.control.ca.signing.rotation import PROPAGATION_TIME
from meshd.errors import IdentityError, LinkFault
from meshd.protocol.messages.intercepts import is_intercept, is_intercept_serial, serial_prefix


def certificate_refusal(authority: Authority, caller: Caller) -> Refusal | None:
    """Return why a certificate is no longer accepted: 403 for a ban or revocation, 401 if a new one would help.

    The name that the caller gives itself can only take rights away.
    """
    identity, chain, now = caller.spiffe, caller.chain, authority.wall_clock()
    if identity is None:
        return None
    if identity.trust_domain != authority.trust_domain:
        return Refusal(403, "other_mesh", f"{identity} belongs to another mesh").with_link_fault(
            LinkFault.CERTIFICATE_REFUSED
        )
    is_bound = is_intercept_serial(caller.serial) or is_intercept(caller.node)
    if is_bound and not (is_intercept(caller.node) and caller.serial.startswith(serial_prefix(caller.node))):
        return Refusal(403, "intercept_only", "the certificate and the name of an intercept are valid only together")
    try:
        authority.bans.check(str(identity), node=identity.node or caller.node, serial=caller.serial)
    except IdentityError as error:
        return Refusal(403, "banned", str(error)).with_link_fault(LinkFault.BANNED)
    if (lists := authority.bundle.revocations) and (problem := _revocation_problem(chain, lists)):
        return Refusal(403, "banned", problem)
    if caller.certificate_expiry <= now:
        message = "the client certificate has expired since the connection was opened"
        return Refusal(401, "certificate_expired", message).with_link_fault(LinkFault.EXPIRED)
    # Connected proxies need this time to replace their certificates.
    if abs(now - authority.removed_roots.get(chain[-1], now)) > PROPAGATION_TIME:
        return Refusal(401, "certificate_expired", "the root of the client certificate is no longer trusted")
    return None


@lru_cache(maxsize=1 << 14)
def _revocation_problem(chain: tuple[bytes, ...], lists: str) -> str:
    try:
        Revocations(read_lists(lists), strict=False).check(chain, 0.0)
    except IdentityError as error:
        return str(error)
    return ""
