"""RequestAuthentication as Envoy's jwt_authn filter, and the clusters from which it fetches keys. Pure.

A request needs a token only for required rules, but every token in it must be valid. In Istio, a valid token can hide
an invalid one at the place of another issuer; here, each place has its own requirement. Envoy loads the keys of an
issuer through a separate cluster (``keys_cluster``).
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Sequence
from typing import Final
from urllib.parse import urlsplit

from meshd.envoy.filters.rbac_matchers import PAYLOAD
from meshd.envoy.unsupported import check_token_rule
from meshd.envoy.values import Json, duration, extension, non_empty, request_mutation_filter
from meshd.errors import ConfigError
from meshd.net.clients.blocklist import blocked_address_reason
from meshd.policy.jwt.tokens import IN_COOKIE, IN_HEADER, IN_PARAMETER, LocationKey, used_token_locations
from meshd.policy.metadata import TOKENS_NAME
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup, TlsMode, UpstreamTls
from meshd.protocol.snapshot.filters import TokenRule, TokenRules
from meshd.text import to_base64url

JWKS_CACHE_DURATION: Final = 300.0
"""Seconds after which Envoy loads keys again (Istio). An unknown key does not make it load them earlier."""
UNUSABLE_KEY: Final = {
    "kty": "OKP",
    "crv": "Ed25519",
    "kid": "nobody",
    "x": to_base64url(hashlib.sha256(b"the key of nobody").digest()),
}
"""A public key whose private key cannot exist, because it is a digest."""
_PORTS: Final = {"http": 80, "https": 443}
_ALLOW_MISSING: Final[Json] = {"allow_missing": {}}


def jwt_authn_http_filters(spec: TokenRules) -> list[Json]:
    """The HTTP filters. First, they remove headers that only the proxy may set, in any spelling.

    Raises:
        ConfigError: Envoy cannot load the keys of an issuer, or two required rules use the same place.
    """
    providers: Json = {}
    requirements = []
    for number, (indexes, locations) in enumerate(_group_locations(spec.rules)):
        group_providers = {f"rule-{index}-{number}": _provider(spec, index, locations) for index in indexes}
        requirements.append(_requirement([*group_providers], [spec.rules[index] for index in indexes]))
        providers |= group_providers
    jwt_filter = extension(
        TOKENS_NAME,
        "envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication",
        providers=providers,
        rules=[{"match": {"prefix": "/"}, "requires": _all_of(requirements)}],
        bypass_cors_preflight=True,
    )
    return [*_remove_forged_headers(spec.rules), jwt_filter]


def _group_locations(rules: Sequence[TokenRule]) -> list[tuple[tuple[int, ...], list[LocationKey]]]:
    """The places of tokens, grouped by their rules.

    The first one comes last, because Envoy uses the claims of the last token.
    """
    rules_by_location: dict[LocationKey, list[int]] = {}
    for index, location in used_token_locations(rules):
        rules_by_location.setdefault(location, []).append(index)
    groups: dict[tuple[int, ...], list[LocationKey]] = {}
    for location in sorted(rules_by_location):
        groups.setdefault(tuple(rules_by_location[location]), []).append(location)
    return [*groups.items()][::-1]


def _requirement(providers: Sequence[str], rules: Sequence[TokenRule]) -> Json:
    """Whether a place contains no token, or a token of one of its issuers; a required rule must have its token."""
    if any(rule.required for rule in rules):
        if len(rules) > 1:
            issuers = " and ".join(rule.issuer for rule in rules)
            message = f"Envoy cannot require the tokens of {issuers} in the same place: set fromHeaders for each"
            raise ConfigError(message, origin="RequestAuthentication")
        return {"provider_name": providers[0]}
    optional = [{"requires_any": {"requirements": [{"provider_name": name}, _ALLOW_MISSING]}} for name in providers]
    by_provider = [{"provider_name": name} for name in providers]
    return optional[0] if len(optional) == 1 else {"requires_any": {"requirements": [*by_provider, _all_of(optional)]}}


def _all_of(requirements: Sequence[Json]) -> Json:
    return requirements[0] if len(requirements) == 1 else {"requires_all": {"requirements": list(requirements)}}


def _provider(spec: TokenRules, index: int, locations: Sequence[LocationKey]) -> Json:
    rule = spec.rules[index]
    check_token_rule(rule)
    return non_empty(
        issuer=rule.issuer,
        audiences=list(rule.audiences),
        forward=rule.keep,
        forward_payload_header=rule.payload_header,
        from_headers=[{"name": name, "value_prefix": prefix} for kind, name, prefix in locations if kind == IN_HEADER],
        from_params=[name for kind, name, _ in locations if kind == IN_PARAMETER],
        from_cookies=[name for kind, name, _ in locations if kind == IN_COOKIE],
        claim_to_headers=[{"header_name": header, "claim_name": claim} for header, claim in rule.claim_headers],
        payload_in_metadata=PAYLOAD,
        normalize_payload_in_metadata={"space_delimited_claims": list(rule.lists)},
        clear_route_cache=spec.reroute,
    ) | ({"local_jwks": {"inline_string": _inline_jwks(rule.keys)}} if rule.keys else _remote_jwks(rule))


def _inline_jwks(text: str) -> str:
    """A key set, or one that verifies no token.

    Envoy rejects a whole listener, not only the tokens, if a set has no valid key.
    """
    value = json.loads(text)
    return json.dumps({"keys": [*value.get("keys", ()), UNUSABLE_KEY]}, separators=(",", ":"))


def _remote_jwks(rule: TokenRule) -> Json:
    _, group = keys_cluster(rule)
    http_uri = {"uri": rule.keys_url, "cluster": rule.keys_cluster or group.cluster, "timeout": duration(rule.timeout)}
    # Envoy loads the keys in the background, so no listener waits for an issuer.
    background = {"fast_listener": True}
    return {
        "remote_jwks": {
            "http_uri": http_uri,
            "cache_duration": duration(JWKS_CACHE_DURATION),
            "async_fetch": background,
        }
    }


def keys_cluster(rule: TokenRule) -> tuple[Cluster, EndpointGroup]:
    """The cluster for the keys of a rule's issuer, if it has no other.

    Raises:
        ConfigError: The address of the keys is unknown or not allowed.
    """
    origin = f"RequestAuthentication for {rule.issuer}"
    if not rule.keys_url:
        raise ConfigError("Envoy cannot discover the keys of an issuer: set its jwksUri", origin=origin)
    url = urlsplit(rule.keys_url)
    host = url.hostname or ""
    port = url.port or _PORTS.get(url.scheme, 0)
    if not host or not port:
        raise ConfigError(f"{rule.keys_url!r} is not a valid URL: expected https://HOST/PATH", origin=origin)
    literal = re.fullmatch(r"[0-9.]+|.*:.*", host)
    if literal and (reason := blocked_address_reason(host)):
        raise ConfigError(f"keys cannot be loaded from {host}: {reason}", origin=origin)
    name = f"keys|{url.scheme}|{port}|{host}"
    tls = UpstreamTls(TlsMode.SIMPLE, sni="" if literal else host) if url.scheme == "https" else None
    cluster = Cluster(name, Discovery.DNS, service=host, port=port, tls=tls, external=True)
    return cluster, EndpointGroup(name, (Endpoint(host, port),))


def _remove_forged_headers(rules: Sequence[TokenRule]) -> Iterator[Json]:
    """Many servers (CGI, WSGI) treat ``x_user`` as ``x-user``, but Envoy only removes the configured spelling."""
    named = ((rule.payload_header, *(header for header, _ in rule.claim_headers)) for rule in rules)
    names = sorted({name.lower() for each in named for name in each if "-" in name or "_" in name})
    if names:
        spellings = "|".join(re.sub(r"\\-|_", "[-_]", re.escape(name)) for name in names)
        removal = {"remove_on_match": {"key_matcher": {"safe_regex": {"regex": spellings}}}}
        yield request_mutation_filter("forged claims", [removal])
