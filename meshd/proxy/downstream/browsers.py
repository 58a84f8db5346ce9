"""Keeps the pages of other sites from calling a bound port, through a browser on the sidecar's machine. Pure.

A bound port leads to its service whatever the Host is. A page can send requests to it, and can even read the responses
if its own name resolves to loopback (DNS rebinding). A browser always has the port in the Host header, so requests
with another port come from a proxy that passes its own Host on, and are not checked.
"""

from __future__ import annotations

from typing import Final

from meshd.net.address import is_ip_literal, is_loopback
from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.matching import host_of
from meshd.protocol.snapshot.names import FOREIGN_ORIGIN, LOCAL_SUFFIXES, foreign_host_reason
from meshd.request.exchange import Reply

MAX_OTHER_HEAD_SIZE: Final = 1024
"""Protocols that only begin like HTTP have a short first message."""


def check_browser_request(request: RequestHead, port: int, service: str) -> Reply | None:
    """The refusal of a request to a port on loopback, or None. ``service``: the name in its ``--bind``."""
    authority = request.authority
    host = host_of(authority)
    if (authority[len(host) + 1 :] or b"80") != b"%d" % port:
        return None
    name = _name_of(host)
    if not (is_ip_literal(name) or _is_local_name(name) or name == service):
        return _refusal(foreign_host_reason(service))
    origin = request.headers.get(b"origin")
    # For another origin, a browser adds a header only after a preflight request, which lacks it.
    if origin is None or request.headers.has(b"x-forwarded-for"):
        return None
    site = _name_of(host_of(origin.partition(b"://")[2]))
    if site == name or (is_loopback(site) and is_ip_literal(site)) or _is_local_name(site):
        return None
    return _refusal(FOREIGN_ORIGIN)


def may_hide_site(invalid_head: bytes) -> bool:
    """Whether a head that the proxy could not parse has an Origin, or is so long that its headers are still to come."""
    is_cut = len(invalid_head) > MAX_OTHER_HEAD_SIZE and b"\r\n\r\n" not in invalid_head
    return is_cut or b"\r\norigin:" in invalid_head.lower()


def _name_of(host: bytes) -> str:
    return host.decode("ascii", "replace").strip("[]").removesuffix(".")


def _is_local_name(name: str) -> bool:
    return name.endswith(LOCAL_SUFFIXES) or (name != "" and "." not in name and ":" not in name)


def _refusal(reason: str) -> Reply:
    return Reply(403, reason.encode(), detail="foreign_site", reason=reason)
