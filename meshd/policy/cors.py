"""The CORS filter: it answers preflight requests and adds the CORS headers to responses. Pure.

The header ``origin`` of a request decides:

- A preflight request (OPTIONS with ``access-control-request-method``) of an allowed origin gets a response from the
  proxy, with the status 200 and the permissions of the policy.
- A preflight request of another origin is forwarded, or gets a response without permissions, as the policy defines.
- Other responses for allowed origins get the CORS headers.
- Requests without an origin, or of other origins, get no CORS header, because the browser refuses the response.
- All responses get ``vary: origin``, so that a cache does not give the response of one origin to another one.

For requests with credentials, browsers read ``*`` as the name of a method or a header. It never includes the header
``authorization``. So the response to a preflight request contains the requested names instead of a configured ``*``.

Source: the CORS filter of Envoy 1.40, as Istio's ``corsPolicy`` configures it, and the Fetch standard ("CORS protocol
and credentials"). Envoy sends no ``vary``, and it always sends ``access-control-expose-headers: *`` as it is
configured.
"""

from __future__ import annotations

from functools import lru_cache

from meshd.net.http.headers import Headers, ResponseHead
from meshd.policy.authz.aliases import current_route
from meshd.protocol.snapshot.filters import Cors
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import Predicate, compile_any
from meshd.request.exchange import Exchange, Reply

ORIGIN = b"origin"
VARY = b"vary"
REQUESTED_METHOD = b"access-control-request-method"
REQUESTED_HEADERS = b"access-control-request-headers"
ALLOW_ORIGIN = b"access-control-allow-origin"
PERMITTED_REASON = "the CORS policy of the route allows this preflight request"
ALLOW_CREDENTIALS = b"access-control-allow-credentials"
EXPOSE_HEADERS = b"access-control-expose-headers"
MAX_CACHED_POLICIES = 256
"""With more policies, some preflight requests compile theirs again."""

_ANY_ORIGIN = StringMatch(MatchKind.EXACT, "*")
_SAFELISTED_HEADERS = frozenset(
    (b"cache-control", b"content-language", b"content-length", b"content-type", b"expires", b"last-modified", b"pragma")
)
"""The response headers that scripts can always read."""
_UNEXPOSED_HEADERS = frozenset(
    (b"set-cookie", b"set-cookie2", b"vary", b"connection", b"transfer-encoding", b"trailer")
)
"""The response headers that scripts can never read, or that they do not need."""


class CrossOrigin:
    """The compiled policy of one route."""

    __slots__ = (
        "_allows",
        "_credentials",
        "_echoed_headers",
        "_expose",
        "_expose_all",
        "_forward",
        "_preflight_headers",
        "_varies",
    )

    def __init__(self, policy: Cors) -> None:
        """Compile a policy.

        Raises:
            ConfigError: a regular expression is not valid RE2.
        """
        self._allows: Predicate = bool if _ANY_ORIGIN in policy.origins else compile_any(policy.origins)
        self._varies = bool(policy.origins)
        self._forward = policy.forward_unmatched_preflights
        self._credentials = policy.allow_credentials
        self._expose = policy.expose_headers.encode()
        configured = (
            (b"access-control-allow-methods", policy.allow_methods),
            (b"access-control-allow-headers", policy.allow_headers),
            (b"access-control-max-age", policy.max_age),
        )
        self._preflight_headers = tuple((name, value.encode()) for name, value in configured if value)
        names = (
            (b"access-control-allow-methods", REQUESTED_METHOD),
            (b"access-control-allow-headers", REQUESTED_HEADERS),
        )
        self._echoed_headers = {
            name: requested for name, requested in names if _has_wildcard(dict(self._preflight_headers).get(name, b""))
        }
        self._expose_all = policy.allow_credentials and _has_wildcard(self._expose)

    def request(self, exchange: Exchange) -> Reply | None:
        """Respond to a preflight request."""
        request = exchange.request
        if request.method != b"OPTIONS":
            return None
        origin = _origin(exchange)
        if not origin or not any(request.headers.get_all(REQUESTED_METHOD)):
            return None
        if self._allows(origin):
            return Reply(
                200, headers=self._preflight_headers_for(exchange), detail="cors_response", reason=PERMITTED_REASON
            )
        if self._forward:
            return None
        reason = (
            "the CORS policy of the route does not allow the origin of this preflight request: add it to allowOrigins"
        )
        return Reply(200, detail="cors_response", reason=reason)

    def _preflight_headers_for(self, exchange: Exchange) -> tuple[tuple[bytes, bytes], ...]:
        if not self._echoed_headers:
            return self._preflight_headers
        headers = exchange.request.headers
        permission = (
            (name, b",".join(headers.get_all(self._echoed_headers[name])) if name in self._echoed_headers else value)
            for name, value in self._preflight_headers
        )
        return tuple((name, value) for name, value in permission if value)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        """Add the CORS headers to a response for an allowed origin."""
        if self._varies:
            _vary_by_origin(response.headers)
        origin = _origin(exchange)
        if not origin or not self._allows(origin):
            return
        response.headers.set(ALLOW_ORIGIN, origin)
        if self._credentials:
            response.headers.set(ALLOW_CREDENTIALS, b"true")
        exposed = _script_headers(response.headers) if self._expose_all else self._expose
        if exposed:
            response.headers.set(EXPOSE_HEADERS, exposed)


class EarlyCrossOrigin:
    """Applies the policy of a request's route before the filters of the route run."""

    __slots__ = ("_compiled",)

    def __init__(self) -> None:
        self._compiled: dict[Cors, CrossOrigin] = {}

    def request(self, exchange: Exchange) -> Reply | None:
        policy = self._policy_for(exchange)
        return None if policy is None else policy.request(exchange)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        policy = self._policy_for(exchange)
        if policy is not None:
            policy.response(exchange, response)

    def _policy_for(self, exchange: Exchange) -> CrossOrigin | None:
        for each in () if exchange.route is None else exchange.route.filters:
            if isinstance(each, Cors):
                return self._compiled.get(each) or self._compiled.setdefault(each, CrossOrigin(each))
        return None


def preflight_reply(exchange: Exchange) -> Reply | None:
    """The complete response that the route would give to a preflight request; None if it would forward the request."""
    if exchange.request.method != b"OPTIONS" or (route := current_route(exchange)) is None:
        return None
    specification = next((each for each in route.filters if isinstance(each, Cors)), None)
    if specification is None:
        return None
    policy = _cached_policy(specification)
    reply = policy.request(exchange)
    if reply is not None:
        response = ResponseHead(reply.status, Headers.of(reply.headers))
        policy.response(exchange, response)
        reply.headers = tuple(response.headers.items())
    return reply


@lru_cache(maxsize=MAX_CACHED_POLICIES)
def _cached_policy(specification: Cors) -> CrossOrigin:
    return CrossOrigin(specification)


def _origin(exchange: Exchange) -> bytes:
    values = exchange.request.headers.get_all(ORIGIN)
    return values[0] if values else b""


def _has_wildcard(names: bytes) -> bool:
    return b"*" in (name.strip() for name in names.split(b","))


def _script_headers(headers: Headers) -> bytes:
    """The names of the headers that scripts can read only with a permission."""
    names = dict.fromkeys(name.lower() for name, _ in headers.items())
    return b",".join(
        name
        for name in names
        if name not in _SAFELISTED_HEADERS
        and name not in _UNEXPOSED_HEADERS
        and not name.startswith(b"access-control-")
    )


def _vary_by_origin(headers: Headers) -> None:
    present = {name.strip().lower() for value in headers.get_all(VARY) for name in value.split(b",")}
    if not present & {ORIGIN, b"*"}:
        headers.add(VARY, ORIGIN)
