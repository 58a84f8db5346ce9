"""RequestAuthentication as Envoy's jwt_authn filter. Pure.

A request needs a token only for required rules, but every token in it must be valid. In Istio, a valid token can hide
an invalid one at the place of another issuer; here, each place has its own requirement. Envoy loads the keys of an
issuer in the mesh itself, and gets all others from its supervisor (``app/envoy/keys.py``).
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Sequence
from typing import Final
from urllib.parse import urlencode

from meshd.envoy.context import CONFIGURATION_CLUSTER
from meshd.envoy.filters.parameters import with_exact_query
from meshd.envoy.filters.rbac_matchers import PAYLOAD
from meshd.envoy.unsupported import check_token_rule
from meshd.envoy.values import Json, duration, extension, non_empty, request_mutation_filter
from meshd.errors import ConfigError
from meshd.policy.jwt.tokens import IN_COOKIE, IN_HEADER, IN_PARAMETER, LocationKey, used_token_locations
from meshd.policy.metadata import TOKENS_NAME
from meshd.protocol.snapshot.filters import TokenRule, TokenRules
from meshd.text import to_base64url

KEYS_PATH: Final = "/keys"
KEYS_POLL_INTERVAL: Final = 10.0
"""Seconds between Envoy's requests to its supervisor. An unknown key does not make it ask earlier."""
MESH_KEYS_POLL_INTERVAL: Final = 300.0
"""The same for an issuer in the mesh (Istio)."""
_REFETCH_MARGIN: Final = 5.0
"""Envoy polls this many seconds before its keys expire."""
_SUPERVISOR_DELAY: Final = 30.0
"""Seconds for which the supervisor may be busy with a translation."""
UNUSABLE_KEY: Final = {
    "kty": "OKP",
    "crv": "Ed25519",
    "kid": "nobody",
    "x": to_base64url(hashlib.sha256(b"the key of nobody").digest()),
}
"""A public key whose private key cannot exist, because it is a digest."""
_ALLOW_MISSING: Final[Json] = {"allow_missing": {}}


def jwt_authn_http_filters(spec: TokenRules) -> list[Json]:
    """The HTTP filters. First, they remove headers that only the proxy may set, in any spelling.

    Raises:
        ConfigError: Two required rules use the same place.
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
    removed = {
        name
        for index, (kind, name, _) in used_token_locations(spec.rules)
        if kind == IN_PARAMETER and not spec.rules[index].keep
    }
    return [*_remove_forged_headers(spec.rules), *with_exact_query(jwt_filter, removed)]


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
            raise ConfigError(message, origin=f"issuer {rules[0].issuer}")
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
        from_headers=[*_token_headers(locations)],
        from_params=[name for kind, name, _ in locations if kind == IN_PARAMETER],
        from_cookies=[name for kind, name, _ in locations if kind == IN_COOKIE],
        claim_to_headers=[*_claim_headers(rule)],
        payload_in_metadata=PAYLOAD,
        normalize_payload_in_metadata={"space_delimited_claims": list(rule.lists)},
        clear_route_cache=spec.reroute,
    ) | ({"local_jwks": {"inline_string": _inline_jwks(rule.keys)}} if rule.keys else _remote_jwks(rule))


def _token_headers(locations: Sequence[LocationKey]) -> Iterator[Json]:
    for kind, name, prefix in locations:
        if kind != IN_HEADER:
            continue
        spellings = [prefix]
        # A scheme is case-insensitive. Envoy would also find a prefix without a space inside of a token.
        if prefix.endswith(" "):
            spellings += [prefix.lower(), prefix.upper(), prefix.capitalize()]
        for spelling in dict.fromkeys(spellings):
            yield {"name": name, "value_prefix": spelling}


def _claim_headers(rule: TokenRule) -> Iterator[Json]:
    """A name with dots is a path, or the name of one claim, such as ``https://example.com/role``."""
    for header, claim in rule.claim_headers:
        yield {"header_name": header, "claim_name": claim}
        if "." in claim:
            yield {"header_name": header, "claim_path": [{"key": claim}]}


def _inline_jwks(text: str) -> str:
    """A key set, or one that verifies no token.

    Envoy rejects a whole listener, not only the tokens, if a set has no valid key.
    """
    value = json.loads(text)
    return json.dumps({"keys": [*value.get("keys", ()), UNUSABLE_KEY]}, separators=(",", ":"))


def _remote_jwks(rule: TokenRule) -> Json:
    # Envoy loads the keys in the background, so no listener waits for an issuer.
    background: Json = {"fast_listener": True}
    if rule.keys_cluster:
        http_uri = {"uri": rule.keys_url, "cluster": rule.keys_cluster, "timeout": duration(rule.timeout)}
        interval = MESH_KEYS_POLL_INTERVAL
    else:
        query = urlencode({"issuer": rule.issuer, "url": rule.keys_url, "timeout": rule.timeout})
        http_uri = {
            "uri": f"http://meshd{KEYS_PATH}?{query}",
            "cluster": CONFIGURATION_CLUSTER,
            "timeout": duration(rule.timeout + _SUPERVISOR_DELAY),
        }
        interval = KEYS_POLL_INTERVAL
        # Envoy logs each failure. Without keys, it also asks for each token.
        background["failed_refetch_duration"] = "60s"
    lifetime = duration(interval + _REFETCH_MARGIN)
    return {"remote_jwks": {"http_uri": http_uri, "cache_duration": lifetime, "async_fetch": background}}


def _remove_forged_headers(rules: Sequence[TokenRule]) -> Iterator[Json]:
    """Many servers (CGI, WSGI) treat ``x_user`` as ``x-user``, but Envoy only removes the configured spelling."""
    named = ((rule.payload_header, *(header for header, _ in rule.claim_headers)) for rule in rules)
    names = sorted({name.lower() for each in named for name in each if name and not name.isalnum()})
    if names:
        spellings = "|".join(re.sub("[^a-z0-9]", "[^a-z0-9]", name) for name in names)
        removal = {"remove_on_match": {"key_matcher": {"safe_regex": {"regex": spellings}}}}
        yield request_mutation_filter("forged claims", [removal])
