"""Compiles the path rewrites and the redirects of routes. Pure.

*Rewrites.* The rules are Istio's (reference of HTTPRewrite), the results Envoy's. ``prefix`` replaces exactly the
matched prefix (``/foo`` to ``/bar/`` changes ``/foo/x`` to ``/bar//x``). Only for prefixes of whole segments (Gateway
API), there is no double slash. A route without a condition for the path has the prefix ``/``. The query remains. The
result always begins with a slash.

*Redirects.* The rules are Envoy's. Parts that a redirect does not define come from the request. A configured host has
its own port or none. Otherwise the port of the request remains, unless the redirect defines another one, or changes
the scheme and the port is the default of the old scheme. The default port of a scheme is not written. The query
remains, unless the new path has one.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from meshd.errors import ConfigError
from meshd.net.http.headers import RequestHead
from meshd.policy.headers.edits import check_host
from meshd.protocol.snapshot.matches import MatchKind
from meshd.protocol.snapshot.matching import host_of, port_of
from meshd.protocol.snapshot.regex import substitute
from meshd.protocol.snapshot.route import Redirect, Rewrite, RouteMatch
from meshd.request.exchange import Exchange, Reply

TargetRewrite = Callable[[bytes], bytes]

_UNSAFE = re.compile(r"[^\x21\x22\x24-\x7e]")


def compile_rewrite(match: RouteMatch, rewrite: Rewrite) -> TargetRewrite | None:
    """A function that converts a target to a new one; None if the path remains.

    Raises:
        ConfigError: the new path is not valid in a request, or the pattern is not valid RE2.
    """
    if rewrite.regex is not None:
        pattern, replacement = rewrite.regex
        check_path(replacement)
        replace = substitute(pattern, replacement)
        return lambda target: _change_path(target, replace)
    if rewrite.full is not None:
        check_path(rewrite.full)
        whole = rewrite.full.encode()
        return lambda target: _change_path(target, lambda _path: whole)
    if rewrite.prefix is not None:
        replace_prefix = compile_prefix(match, rewrite.prefix)
        return lambda target: _change_path(target, replace_prefix)
    return None


def compile_prefix(match: RouteMatch, prefix: str) -> Callable[[bytes], bytes]:
    """A function that replaces the matched prefix of a path without a query.

    Raises:
        ConfigError: as ``compile_rewrite``.
    """
    check_path(prefix)
    new = prefix.encode()
    path = match.path
    if path is not None and path.kind not in {MatchKind.PREFIX, MatchKind.PATH_PREFIX, MatchKind.PRESENT}:
        return lambda _path: new
    if path is not None and path.kind is MatchKind.PATH_PREFIX:
        prefix_length = len(path.value.rstrip("/").encode())
        base = new.rstrip(b"/")
        return lambda path: base + path[prefix_length:] or b"/"
    length = len(path.value.encode()) if path is not None and path.kind is MatchKind.PREFIX else 1
    return lambda path: new + path[length:]


def check_path(path: str) -> None:
    """Check that a path is valid in a request.

    Raises:
        ConfigError: the path contains a space, a control character, ``#`` or a character outside ASCII.
    """
    if _UNSAFE.search(path):
        raise ConfigError(f"the path {path!r} has a character that must be percent-encoded (such as %20 for a space)")


def _change_path(target: bytes, change: Callable[[bytes], bytes]) -> bytes:
    path, mark, query = target.partition(b"?")
    changed = change(path)
    if changed[:1] != b"/":
        changed = b"/" + changed
    return changed + mark + query


# The targets of redirects, compiled.

_DEFAULT_PORTS = {b"http": b"80", b"https": b"443"}
REDIRECT_STATUSES = frozenset((301, 302, 303, 307, 308))


def redirector(match: RouteMatch, redirect: Redirect, reason: str = "") -> Callable[[Exchange], Reply]:
    """A function that creates the reply of a redirect. ``reason``: the rule with this redirect.

    Raises:
        ConfigError: the status is not one of a redirect, or the new host or path is not valid in a URL.
    """
    if redirect.status not in REDIRECT_STATUSES:
        raise ConfigError(f"{redirect.status} is not a redirect status; expected 301, 302, 303, 307 or 308")
    check_host(redirect.host)
    path = _path_change(match, redirect)
    scheme = redirect.scheme.encode()
    host = redirect.host.encode()

    def reply(exchange: Exchange) -> Reply:
        request = exchange.request
        port = exchange.called_port() if redirect.port_from_request else redirect.port
        origin = _origin(request, scheme or request.scheme, host, b"%d" % port if port else b"")
        location = origin + (path(request.target) if path is not None else request.target)
        return Reply(redirect.status, headers=((b"location", location),), detail="direct_response", reason=reason)

    return reply


def https_location(request: RequestHead, ports: tuple[int, int] | None = None) -> bytes:
    """The same URL with https (``httpsRedirect``). ``ports``: see ``VirtualHost.tls_ports``."""
    port = b""
    if ports is not None and port_of(request.authority) == b"%d" % ports[0]:
        port = b"%d" % ports[1]
    return _origin(request, b"https", b"", port) + request.target


def _origin(request: RequestHead, scheme: bytes, host: bytes, port: bytes) -> bytes:
    if not host:
        host = _request_host(request, scheme, port)
    if port and port != _DEFAULT_PORTS.get(scheme):
        return b"%b://%b:%b" % (scheme, host, port)
    return b"%b://%b" % (scheme, host)


def _request_host(request: RequestHead, scheme: bytes, port: bytes) -> bytes:
    """The authority of the request, without its port if the port is no longer valid."""
    authority = request.authority
    host = authority[: len(host_of(authority))]
    has_old_default = scheme != request.scheme and port_of(authority) == _DEFAULT_PORTS.get(request.scheme)
    return host if port or has_old_default else authority


def _path_change(match: RouteMatch, redirect: Redirect) -> Callable[[bytes], bytes] | None:
    if redirect.prefix is not None:
        replace_prefix = compile_prefix(match, redirect.prefix)
        return lambda target: _append_query(replace_prefix(target.partition(b"?")[0]), target)
    if redirect.path:
        check_path(redirect.path)
        whole = redirect.path.encode()
        return lambda target: _append_query(whole, target)
    return None


def _append_query(path: bytes, target: bytes) -> bytes:
    if path[:1] != b"/":
        path = b"/" + path
    if b"?" in path:
        return path
    _, mark, query = target.partition(b"?")
    return path + mark + query
