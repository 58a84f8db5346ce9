"""Gives each path of a service to one intercept at a time. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from meshd.config.model.intercepts import InterceptLease
from meshd.protocol.messages.intercepts import InterceptRequest, is_below


def path_conflict(
    wanted: InterceptRequest, leases: Iterable[InterceptLease], share_instances: Callable[[str, str], bool]
) -> str:
    """Says which intercept already gets some requests for the wanted paths; "" if none does.

    ``share_instances``: whether two services of the namespace have an instance in common, whose sidecar could not tell
    their requests apart.
    """
    for lease in leases:
        taken = [path for path in lease.paths if any(_overlap(path, other) for other in wanted.paths)]
        if not taken or lease.namespace != wanted.namespace:
            continue
        if lease.service == wanted.service:
            has_same_requests = wanted.port == lease.service_port or 0 in (wanted.port, lease.service_port)
        else:
            has_same_requests = share_instances(lease.service, wanted.service)
        if has_same_requests:
            return f"{lease.operator} already intercepts all requests below {taken[0]} of {lease.target}"
    return ""


def _overlap(one: str, other: str) -> bool:
    return is_below(one, other) or is_below(other, one)
