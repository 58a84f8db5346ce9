"""Chooses the user and the group of a proxy. Pure.

OpenShift admits only users from a range that it assigns to each namespace. Applications get the first ID of the range.
The connections of the proxy's user are not captured, so the proxy gets the last one.

Source: ``GetProxyIDs`` of Istio's ``pkg/kube/inject``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

import attrs

USER: Final = 1337
USER_RANGE: Final = "openshift.io/sa.scc.uid-range"
GROUP_RANGES: Final = "openshift.io/sa.scc.supplemental-groups"
MAX_USER_ID: Final = 2**31 - 1
"""The highest ID that Kubernetes accepts."""
MAX_MAPPED_ID: Final = 65535
"""The highest ID in a pod with ``hostUsers: false``."""
_RANGE: Final = re.compile(r"\s*([0-9]{1,10})([/-])([0-9]{1,10})\s*")


@attrs.frozen
class ProxyUser:
    """The IDs of the proxies in a namespace."""

    user: int = USER
    group: int = USER
    application: int | None = None
    """The user that OpenShift writes into each container without one."""

    @classmethod
    def of_namespace(cls, annotations: Mapping[str, str]) -> ProxyUser:
        """Return the IDs for a namespace with these annotations."""
        users = _parse_range(annotations.get(USER_RANGE, ""))
        if not users:
            return cls()
        groups = _parse_range(annotations.get(GROUP_RANGES, "").partition(",")[0]) or users
        return cls(users[-1], groups[-1], users[0])

    def in_pod(self, spec: Mapping[str, Any]) -> ProxyUser:
        """Return the IDs for one pod. A user namespace has only low IDs, and OpenShift admits 1337 there."""
        if spec.get("hostUsers") is False and max(self.user, self.group) > MAX_MAPPED_ID:
            return ProxyUser(application=self.application)
        return self

    def without_assigned(self, container: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a pod's own container for the proxy without the application's user, which would bypass the mesh."""
        context = container.get("securityContext") or {}
        if self.application is None or context.get("runAsUser") != self.application:
            return container
        return {**container, "securityContext": {key: value for key, value in context.items() if key != "runAsUser"}}


def _parse_range(text: str) -> range:
    """Read ``FIRST/SIZE`` or ``FIRST-LAST``. The range is empty if the text is invalid."""
    match = _RANGE.fullmatch(text)
    if match is None:
        return range(0)
    first, second = int(match[1]), int(match[3])
    last = first + second - 1 if match[2] == "/" else second
    return range(first, last + 1) if 0 < last <= MAX_USER_ID else range(0)
