"""The identities that mutual TLS accepts from the other side, as matchers for the names in its certificate (SAN). Pure.

Envoy accepts a peer with one of the listed names, and has no list of exceptions. So the expressions themselves
exclude banned identities.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from meshd.certs.spiffe.id import SCHEME
from meshd.envoy.values import Json, extension
from meshd.protocol.snapshot.addresses import canonical_ip
from meshd.text import exclusion_regex

NODE_AGENTS: Final = "meshd/node/*"
"""The path of node agents, after their trust domain. They are not workloads."""
SERIAL: Final = "meshd.peer_serial"
"""The filter state with the serial number of a client's certificate."""
MATCH_NO_PEER: Final = {"san_type": "URI", "matcher": {"exact": SCHEME}}
"""An empty list would accept every peer, so this name stands for none."""


@attrs.frozen
class Withdrawal:
    """The peers that a secret with an operator's roots no longer accepts, but that may still be connected."""

    generation: int = 0
    """How often the secret has got a new name, because it has withdrawn trust or Envoy has rejected it."""
    serials: frozenset[int] = frozenset()
    remaining_issuers: frozenset[str] | None = None
    """If a CA was removed, the names (RFC 4514) of the others."""


@attrs.frozen
class AcceptedIdentities:
    """The trusted domains and the bans, which a proxy gets with its certificate."""

    domains: tuple[str, ...] = ()
    """Trust domains with known root certificates, besides the mesh's own."""
    banned: frozenset[str] = frozenset()
    """Banned SPIFFE IDs."""
    serials: frozenset[int] = frozenset()
    """The serial numbers of revoked certificates: see ``revoked_certificate_filters``."""
    withdrawals: Mapping[str, Withdrawal] = attrs.field(factory=dict, hash=False)
    """By the name of the secret."""

    def secret_name(self, name: str) -> str:
        """The name under which Envoy requests a secret.

        Envoy checks no open connection again, and keeps a secret that has become invalid. With a new name, it drains
        the connections, and accepts new ones only with the new content.
        """
        withdrawal = self.withdrawals.get(name)
        return name if withdrawal is None else f"{name}#{withdrawal.generation}"

    def without_generations(self, names: Iterable[str]) -> frozenset[str]:
        """The secrets for which ``secret_name`` gives these names."""
        plain_names = {self.secret_name(name): name for name in self.withdrawals}
        return frozenset(plain_names.get(name, name) for name in names)


def revoked_certificate_filters(peers: AcceptedIdentities) -> list[Json]:
    """Network filters before all others of a chain with mesh TLS: they close connections with revoked certificates.

    Envoy verifies certificates by names and hashes, but not by serial numbers. The filters can read the number
    afterwards.
    """
    if not peers.serials:
        return []
    entry = {
        "object_key": SERIAL,
        "factory_key": "envoy.string",
        "format_string": {"text_format_source": {"inline_string": "%DOWNSTREAM_PEER_SERIAL%"}},
        "skip_if_empty": True,
    }
    state = "envoy.extensions.filters.network.set_filter_state.v3.Config"
    # Envoy writes two digits for each byte (BN_bn2hex), so the text can begin with a zero.
    texts = [each.to_bytes((each.bit_length() + 7) // 8).hex() for each in sorted(peers.serials)]
    ids = [{"filter_state": {"key": SERIAL, "string_match": {"exact": each}}} for each in texts]
    policy = {"permissions": [{"any": True}], "principals": ids}
    rules = {"action": "DENY", "policies": {"banned": policy}}
    return [
        extension("envoy.filters.network.set_filter_state", state, on_downstream_tls_handshake=[entry]),
        extension(
            "envoy.filters.network.rbac",
            "envoy.extensions.filters.network.rbac.v3.RBAC",
            stat_prefix="banned",
            rules=rules,
        ),
    ]


def spiffe_id_matchers(identities: Iterable[str], peers: AcceptedIdentities) -> list[Json]:
    """The peers with these SPIFFE IDs."""
    matchers = [{"san_type": "URI", "matcher": {"exact": each}} for each in identities if each not in peers.banned]
    return matchers or [MATCH_NO_PEER]


def trust_domain_matchers(trust_domains: Iterable[str], peers: AcceptedIdentities) -> list[Json]:
    """Any workload of these trust domains."""
    matchers = []
    for domain in dict.fromkeys(trust_domains):
        start = f"{SCHEME}{domain}/"
        excluded = {each.removeprefix(start) for each in peers.banned if each.startswith(start)}
        pattern = re.escape(start) + exclusion_regex({NODE_AGENTS, *excluded})
        matchers.append({"san_type": "URI", "matcher": {"safe_regex": {"regex": pattern}}})
    return matchers or [MATCH_NO_PEER]


def subject_alt_name_matchers(names: Iterable[str]) -> list[Json]:
    """Certificates from outside the mesh for one of these hosts, addresses, URIs or email addresses."""
    return [{"san_type": _san_type(each), "matcher": {"exact": each}} for each in names]


def _san_type(name: str) -> str:
    if not canonical_ip(name):
        return "URI" if ":" in name or "/" in name else "EMAIL" if "@" in name else "DNS"
    return "IP_ADDRESS"
