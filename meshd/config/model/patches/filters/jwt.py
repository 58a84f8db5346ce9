"""Translates Envoy's ``jwt_authn`` into token requirements. Pure.

Source: ``envoy/extensions/filters/http/jwt_authn/v3/config.proto``.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator, Mapping
from typing import Final

import attrs

from meshd.config.model.patches.effects import DISABLED, HttpTranslator, Site
from meshd.config.model.patches.filters.fields import FILTERS, editable_name, header_matches, query_matches, regex_match
from meshd.config.model.patches.values import Message
from meshd.errors import ConfigError
from meshd.policy.jwt.tokens import rule_token_locations
from meshd.protocol.snapshot.filters import TokenProvider, TokenRequirement, TokenRequirements, TokenRule
from meshd.protocol.snapshot.matches import MatchKind, RouteMatch, StringMatch

CACHE_DURATION: Final = 600.0
CLOCK_SKEW: Final = 60
"""Envoy's defaults in seconds. meshd always uses this clock difference."""
_URL: Final = re.compile(r"https?://[\w.:\[\]-]+(?:/[!-~]*)?", re.ASCII)
_HEADER_NAME: Final = re.compile(r"[!#$%&'*+\-.^_`|~0-9a-z]+")
_PUBLIC_MEMBERS: Final = ("kty", "kid", "alg", "use", "key_ops", "n", "e", "crv", "x", "y")


@attrs.frozen
class _Settings:
    requirements: TokenRequirements
    named: tuple[tuple[str, int], ...]
    """The indexes of the entries of ``requirement_map``."""


def _read(config: Message) -> _Settings:
    config.ignore("stat_prefix")
    config.only_off("strip_failure_response")
    table = _RequirementTable({name: _provider(each) for name, each in config.mapping("providers").items()})
    named = {name: table.add(each) for name, each in config.mapping("requirement_map").items()}
    rules = []
    for rule in config.messages("rules"):
        name = rule.text("requirement_name")
        if name and name not in named:
            rule.refuse("requirement_name", ", which must be a name in requirement_map")
        rules.append((_route_match(rule), named[name] if name else table.add(rule.message("requires"))))
    requirements = TokenRequirements(
        "", tuple(table.providers), tuple(table.requirements), tuple(rules), config.flag("bypass_cors_preflight")
    )
    return _Settings(requirements, tuple(named.items()))


def _provider(message: Message) -> TokenProvider:
    # meshd always caches verified tokens.
    message.ignore("jwt_cache_config")
    message.only("clock_skew_seconds", 0, CLOCK_SKEW)
    message.only_off("pad_forward_payload_header")
    rule = TokenRule(
        message.text("issuer"),
        message.texts("audiences"),
        headers=tuple((_header(each, "name"), each.text("value_prefix")) for each in message.messages("from_headers")),
        parameters=message.texts("from_params"),
        cookies=message.texts("from_cookies"),
        keep=message.flag("forward"),
        payload_header=_header(message, "forward_payload_header") if message.text("forward_payload_header") else "",
        claim_headers=tuple(
            (_header(each, "header_name"), each.text("claim_name")) for each in message.messages("claim_to_headers")
        ),
        lists=message.message("normalize_payload_in_metadata").texts("space_delimited_claims"),
        required=True,
    )
    if message.has("remote_jwks"):
        rule = _with_remote_keys(rule, message.message("remote_jwks"))
    else:
        rule = attrs.evolve(rule, keys=_local_keys(message.message("local_jwks")))
    return TokenProvider(rule, message.text("payload_in_metadata"), message.flag("clear_route_cache"))


def _header(message: Message, field: str) -> str:
    name = editable_name(message, field)
    if not _HEADER_NAME.fullmatch(name):
        message.refuse(field, ", which must be the name of a header")
    return name


def _with_remote_keys(rule: TokenRule, remote: Message) -> TokenRule:
    # meshd loads the keys for the first token, and always tries again after a failure.
    remote.ignore("async_fetch", "retry_policy")
    server = remote.message("http_uri")
    return attrs.evolve(
        rule,
        keys_url=server.matching("uri", _URL, "a URL"),
        keys_cluster=server.required("cluster"),
        timeout=server.duration("timeout") or rule.timeout,
        refresh=max(1.0, remote.duration("cache_duration", CACHE_DURATION)),
    )


def _local_keys(source: Message) -> str:
    """The public members of the keys, because every proxy gets them."""
    if source.has("filename"):
        source.refuse("filename")
    field = "inline_bytes" if source.has("inline_bytes") else "inline_string"
    try:
        text = source.text(field)
        keys = json.loads(base64.b64decode(text) if field == "inline_bytes" else text)["keys"]
        public = [{name: key[name] for name in _PUBLIC_MEMBERS if name in key} for key in keys]
        secret = any(key["kty"] == "oct" for key in public)
    except (ValueError, TypeError, KeyError, RecursionError):
        source.refuse(field, ", which must be a JSON Web Key Set")
    if secret:
        source.refuse(field, "with a shared secret (HS256)")
    return json.dumps({"keys": public})


def _route_match(rule: Message) -> RouteMatch:
    match = rule.message("match")
    ignore_case = not match.flag("case_sensitive", default=True)
    kinds = {"prefix": MatchKind.PREFIX, "path": MatchKind.EXACT, "path_separated_prefix": MatchKind.PATH_PREFIX}
    field = next((each for each in kinds if match.has(each)), "")
    if match.has("safe_regex"):
        path = regex_match(match.message("safe_regex"))
    elif not field:
        rule.refuse("match", "without a supported condition for the path")
    elif "?" in match.text(field):
        match.refuse(field, "with a query")
    else:
        path = StringMatch(kinds[field], match.text(field), ignore_case)
    return RouteMatch(
        path,
        headers=tuple(header_matches(match.messages("headers"))),
        query=tuple(query_matches(match.messages("query_parameters"))),
    )


class _RequirementTable:
    """Converts trees of requirements to lists, in which equal providers and requirements occur once."""

    def __init__(self, defined: Mapping[str, TokenProvider]) -> None:
        self._defined = defined
        self.providers: dict[TokenProvider, int] = {}
        self.requirements: dict[TokenRequirement, int] = {}

    def add(self, message: Message) -> int:
        """The index of a ``JwtRequirement``. An empty one allows every request."""
        if message.has("provider_name"):
            return self._token_of(self._named_provider(message))
        if message.has("provider_and_audiences"):
            named = message.message("provider_and_audiences")
            provider = self._named_provider(named)
            rule = attrs.evolve(provider.rule, audiences=named.texts("audiences") or provider.rule.audiences)
            return self._token_of(attrs.evolve(provider, rule=rule))
        for name in ("requires_any", "requires_all"):
            if message.has(name) and not message.message(name).messages("requirements"):
                message.refuse(name, "without requirements")
        if message.has("requires_any"):
            return self._one_of(message.message("requires_any").messages("requirements"))
        if _allows_missing(message):
            return self._one_of((message,))
        parts = message.message("requires_all").messages("requirements")
        return self._index(TokenRequirement(parts=tuple(map(self.add, parts))))

    def _one_of(self, messages: tuple[Message, ...]) -> int:
        exemptions = [each for each in messages if _allows_missing(each)]
        choice = TokenRequirement(
            parts=tuple(self.add(each) for each in messages if each not in exemptions),
            one_of=True,
            allow_missing=any(each.has("allow_missing") for each in exemptions),
            allow_failed=any(each.has("allow_missing_or_failed") for each in exemptions),
        )
        if choice.parts or not exemptions:
            return self._index(choice)
        # ``allow_missing`` alone applies to the tokens of all providers, in each of their locations.
        by_location: dict[object, list[int]] = {}
        for provider in self._defined.values():
            by_location.setdefault(tuple(rule_token_locations(provider.rule)), []).append(self._token_of(provider))
        parts = (self._index(attrs.evolve(choice, parts=tuple(each))) for each in by_location.values())
        return self._index(TokenRequirement(parts=tuple(parts)))

    def _named_provider(self, message: Message) -> TokenProvider:
        provider = self._defined.get(message.text("provider_name"))
        if provider is None:
            message.refuse("provider_name", ", which must be a name in providers")
        return provider

    def _token_of(self, provider: TokenProvider) -> int:
        return self._index(TokenRequirement(self.providers.setdefault(provider, len(self.providers))))

    def _index(self, requirement: TokenRequirement) -> int:
        return self.requirements.setdefault(requirement, len(self.requirements))


def _allows_missing(message: Message) -> bool:
    return message.message("allow_missing").present or message.message("allow_missing_or_failed").present


def _read_route(config: Message) -> tuple[str] | str:
    """``DISABLED``, or the name of a requirement. The name is in a tuple, because it could be equal to ``DISABLED``."""
    return DISABLED if config.flag("disabled") else (config.text("requirement_name"),)


def _build(settings: _Settings, site: Site) -> Iterator[TokenRequirements]:
    rules = settings.requirements.rules
    if site.route is not None:
        index = dict(settings.named).get(site.route[0])
        if index is None:
            raise ConfigError(f"requirement_map of the filter {site.name} has no entry {site.route[0]!r}")
        rules = ((RouteMatch(), index),)
    providers = tuple(_with_cluster(each, site) for each in settings.requirements.providers)
    yield attrs.evolve(settings.requirements, resource=site.resource, providers=providers, rules=rules)


def _with_cluster(provider: TokenProvider, site: Site) -> TokenProvider:
    rule = provider.rule
    if not rule.keys_cluster:
        return provider
    return attrs.evolve(provider, rule=attrs.evolve(rule, keys_cluster=site.cluster(rule.keys_cluster).cluster))


JWT_AUTHN: Final = HttpTranslator(
    "envoy.filters.http.jwt_authn",
    (f"{FILTERS}.jwt_authn.v3.JwtAuthentication",),
    _read,
    _build,
    "providers with inline or remote public keys, `rules`, `requirement_map`, all kinds of requirements",
    (f"{FILTERS}.jwt_authn.v3.PerRouteConfig",),
    _read_route,
)
