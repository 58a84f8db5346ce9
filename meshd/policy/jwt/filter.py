"""The JWT filter: it verifies the tokens of requests as Istio's RequestAuthentication configures.

A request without a token is allowed, except if a rule is required; an authorization policy can also require a token.
Authorization comes next and finds the claims in the request head. Every token in a request must be valid, because the
application could read any of them.
Clients cannot set the headers that the proxy creates for the application.

A verified token is cached until it expires or its keys change, so the next request with it needs only a lookup. If
keys must be loaded, a filter that waits (``AsyncTokenCheck``) loads them before the filter that decides.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

import attrs
import trio

from meshd.caches import put_newest
from meshd.certs.jwt.keys import Key, read_keys, skipped_keys
from meshd.certs.jwt.tokens import (
    BadToken,
    Token,
    audience,
    check_audience,
    check_time,
    lifetime,
    read_token,
)
from meshd.net.http.headers import NameGroups, RequestHead, ResponseHead
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.cors import ORIGIN, REQUESTED_METHOD
from meshd.policy.jwt.jwks import KeySource, matching_keys
from meshd.policy.jwt.tokens import TokenLocation, token_locations
from meshd.protocol.snapshot.filters import TokenRule, TokenRules
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.protocol.snapshot.matching import text
from meshd.request.exchange import Exchange, HeadFilter, Next, Reply, Response

MAX_TRIED_KEYS: Final = 64
"""The number of keys that may fit one token. Every client can send a token without a key name, which fits them all."""
MAX_CACHED_TOKENS: Final = 512
"""The maximum number of cached tokens for one location, about 4 KiB each. Beyond it, the oldest one is removed."""
MAX_REALM_SIZE: Final = 256
"""The maximum length in bytes of the path in a refusal (Envoy)."""

_INVALID_IN_HEADER: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
"""Characters that are not valid in a header (RFC 9110, section 5.5)."""


class MissingToken(BadToken):
    """A request lacks a required token. The response names no error (RFC 6750, section 3.1)."""

    def __init__(self, detail: str = "") -> None:
        super().__init__("Jwt is missing", detail)


class UnknownTokenIssuer(BadToken):
    """No rule names the issuer of a token."""

    def __init__(self, token: Token) -> None:
        super().__init__("Jwt issuer is not configured", f"it is {token.issuer!r:.200}")


@attrs.frozen(eq=False)
class _Rule:
    """One compiled rule. ``inline_keys``: the keys in the configuration; without them, ``source`` loads the keys."""

    rule: TokenRule
    inline_keys: tuple[Key, ...]
    source: KeySource | None
    audiences: frozenset[str]

    @property
    def keys(self) -> tuple[Key, ...]:
        return self.inline_keys if self.source is None else self.source.keys

    def verify(self, token: Token, now: float) -> VerifiedToken:
        """Verify a token in Envoy's order: time, audience, signature."""
        claims = token.claims
        check_time(claims, now)
        if self.audiences:
            check_audience(claims, self.audiences)
        keys = self.keys
        if not keys:
            raise BadToken(
                "Jwks doesn't have any valid public key" if self.source is None else "Jwks remote fetch is failed",
                "the proxy's log has the reason"
                if self.source is not None
                else "check jwks in the RequestAuthentication",
            )
        matching = matching_keys(keys, token.key, token.algorithm)
        if not matching:
            raise BadToken(
                "Jwks doesn't have key to match kid or alg from Jwt", f"kid {token.key!r:.80}, alg {token.algorithm}"
            )
        if len(matching) > MAX_TRIED_KEYS:
            raise BadToken(
                "Jwt verification fails", f"more than {MAX_TRIED_KEYS} keys match it: the issuer must set kid"
            )
        if any(key.verifies(token.algorithm, token.signature, token.signed) for key in matching):
            return self.accept(token)
        raise BadToken("Jwt verification fails", "the issuer's keys do not match its signature")

    def accept(self, token: Token) -> VerifiedToken:
        """The data for the requests with a valid token."""
        rule, claims = self.rule, dict(token.claims)
        lines = []
        if rule.payload_header:
            lines.append(b"%b: %b\r\n" % (rule.payload_header.lower().encode(), token.payload))
        for header, name in rule.claim_headers:
            value = _as_header(_claim(claims, name))
            if value and not _INVALID_IN_HEADER.search(value):
                lines.append(f"{header.lower()}: {value}\r\n".encode())
        for name in rule.lists:
            if isinstance(claims.get(name), str):
                claims[name] = claims[name].split()
        begins, ends = lifetime(claims)
        return VerifiedToken(claims, begins, ends, b"".join(lines), self, self.keys)


@attrs.frozen(eq=False)
class VerifiedToken:
    """A valid token with all data for its requests."""

    claims: Mapping[str, Any]
    begins: float
    ends: float
    header_lines: bytes
    """Headers for the application."""
    verified_by: _Rule
    keys: tuple[Key, ...]
    """The keys that were valid at its verification."""

    def is_valid(self, now: float) -> bool:
        """Tell whether the token is still valid."""
        source = self.verified_by.source
        return self.begins <= now <= self.ends and (source is None or source.keys is self.keys)


FoundTokens = list[tuple[TokenLocation, VerifiedToken]]


def _claim(claims: Mapping[str, Any], name: str) -> Any:
    """A claim by its name, which may contain dots (``https://example.com/role``), or else by its path."""
    found: Any = claims
    for part in (name,) if name in claims else name.split("."):
        found = found.get(part) if isinstance(found, dict) else None
    return found


def _as_header(value: Any) -> str:
    if isinstance(value, str):
        return value
    if value is None:
        return ""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    encoded = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return b64encode(encoded.encode()).decode() if isinstance(value, list | dict) else encoded


class TokenCheck:
    """The head filter, which decides with the loaded keys."""

    decides_only = True

    def __init__(self, specification: TokenRules, context: FilterContext, *, check_preflights: bool = False) -> None:
        compiled = [(rule, _compile(rule, context)) for rule in specification.rules]
        self.locations = token_locations(compiled)
        self._required = tuple(compiled_rule for rule, compiled_rule in compiled if rule.required)
        self._reroute = specification.reroute
        self._check_preflights = check_preflights
        header_names = (
            (rule.payload_header, *(header for header, _ in rule.claim_headers)) for rule in specification.rules
        )
        self._reserved_headers = _header_pattern(
            {name.lower().encode() for names in header_names for name in names if name}
        )
        self._clock: Callable[[], float] = context.wall_clock
        self.refused = context.registry.counter(
            "meshd_refused_tokens_total", "Requests refused because of an invalid token (401, 403).", ()
        )

    def request(self, exchange: Exchange) -> Reply | None:
        """Verify every token, and store the claims of the first one for the next filters."""
        try:
            found = self.verify(exchange.request)
        except BadToken as error:
            self.refused.labels().inc()
            return refuse(exchange.request, error)
        self._apply(exchange, found)
        return None

    def verify(self, head: RequestHead) -> FoundTokens:
        """The tokens of a request, which remains unchanged.

        Raises:
            BadToken: a token is invalid, or a required one is missing.
        """
        found: FoundTokens = []
        if head.method == b"OPTIONS" and self._is_exempt(head):
            return found
        now = self._clock()
        for location in self.locations:
            value = location.read(head)
            if value is None:
                continue
            cached = location.cache.get(value)
            if cached is None or not cached.is_valid(now):
                cached = _verify(location, value, now)
                if cached is None:
                    continue
            found.append((location, cached))
        if self._required:
            self._check_required(found)
        return found

    def _is_exempt(self, head: RequestHead) -> bool:
        return not self._check_preflights and is_preflight(head)

    def _check_required(self, found: FoundTokens) -> None:
        """Raise ``BadToken`` if a required rule has no token in the request."""
        for rule in self._required:
            if not any(token.verified_by is rule for _, token in found):
                raise MissingToken(f"every request needs a token of {rule.rule.issuer or 'the configured issuer'}")

    def _apply(self, exchange: Exchange, verified: FoundTokens) -> None:
        if self._reserved_headers is not None:
            self.remove_forged_headers(exchange.request)
        if verified:
            exchange.request.claims = verified[0][1].claims
            self.forward(exchange, verified)

    def remove_forged_headers(self, head: RequestHead) -> None:
        """Remove the headers that only the proxy may set."""
        if self._reserved_headers is not None:
            head.headers.cut(self._reserved_headers)

    def forward(self, exchange: Exchange, verified: FoundTokens) -> None:
        """Give the application the configured data of valid tokens."""
        head = exchange.request
        for location, token in verified:
            if not token.verified_by.rule.keep:
                location.remove(head)
            if token.header_lines:
                head.headers.append(token.header_lines)
        if self._reroute:
            exchange.reroute = True

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Accept every well-formed token without verifying its signature.

        An explanation shows the effect of a token, not its origin.
        """
        try:
            accepted = self.assume_valid(exchange.request, record)
        except BadToken as error:
            refusal = refuse(exchange.request, error)
            record(_step(refusal.reason))
            return refusal
        if not accepted:
            record(_step("the request has no token; this filter allows such requests"))
        self._apply(exchange, accepted)
        return None

    def assume_valid(self, head: RequestHead, record: Recorder) -> FoundTokens:
        """The same as ``verify`` for explanations, without a check of signatures and times."""
        accepted = [
            (location, _accept_unverified(location, token, record)) for location, token in self.find_tokens(head)
        ]
        if not self._is_exempt(head):
            self._check_required(accepted)
        return accepted

    def find_tokens(self, head: RequestHead) -> Iterator[tuple[TokenLocation, bytes]]:
        """The tokens of a request before their verification.

        Raises:
            BadToken: there are several tokens in one location.
        """
        if not self._is_exempt(head):
            for location in self.locations:
                value = location.read(head)
                token = location.token(value) if value is not None else None
                if token is not None:
                    yield location, token


def _header_pattern(names: set[bytes]) -> NameGroups | None:
    """The headers that only the proxy may set. Many servers (CGI, WSGI) treat ``x_user`` as ``x-user``, and PHP also ``x.user``."""
    patterns = (b"[^a-z0-9]".join(re.split(b"[^a-z0-9]", name)) for name in sorted(names))
    return NameGroups(b"|".join(patterns)) if names else None


def is_preflight(head: RequestHead) -> bool:
    """Tell whether this is a preflight request. Browsers send these without tokens (Envoy allows them)."""
    return head.method == b"OPTIONS" and ORIGIN in head.headers and REQUESTED_METHOD in head.headers


def _verify(location: TokenLocation, value: bytes, now: float) -> VerifiedToken | None:
    """Verify the value of a location that is not cached; None if it is not a token."""
    location.cache.pop(value, None)
    encoded = location.token(value)
    if encoded is None:
        return None
    token = read_token(encoded)
    last_error: BadToken = UnknownTokenIssuer(token)
    for rule in rules_for(location, token):
        try:
            verified = rule.verify(token, now)
        except BadToken as error:
            last_error = error
            continue
        put_newest(location.cache, value, verified, MAX_CACHED_TOKENS)
        return verified
    raise last_error


def _accept_unverified(location: TokenLocation, text: bytes, record: Recorder) -> VerifiedToken:
    token = read_token(text)
    for rule in rules_for(location, token):
        if rule.audiences:
            check_audience(token.claims, rule.audiences)
        record(_step(f"a token of {token.issuer}; the explanation assumes that it is signed and not expired"))
        return rule.accept(token)
    raise UnknownTokenIssuer(token)


def _step(reason: str) -> Step:
    return filter_step("tokens", reason)


def _compile(rule: TokenRule, context: FilterContext) -> _Rule:
    source = None
    if not rule.keys and context.surroundings is not None:
        deps = context.surroundings
        key = ("keys of tokens", rule.issuer, rule.keys_url, rule.keys_cluster, rule.refresh)
        source = context.kept.find(
            key,
            lambda: KeySource(
                rule.issuer,
                rule.keys_url,
                deps,
                context.registry,
                cluster=rule.keys_cluster,
                refresh=rule.refresh,
                outages=deps.outages,
            ),
        )
        # A corrected rule must not keep the problem of its earlier URL while requests drain.
        context.kept.find(("first", *key), partial(source.start, rule.timeout), lambda stop: stop(), drains=False)
    inline_keys = _read_inline_keys(rule, context) if rule.keys else ()
    return _Rule(rule, inline_keys, source, frozenset(map(audience, rule.audiences)))


def _read_inline_keys(rule: TokenRule, context: FilterContext) -> tuple[Key, ...]:
    document = json.loads(rule.keys)
    if skipped := skipped_keys(document):
        context.report_skipped(f"the keys of {rule.issuer}", skipped)
    return read_keys(document)


def rules_for(location: TokenLocation, token: Token) -> Iterator[_Rule]:
    """The rules of a location for the issuer of a token."""
    return (rule for rule in location.rules if rule.rule.issuer in ("", token.issuer))


def refuse(head: RequestHead, error: BadToken) -> Reply:
    """The response for an invalid or missing token."""
    # The query is left out, because it may contain the token.
    path = head.target.partition(b"?")[0][:MAX_REALM_SIZE].replace(b'"', b"%22")
    realm = b"%b://%b%b" % (head.scheme, head.authority.replace(b'"', b""), path)
    reason = b"" if isinstance(error, MissingToken) else b', error="invalid_token"'
    return Reply(
        error.status,
        error.message.encode(),
        headers=((b"www-authenticate", b'Bearer realm="%b"%b' % (realm, reason)),),
        detail=f"jwt_authn_access_denied{{{error.message.replace(' ', '_')}}}",
        reason=f"{error.message}{': ' if error.detail else ''}{text(error.detail.encode('utf-8', 'replace'))}",
    )


class AsyncTokenCheck:
    """The filter that waits for missing keys."""

    def __init__(self, check: TokenCheck) -> None:
        self._check = check
        self.sources = {
            rule.source: rule.rule.timeout
            for location in check.locations
            for rule in location.rules
            if rule.source is not None
        }
        """Each source with its timeout in seconds."""
        self.explain = check.explain

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        await self.load_keys(exchange)
        reply = self._check.request(exchange)
        return reply if reply is not None else await next(exchange)

    async def load_keys(self, exchange: Exchange) -> None:
        """Refresh old keys, and wait for those that the tokens of a request need."""
        for source, timeout in self.sources.items():
            if source.is_due(trio.current_time()):
                await source.refresh_if_due(timeout)
        head = exchange.request
        if all((value := location.read(head)) is None or value in location.cache for location in self._check.locations):
            return
        try:
            for location, encoded in self._check.find_tokens(head):
                token = read_token(encoded)
                for rule in rules_for(location, token):
                    if rule.source is not None:
                        await rule.source.wait_for(token.key, token.algorithm, rule.rule.timeout)
        except BadToken:
            return  # ``TokenCheck`` finds the same error and refuses the request.


def make_tokens(specification: TokenRules, context: FilterContext) -> HeadFilter | AsyncTokenCheck:
    """Create the filter for the rules of a proxy. It waits only if keys must be loaded."""
    check = TokenCheck(specification, context)
    async_check = AsyncTokenCheck(check)
    return async_check if async_check.sources else check
