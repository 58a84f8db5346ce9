"""The JWT filter: it verifies the tokens of requests as Istio's RequestAuthentication configures.

A request without a token is allowed, except if a rule is required; an authorization policy can also require a token.
Authorization comes next and finds the claims in the request head. Every token in a request must be valid, because the
application could read any of them.
Clients cannot set the headers that the proxy creates for the application.

A verified token is cached until it expires or its keys change, so the next request with it needs only a lookup. If
keys must be loaded, a filter that waits (``FetchedTokens``) loads them before the filter that decides.
"""

from __future__ import annotations

import json
import re
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs
import trio

from meshd.certs.jwt.keys import Key, read_keys
from meshd.exchange import Exchange, HeadFilter, Next, Reply, Response
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.policy.context import FilterContext
from meshd.policy.cors import ORIGIN, REQUESTED_METHOD
from meshd.policy.jwt.jwks import KeySource, has_matching_key
from meshd.policy.jwt.tokens import (
    BadToken,
    Token,
    TokenLocation,
    audience,
    check_audience,
    check_time,
    lifetime,
    read_token,
    token_locations,
)
from meshd.protocol.snapshot.filters import TokenRule, TokenRules
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.protocol.snapshot.matching import text

REMEMBERED: Final = 512
"""The maximum number of cached tokens for one place, about 4 KiB each. Beyond it, the oldest one is removed."""
MISSING: Final = "Jwt is missing"
"""Envoy's message for a request without a required token. Its response names no error (RFC 6750, section 3.1)."""
LONGEST_REALM: Final = 256
"""The maximum length in bytes of the path in a refusal (Envoy)."""

_UNSENDABLE: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
"""Characters that are not valid in a header (RFC 9110, section 5.5)."""


@attrs.frozen(eq=False)
class _Rule:
    """One compiled rule. ``own``: the keys in the configuration; without them, ``source`` loads the keys."""

    rule: TokenRule
    own: tuple[Key, ...]
    source: KeySource | None
    audiences: frozenset[str]

    @property
    def keys(self) -> tuple[Key, ...]:
        return self.own if self.source is None else self.source.keys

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
                "the log of the proxy has the reason"
                if self.source is not None
                else "check jwks in the RequestAuthentication",
            )
        if not has_matching_key(keys, token.key, token.algorithm):
            raise BadToken(
                "Jwks doesn't have key to match kid or alg from Jwt", f"kid {token.key!r:.80}, alg {token.algorithm}"
            )
        for key in keys:
            fits = (not token.key or key.id in ("", token.key)) and token.algorithm in key.algorithms
            if fits and key.verifies(token.algorithm, token.signature, token.signed):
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
            if value and not _UNSENDABLE.search(value):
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
    lines: bytes
    """Headers for the application."""
    by: _Rule
    keys: tuple[Key, ...]
    """The keys that were valid at its verification."""

    def holds(self, now: float) -> bool:
        """Tell whether the token is still valid."""
        source = self.by.source
        return self.begins <= now <= self.ends and (source is None or source.keys is self.keys)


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
    said = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return urlsafe_b64encode(said.encode()).rstrip(b"=").decode() if isinstance(value, list | dict) else said


class TokenCheck:
    """The head filter, which decides with the loaded keys."""

    decides_only = True

    def __init__(self, specification: TokenRules, context: FilterContext) -> None:
        compiled = [(rule, _compile(rule, context)) for rule in specification.rules]
        self.places = token_locations(compiled)
        self._required = tuple(made for rule, made in compiled if rule.required)
        self._reroute = specification.reroute
        named = ((rule.payload_header, *(header for header, _ in rule.claim_headers)) for rule in specification.rules)
        self._told = _lines_of({name.lower().encode() for names in named for name in names if name})
        self._clock: Callable[[], float] = context.wall_clock
        self._refused = context.registry.counter(
            "meshd_refused_tokens_total", "Requests refused because of an invalid token (401, 403).", ()
        )

    def request(self, exchange: Exchange) -> Reply | None:
        """Verify every token, and store the claims of the first one for the next filters."""
        head = exchange.request
        now = self._clock()
        found: list[tuple[TokenLocation, VerifiedToken]] = []
        if head.method != b"OPTIONS" or not is_preflight(head):
            try:
                for place in self.places:
                    said = place.read(head)
                    if said is None:
                        continue
                    known = place.known.get(said)
                    if known is None or not known.holds(now):
                        known = _verify(place, said, now)
                        if known is None:
                            continue
                    found.append((place, known))
                if self._required:
                    self._check_required(found)
            except BadToken as error:
                self._refused.labels().inc()
                return _refuse(head, error)
        self._pass(exchange, found)
        return None

    def _check_required(self, found: Sequence[tuple[TokenLocation, VerifiedToken]]) -> None:
        """Raise ``BadToken`` if a required rule has no token in the request."""
        for rule in self._required:
            if not any(token.by is rule for _, token in found):
                raise BadToken(MISSING, f"every request needs a token of {rule.rule.issuer or 'the configured issuer'}")

    def _pass(self, exchange: Exchange, verified: list[tuple[TokenLocation, VerifiedToken]]) -> None:
        head = exchange.request
        if self._told is not None:
            head.headers.cut(self._told)
        if not verified:
            return
        head.claims = verified[0][1].claims
        for place, token in verified:
            if not token.by.rule.keep:
                place.take(head)
            if token.lines:
                head.headers.append(token.lines)
        if self._reroute:
            exchange.reroute = True

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        """See ``HeadFilter``."""

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Accept every well-formed token without verifying its signature.

        An explanation shows the effect of a token, not its origin.
        """
        try:
            believed = [(place, _believe(place, token, record)) for place, token in self.found(exchange.request)]
            if not is_preflight(exchange.request):
                self._check_required(believed)
        except BadToken as error:
            refusal = _refuse(exchange.request, error)
            record(_step(refusal.reason))
            return refusal
        if not believed:
            record(_step("the request has no token; this filter allows such requests"))
        self._pass(exchange, believed)
        return None

    def found(self, head: RequestHead) -> Iterator[tuple[TokenLocation, bytes]]:
        """The tokens of a request before their verification.

        Raises:
            BadToken: there are several tokens in one place.
        """
        if not is_preflight(head):
            for place in self.places:
                said = place.read(head)
                token = place.token(said) if said is not None else None
                if token is not None:
                    yield place, token


def _lines_of(names: set[bytes]) -> re.Pattern[bytes] | None:
    """A pattern for the headers that only the proxy may set. Many servers (CGI, WSGI) treat ``x_user`` as ``x-user``."""
    patterns = (re.escape(name).replace(rb"\-", b"[-_]") for name in sorted(names))
    return re.compile(rb"\r\n(?:%b):[^\r\n]*+" % b"|".join(patterns)) if names else None


def is_preflight(head: RequestHead) -> bool:
    """Tell whether this is a preflight request. Browsers send these without tokens (Envoy allows them)."""
    return head.method == b"OPTIONS" and ORIGIN in head.headers and REQUESTED_METHOD in head.headers


def _verify(place: TokenLocation, said: bytes, now: float) -> VerifiedToken | None:
    """Verify the value of a place that is not cached; None if it is not a token."""
    place.known.pop(said, None)
    found = place.token(said)
    if found is None:
        return None
    token = read_token(found)
    problem = BadToken("Jwt issuer is not configured", f"it is {token.issuer!r:.200}")
    for rule in rules_for(place, token):
        try:
            made = rule.verify(token, now)
        except BadToken as error:
            problem = error
            continue
        if len(place.known) >= REMEMBERED:
            del place.known[next(iter(place.known))]
        place.known[said] = made
        return made
    raise problem


def _believe(place: TokenLocation, text: bytes, record: Recorder) -> VerifiedToken:
    token = read_token(text)
    for rule in rules_for(place, token):
        if rule.audiences:
            check_audience(token.claims, rule.audiences)
        record(_step(f"a token of {token.issuer}; the explanation assumes that it is signed and not expired"))
        return rule.accept(token)
    raise BadToken("Jwt issuer is not configured", f"it is {token.issuer!r:.200}")


def _step(because: str) -> Step:
    return Step("filter", -1, matched=True, because=because, name="tokens")


def _compile(rule: TokenRule, context: FilterContext) -> _Rule:
    source = None
    if not rule.keys and context.surroundings is not None:
        surroundings = context.surroundings
        key = ("keys of tokens", rule.issuer, rule.keys_url)
        source = context.kept.find(key, lambda: KeySource(rule.issuer, rule.keys_url, surroundings, context.registry))
    own = read_keys(json.loads(rule.keys)) if rule.keys else ()
    return _Rule(rule, own, source, frozenset(map(audience, rule.audiences)))


def rules_for(place: TokenLocation, token: Token) -> Iterator[_Rule]:
    """The rules of a place for the issuer of a token."""
    return (rule for rule in place.rules if rule.rule.issuer in ("", token.issuer))


def _refuse(head: RequestHead, error: BadToken) -> Reply:
    # The query is left out, because it may contain the token.
    path = head.target.partition(b"?")[0][:LONGEST_REALM].replace(b'"', b"%22")
    realm = b"%b://%b%b" % (head.scheme, head.authority.replace(b'"', b""), path)
    why = b"" if error.words == MISSING else b', error="invalid_token"'
    return Reply(
        error.status,
        error.words.encode(),
        headers=((b"www-authenticate", b'Bearer realm="%b"%b' % (realm, why)),),
        detail=f"jwt_authn_access_denied{{{error.words.replace(' ', '_')}}}",
        reason=f"{error.words}{': ' if error.why else ''}{text(error.why.encode('utf-8', 'replace'))}",
    )


class FetchedTokens:
    """The filter that waits for missing keys."""

    def __init__(self, check: TokenCheck, sources: Mapping[KeySource, float]) -> None:
        self._check = check
        self._sources = sources
        """``sources``: each source with its timeout in seconds."""
        self.explain = check.explain

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        now = trio.current_time()
        for source, patience in self._sources.items():
            if now >= source.next:
                await source.stay_fresh(exchange, patience)
        await self._see_to_keys(exchange)
        reply = self._check.request(exchange)
        return reply if reply is not None else await next(exchange)

    async def _see_to_keys(self, exchange: Exchange) -> None:
        head = exchange.request
        if all((said := place.read(head)) is None or said in place.known for place in self._check.places):
            return
        try:
            for place, found in self._check.found(head):
                token = read_token(found)
                for rule in rules_for(place, token):
                    if rule.source is not None:
                        await rule.source.wait_for(exchange, token.key, token.algorithm, rule.rule.timeout)
        except BadToken:
            return  # The next filter finds the same error and refuses the request.


def make_tokens(specification: TokenRules, context: FilterContext) -> HeadFilter | FetchedTokens:
    """Create the filter for the rules of a proxy. It waits only if keys must be loaded."""
    check = TokenCheck(specification, context)
    sources = {
        rule.source: rule.rule.timeout for place in check.places for rule in place.rules if rule.source is not None
    }
    return FetchedTokens(check, sources) if sources else check
