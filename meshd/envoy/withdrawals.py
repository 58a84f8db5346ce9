"""Refuses requests on the open connections of clients that were revoked, or whose CA was removed. Pure.

Envoy drains such a connection, but serves one more request on it. Only new routes still reach it. So each connection
records its certificate and its secret's generation, and the first routes refuse the affected ones. The status is 421,
because a client that is refused by mistake may repeat the request on a new connection.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.envoy.formats import escape_format
from meshd.envoy.sans import AcceptedIdentities, Withdrawal
from meshd.envoy.tls import roots_of_clients, trust_source
from meshd.envoy.values import Json, extension
from meshd.protocol.snapshot.listener import FilterChain
from meshd.text import exclusion_regex

CLIENT_STATE_FILTER: Final = "meshd.client"
MAX_SERIALS: Final = 500
MAX_ISSUERS_LENGTH: Final = 1000
"""They keep an expression below ``MAX_REGEX_SIZE``. With more, all earlier connections with a certificate are refused."""
_SECRET, _GENERATION, _SERIALS, _ISSUER = (
    f"meshd.client.{each}" for each in ("secret", "generation", "serials", "issuer")
)


def client_state_filters(chain: FilterChain, peers: AcceptedIdentities) -> list[Json]:
    """The network filter that records a client's certificate, for chains with an operator's roots or lists."""
    if chain.tls is None or chain.http is None:
        return []
    secret = roots_of_clients(chain.tls)
    if trust_source(secret) is None:
        return []
    values = {
        _SECRET: escape_format(secret),
        _GENERATION: str(peers.withdrawals.get(secret, Withdrawal()).generation),
        _SERIALS: "%DOWNSTREAM_PEER_CHAIN_SERIALS%",
        _ISSUER: "%DOWNSTREAM_PEER_ISSUER%",
    }
    entries = [
        {
            "object_key": key,
            "factory_key": "envoy.string",
            "format_string": {"text_format_source": {"inline_string": text}, "omit_empty_values": True},
            "skip_if_empty": True,
        }
        for key, text in values.items()
    ]
    kind = "envoy.extensions.filters.network.set_filter_state.v3.Config"
    return [extension(CLIENT_STATE_FILTER, kind, on_downstream_tls_handshake=entries)]


def with_refusals(configuration: Json, chains: Iterable[FilterChain], peers: AcceptedIdentities) -> Json:
    """A route configuration that first refuses the former clients of these chains."""
    secrets = {roots_of_clients(chain.tls) for chain in chains if chain.tls is not None}
    routes: list[Json] = []
    for secret in sorted(secrets & peers.withdrawals.keys()):
        routes += _refusing_routes(secret, peers.withdrawals[secret])
    if not routes:
        return configuration
    hosts = [host | {"routes": [*routes, *host.get("routes", ())]} for host in configuration["virtual_hosts"]]
    return configuration | {"virtual_hosts": hosts}


def _refusing_routes(secret: str, withdrawal: Withdrawal) -> Iterator[Json]:
    is_earlier = [
        {"key": _SECRET, "string_match": {"exact": secret}},
        _state_matches(_GENERATION, exclusion_regex({str(withdrawal.generation)})),
    ]
    for is_affected in _affected_clients(withdrawal):
        yield {
            "name": "meshd.withdrawn-certificate",
            "match": {"prefix": "", "filter_state": [*is_earlier, is_affected]},
            "direct_response": {
                "status": 421,
                "body": {"inline_string": "the client certificate must be verified again"},
            },
        }


def _affected_clients(withdrawal: Withdrawal) -> Iterator[Json]:
    issuers = withdrawal.remaining_issuers
    is_too_large = len(withdrawal.serials) > MAX_SERIALS or sum(map(len, issuers or ())) > MAX_ISSUERS_LENGTH
    if is_too_large or issuers == frozenset():
        yield _state_matches(_SERIALS, ".+")
        return
    if withdrawal.serials:
        numbers = "|".join(f"{each:x}" for each in sorted(withdrawal.serials))
        yield _state_matches(_SERIALS, f"(?i)(.*,)?0*({numbers})(,.*)?")
    if issuers:
        yield _state_matches(_ISSUER, exclusion_regex(issuers))


def _state_matches(key: str, pattern: str) -> Json:
    return {"key": key, "string_match": {"safe_regex": {"regex": pattern}}}
