"""The filters that keep other users and the pages of other sites from a sidecar's outbound and bound ports. Pure.

Envoy does not know the user of a connection, so it asks its supervisor (``runtime/outbound.py``). It asks at the
client's first byte, and holds all bytes until the decision. A server that sends first has greeted the client by then.

The rules for browsers are those of ``proxy/downstream/browsers.py``.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.envoy.context import POLICIES_CLUSTER
from meshd.envoy.filters import rbac
from meshd.envoy.filters.inbound import connection_check
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.filters.rbac_matchers import PERMISSIONS
from meshd.envoy.values import Json
from meshd.protocol.snapshot.names import FOREIGN_ORIGIN, LOCAL_SUFFIXES, foreign_host_reason

USER_HEADER: Final = "x-meshd-outbound"
"""The metadata of a call: the addresses of the client and of the proxy."""
_HOST_POLICY: Final = "foreign-site-host"
_ORIGIN_POLICY: Final = "foreign-site-origin"
_LOCAL_NAME: Final = rf"[^.:]+|[^:]*(?:{'|'.join(map(re.escape, LOCAL_SUFFIXES))})"


def user_filters(port: int) -> list[Json]:
    """The network filters for a listener at this port. Captured connections have another one, and are not checked."""
    is_direct = {"permissions": [{"destination_port": port}], "principals": [{"any": True}]}
    addresses = {"key": USER_HEADER, "value": "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS% %DOWNSTREAM_LOCAL_ADDRESS%"}
    supervisor = {"envoy_grpc": {"cluster_name": POLICIES_CLUSTER}, "initial_metadata": [addresses]}
    return connection_check("user", is_direct, supervisor)


def browser_filter(service: str, port: int) -> Json:
    """The HTTP filter for the port of a ``--bind``."""

    def has_header(name: str, pattern: str) -> Json:
        return {"header": {"name": name, "string_match": {"safe_regex": {"regex": f"(?i){pattern}"}}}}

    names = rf"{_LOCAL_NAME}|{re.escape(service)}"
    # A browser leaves out only the port 80.
    own_port = f":{port}" if port != 80 else "(?::80)?"
    on_loopback = PERMISSIONS.any_of([{"destination_ip": rbac.cidr(block)} for block in ("127.0.0.0/8", "::1")])
    is_checked = [on_loopback, has_header(":authority", rf"(?:[^:]*|\[.*\]){own_port}")]
    is_own_host = has_header(":authority", rf"(?:{names}|\d+(?:\.\d+){{3}}|\[.*\])\.?{own_port}")
    is_own_origin = has_header("origin", rf"[^:]*://(?:{names}|127(?:\.\d+){{3}}|\[::1\])\.?(?::\d+)?")
    is_from_page = [
        {"header": {"name": "origin", "present_match": True}},
        PERMISSIONS.negate({"header": {"name": "x-forwarded-for", "present_match": True}}),
    ]
    conditions = {
        _HOST_POLICY: [PERMISSIONS.negate(is_own_host)],
        _ORIGIN_POLICY: [*is_from_page, PERMISSIONS.negate(is_own_origin)],
    }
    policies = {
        name: {"permissions": [PERMISSIONS.all_of([*is_checked, *tests])], "principals": [{"any": True}]}
        for name, tests in conditions.items()
    }
    return rbac.rbac_filter(ConnectionOrigin(), rules={"action": "DENY", "policies": policies})


def browser_mappers(service: str) -> list[Json]:
    """The entries of a ``local_reply_config`` that explain these refusals."""
    reasons = {_HOST_POLICY: foreign_host_reason(service), _ORIGIN_POLICY: FOREIGN_ORIGIN}
    return [{"filter": rbac.denied_by(name), "body": {"inline_string": reason}} for name, reason in reasons.items()]
