"""The RBAC filter that refuses other machines at the sites of ``localhost``, as ``policy/localhost.py`` does. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from meshd.envoy.filters.rbac import ConnectionOrigin, RuleWriter, cidr, denied_by, rbac_filter
from meshd.envoy.filters.rbac_matchers import PERMISSIONS
from meshd.envoy.values import Json, string_matcher
from meshd.policy.localhost import LOCAL_AUTHORITY, LOOPBACK_ENTRY, NAME, REASON
from meshd.protocol.snapshot.filters import AuthorizationRule, LocalSites, Source
from meshd.protocol.snapshot.matches import StringMatch

CLAIMED_CLIENT: Final = "meshd-claimed-client"
"""Keeps the values of a gateway's untrusted ``x-real-ip`` and ``forwarded`` for this filter. Route tables remove it."""


def local_sites_filters(spec: LocalSites, origin: ConnectionOrigin) -> list[Json]:
    """The HTTP filter, or the network filter."""

    def has_host(match: StringMatch) -> Json:
        if origin.http:
            return {"header": {"name": ":authority", "string_match": string_matcher(match)}}
        return {"requested_server_name": string_matcher(match)}

    is_local_site = [has_host(LOCAL_AUTHORITY), PERMISSIONS.any_of([*map(has_host, spec.hosts)])]

    def policy(destination: Json, clients: Sequence[str]) -> Json:
        others = (Source(not_ip_blocks=tuple(clients)), Source(not_remote_ip_blocks=tuple(clients)))
        written = RuleWriter(origin, denies=True).policy(AuthorizationRule(sources=others))
        return written | {"permissions": [PERMISSIONS.all_of([*is_local_site, destination])]}

    # Envoy cannot compare the two addresses of a connection, so each address of the machine has its own policy.
    destinations = {address: {"destination_ip": cidr(address)} for address in spec.own_addresses}
    policies = {f"{NAME}-{address}": policy(test, (*spec.clients, address)) for address, test in destinations.items()}
    policies[NAME] = policy(PERMISSIONS.negate(PERMISSIONS.any_of([*destinations.values()])), spec.clients)
    if origin.http and not origin.trusted_hops:
        # The last entry of x-forwarded-for is the peer, which Envoy has appended.
        last_entries = {"x-forwarded-for": "[^,]*", CLAIMED_CLIENT: LOOPBACK_ENTRY}
        names_other = []
        for name, last_entry in last_entries.items():
            only_loopback = {"safe_regex": {"regex": f"({LOOPBACK_ENTRY},)*{last_entry}"}}
            names_other.append({"header": {"name": name, "string_match": only_loopback, "invert_match": True}})
        permission = PERMISSIONS.all_of([*is_local_site, PERMISSIONS.any_of(names_other)])
        policies[f"{NAME}-forwarded"] = {"permissions": [permission], "principals": [{"any": True}]}
    return [rbac_filter(origin, rules={"action": "DENY", "policies": policies})]


def refusal_mapper() -> Json:
    """The entry of a ``local_reply_config`` that explains these refusals."""
    return {"filter": denied_by(NAME), "body": {"inline_string": REASON}}
