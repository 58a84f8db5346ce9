"""What a kind of ``meshd.dev`` provides, and what it gets from the compiler. Pure.

The YAML loader imports all kinds. So a kind does not import the compiler, and it imports ``meshd.policy`` only inside
its functions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Protocol

import attrs

from meshd.config.kinds.networking.virtual_service import Headers, HTTPMatchRequest, HTTPRedirect
from meshd.config.kinds.problems import Problem
from meshd.config.kinds.security import Rule
from meshd.config.model.resource import NamedResource
from meshd.config.validation.selectors import check_selector_or_target_refs
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.filters import AuthorizationRule, FilterSpec
from meshd.protocol.snapshot.matches import HeaderOperations, Redirect, RouteMatch


@attrs.frozen
class CompiledFilters:
    """The filters of one proxy, and the clusters that they need in addition to those of its routes."""

    http: tuple[FilterSpec, ...] = ()
    tcp: tuple[FilterSpec, ...] = ()
    clusters: tuple[Cluster, ...] = ()
    endpoints: tuple[EndpointGroup, ...] = ()
    secrets: tuple[str, ...] = ()

    @classmethod
    def joined(cls, parts: Iterable[CompiledFilters]) -> CompiledFilters:
        """All parts in their order. Unlike ``sum``, this copies each filter once."""
        columns = zip(*(attrs.astuple(part, recurse=False) for part in parts), strict=True)
        return cls(*(tuple(item for items in column for item in items) for column in columns))

    def __add__(self, other: CompiledFilters) -> CompiledFilters:
        return self.joined((self, other))


@attrs.frozen
class ServiceCluster:
    """The cluster with which a filter calls a service of the mesh."""

    host: str
    cluster: str
    own_ports: tuple[int, ...]
    """The ports on which the workload itself is this service."""
    clusters: tuple[Cluster, ...]
    endpoints: tuple[EndpointGroup, ...]


class Compiler(Protocol):
    """The compiler of one proxy. It translates the fields that a kind shares with the kinds of Istio."""

    @property
    def is_gateway(self) -> bool:
        """Whether the proxy is a gateway."""
        ...

    @property
    def path_normalization(self) -> str:
        """The path normalization of the proxy's listeners."""
        ...

    def match(self, match: HTTPMatchRequest) -> RouteMatch | None:
        """The conditions of a VirtualService's ``match``; None if it can never apply."""
        ...

    def headers(self, headers: Headers | None) -> tuple[HeaderOperations, HeaderOperations]:
        """The changes of requests and of responses."""
        ...

    def redirect(self, redirect: HTTPRedirect) -> Redirect | None:
        """A redirect; None if its status is not valid."""
        ...

    def rule(self, policy: NamedResource[Any], rule: Rule) -> AuthorizationRule | None:
        """The requests that ``from``, ``to`` and ``when`` select; None means all."""
        ...

    def scope(self, policy: NamedResource[Any], rule: Rule, *, tcp: bool = False) -> AuthorizationRule:
        """The same for a protection. With ``tcp``, conditions on requests count as true."""
        ...

    def secret(self, policy: NamedResource[Any]) -> str:
        """The name in a snapshot of a policy's private entries; "" if it has none."""
        ...

    def service(self, host: str, port: int, namespace: str) -> ServiceCluster:
        """The service that a resource of this namespace names.

        Raises:
            ConfigError: There is no such service, or it does not have this port.
        """
        ...


@attrs.frozen
class Extension:
    """One kind of ``meshd.dev``."""

    resource: type[Any]
    """The class of ``spec``. Its name is the name of the kind, and its docstring is the reference for users."""
    validate: Callable[[Document], Iterator[Problem]]
    compile: Callable[[Sequence[NamedResource[Any]], Compiler], CompiledFilters] | None = None
    """Gets the resources that apply to a proxy, if there are any: those of the root namespace first, then by name.
    A kind with this function is a policy, and must have the fields ``selector`` and ``targetRefs``."""
    protects: bool = False
    """Whether the kind decides about access. Proxies then refuse the traffic that an invalid resource selects."""

    @property
    def name(self) -> str:
        """The name of the kind."""
        return self.resource.__name__

    def problems(self, document: Document) -> Iterator[Problem]:
        """The problems of a document, including those of the fields that all policies have."""
        if self.compile is not None:
            yield from check_selector_or_target_refs(document.resource, ("spec",))
        yield from self.validate(document)
