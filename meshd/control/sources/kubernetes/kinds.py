"""The kinds of Kubernetes objects that the mesh reads, and their API paths and versions. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final
from urllib.parse import quote, urlencode

import attrs

from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import UntypedResource
from meshd.config.kinds.registry import (
    CORE,
    DISCOVERY,
    FOREIGN_KINDS,
    GATEWAY_API,
    MESHD,
    MIXER,
    NETWORKING,
    SECURITY,
    Kind,
)

PAGE_SIZE: Final = 100
"""Objects in one response. If they are too large, ``client.py`` requests fewer."""
MAX_MESSAGE_LENGTH: Final = 400
"""Of a message about a pod. An application may write 4 KB into its termination message."""
STATE_SECRET: Final = "meshd.dev/state"  # noqa: S105 - a type, not a password
"""The type of the Secrets with the state of control planes. They have the key of the CA, so they never become part of
the configuration."""
SELECTORS: Final[Mapping[str, str]] = {
    "Secret": "type!=kubernetes.io/service-account-token,type!=helm.sh/release.v1,type!=kubernetes.io/dockerconfigjson,"
    f"type!={STATE_SECRET}",
    "Pod": "status.phase!=Succeeded,status.phase!=Failed",
}
"""Filters on the server. They exclude most Secrets of a cluster, including the largest, and completed pods."""
POLICY_GROUPS: Final = frozenset({SECURITY, MESHD, MIXER})
"""Groups with kinds that deny callers."""
SERVICE_KINDS: Final = frozenset({"Service", "EndpointSlice", "ServiceEntry", "WorkloadEntry"})
"""Kinds that declare services and their endpoints."""
Family = tuple[str, str]
"""A group and a kind."""
_REQUIRED_VERBS: Final = frozenset({"list", "watch"})


def _is_watched(kind: Kind) -> bool:
    if kind.resource is not UntypedResource:
        # Kubernetes writes the same endpoints as EndpointSlices.
        return (kind.group, kind.name) != (CORE, "Endpoints")
    # Resources without an effect are also read, so that their authors get a finding.
    return bool(kind.effect) or kind.group.endswith("istio.io") or kind.group == GATEWAY_API


WATCHED_KINDS: Final = tuple(kind for kind in (*KINDS, *FOREIGN_KINDS) if _is_watched(kind))
"""The kinds for a cluster that configures the mesh."""
REGISTRY_FAMILIES: Final = frozenset(
    {(DISCOVERY, "EndpointSlice"), *((CORE, name) for name in ("Service", "Namespace", "Pod", "Node"))}
)
REGISTRY_KINDS: Final = tuple(kind for kind in WATCHED_KINDS if (kind.group, kind.name) in REGISTRY_FAMILIES)
"""The kinds for a cluster that only provides services."""
REMOTE_CLUSTER_KINDS: Final = (
    *REGISTRY_KINDS,
    *(kind for kind in WATCHED_KINDS if (kind.group, kind.name) == (NETWORKING, "WorkloadEntry")),
)
"""The kinds for a cluster that has joined. Its Services may include virtual machines (Istio's
PILOT_ENABLE_CROSS_CLUSTER_WORKLOAD_ENTRY)."""


@attrs.frozen
class ApiResource:
    """A resource type in a discovery response."""

    name: str
    kind: str
    verbs: tuple[str, ...] = ()


@attrs.frozen
class ApiResourceList:
    """``/apis/GROUP/VERSION``."""

    resources: tuple[ApiResource, ...] = ()


@attrs.frozen
class GroupVersion:
    """One version of a group."""

    version: str


@attrs.frozen
class Group:
    """One group of ``/apis``."""

    name: str
    versions: tuple[GroupVersion, ...] = ()


@attrs.frozen
class GroupList:
    """``/apis``."""

    groups: tuple[Group, ...] = ()


@attrs.frozen
class Resource:
    """A resource type that can be listed and watched."""

    group: str
    version: str
    name: str
    kind: str
    namespace: str = ""
    """Empty for the objects of all namespaces."""
    fields: str = ""
    """A field selector instead of the usual one of the kind."""
    labels: str = ""
    """A label selector."""

    @property
    def family(self) -> Family:
        """The group and kind, which all versions share."""
        return self.group, self.kind

    @property
    def api_version(self) -> str:
        """The API version in the notation of objects."""
        return f"{self.group}/{self.version}" if self.group else self.version

    @property
    def denies_callers(self) -> bool:
        """Whether a mesh without these resources would allow callers that they deny."""
        return self.group in POLICY_GROUPS

    @property
    def is_needed(self) -> bool:
        """Whether a mesh without these resources would lose services, or allow callers that they deny."""
        return self.denies_callers or self.kind in SERVICE_KINDS

    def list_path(self, after: str = "", page_size: int = PAGE_SIZE) -> str:
        """The path of a page with ``page_size`` objects: the first one, or the one after a ``continue`` token."""
        return self._path({"limit": str(page_size)} | ({"continue": after} if after else {}))

    def watch_path(self, version: str, seconds: int) -> str:
        """The path of a watch since a version, for this number of seconds."""
        return self._path(
            {
                "watch": "1",
                "allowWatchBookmarks": "true",
                "resourceVersion": version,
                "timeoutSeconds": str(seconds),
            }
        )

    def _path(self, query: dict[str, str]) -> str:
        selectors = {"fieldSelector": self.fields or SELECTORS.get(self.kind, ""), "labelSelector": self.labels}
        query |= {name: selector for name, selector in selectors.items() if selector}
        return f"{collection_path(self.api_version, self.namespace, self.name)}?{urlencode(query)}"

    def __str__(self) -> str:
        return f"{self.name}.{self.group}" if self.group else self.name


def group_version_path(group: str, version: str) -> str:
    """The path of a version of a group."""
    parts = ("apis", group, version) if group else ("api", version)
    return "/".join(quote(part, safe="") for part in parts)


def collection_path(api_version: str, namespace: str, plural: str) -> str:
    """The path of the objects of one type in a namespace; with "", in the whole cluster."""
    group, _, version = api_version.rpartition("/")
    within = f"namespaces/{quote(namespace, safe='')}/" if namespace else ""
    return f"{group_version_path(group, version)}/{within}{quote(plural, safe='')}"


def versions_to_discover(groups: GroupList, watched: Collection[Kind] = WATCHED_KINDS) -> tuple[tuple[str, str], ...]:
    """Return the groups and versions that may contain relevant types, the best version first."""
    served = {group.name: {each.version for each in group.versions} for group in groups.groups} | {CORE: {"v1"}}
    wanted = dict.fromkeys((kind.group, version) for kind in watched for version in kind.versions)
    return tuple((group, version) for group, version in wanted if version in served.get(group, ()))


def select_watchable_resources(
    lists: Iterable[tuple[str, str, ApiResourceList]], watched: Collection[Kind] = WATCHED_KINDS
) -> tuple[Resource, ...]:
    """Return each kind once, in the best version that can be listed and watched."""
    served = {
        (group, version, each.kind): each.name
        for group, version, listed in lists
        for each in listed.resources
        # A subresource has the same kind as its resource.
        if "/" not in each.name and set(each.verbs) >= _REQUIRED_VERBS
    }
    chosen = []
    for kind in watched:
        version = next((each for each in kind.versions if (kind.group, each, kind.name) in served), "")
        if version:
            chosen.append(Resource(kind.group, version, served[kind.group, version, kind.name], kind.name))
    return tuple(chosen)
