"""Checks whether an identity matches the proxy's settings, is not expired and belongs to the same mesh. Pure."""

from __future__ import annotations

from typing import Final

from meshd.agent.settings import AgentConfig
from meshd.certs.renewal import Freshness
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.roots import TrustBundle
from meshd.errors import IdentityError

EXPIRED: Final = "the certificate has expired"
"""The problem of an identity that has no other one."""


def identity_problem(
    identity: Identity, config: AgentConfig, now: float, *, any_name: bool = False, of_node: bool = False
) -> str:
    """Return why it cannot be used, "" if it can. ``any_name``: ignore the configured name. ``of_node``: for a node agent."""
    try:
        spiffe = SpiffeId.parse(identity.spiffe_id)
        roots = TrustBundle.of(spiffe.trust_domain, identity.bundle_pem).roots
        configured_roots = TrustBundle.of("", config.trust_bundle).roots if config.trust_bundle else roots
    except IdentityError as error:
        return str(error)
    if of_node:
        has_name = bool(spiffe.node) and config.node in ("", spiffe.node)
    else:
        has_name = config.namespace in ("", spiffe.namespace) and config.service_account in ("", spiffe.service_account)
    if not (any_name or has_name):
        return f"it is {spiffe}"
    if set(roots).isdisjoint(configured_roots):
        return "the certificate is from another mesh: it does not match the trust bundle"
    # A certificate that is not valid *yet* is accepted, because the clock of a machine is often set only after its
    # start.
    freshness = config.rotation.freshness(identity.not_before, identity.not_after, now)
    return EXPIRED if freshness == Freshness.EXPIRED else ""
