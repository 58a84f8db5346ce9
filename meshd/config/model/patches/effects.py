"""The results of translators, and the interface between them and the compiler. Pure values.

A translation has two steps. The first one reads a patch without a proxy, and decides whether it is supported. Its results
are frozen and hashable, because they are keys of the compiler's cache. The second one creates the filters of one proxy.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any, TypeAlias

import attrs

from meshd.config.extensions.abc import ServiceCluster
from meshd.config.model.patches.values import Message
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.filters import FilterSpec
from meshd.protocol.snapshot.root import LogTarget


@attrs.frozen
class Site:
    """The place of an inserted filter in one proxy, for some routes."""

    resource: str
    """The EnvoyFilter that inserts the filter."""
    patch: int
    """The index of the patch in it."""
    name: str
    identity: str
    """The SPIFFE ID of the proxy; "" for outbound filters."""
    cluster: Callable[[str | AddedCluster], ServiceCluster]
    """Adds a cluster to the proxy. It raises ``ConfigError`` if no cluster has this name in Envoy."""
    route: Any = None
    """The result of ``read_route`` for the most specific ``typed_per_filter_config``; None if there is none."""
    levels: tuple[Any, ...] = ()
    """The same for the route, the virtual host and the route table, as far as they have one."""
    route_values: tuple[RouteValue, ...] = ()
    """The values for this type of filter, those of the route first."""
    route_key: str = ""
    """Names the part that has ``route``; "" if there is none."""
    unsupported_filters: tuple[str, ...] = ()
    """The inserted filters of this proxy that meshd cannot carry out."""


@attrs.frozen
class HttpTranslator:
    """The translation of one HTTP filter of Envoy."""

    name: str
    """Envoy's name, such as ``envoy.filters.http.cors``. It counts only if the patch has no type."""
    types: tuple[str, ...]
    """The types of its ``typed_config``."""
    read: Callable[[Message], Hashable]
    build: Callable[[Any, Site], Iterable[FilterSpec]]
    """Creates the filters from the result of ``read``. If it raises ``ConfigError``, the requests are refused."""
    summary: str
    """What meshd carries out, for the manual."""
    route_types: tuple[str, ...] = ()
    """The types in ``typed_per_filter_config``."""
    read_route: Callable[[Message], Hashable] | None = None
    """Returns ``DISABLED`` if the routes do not run the filter."""
    has_state: bool = False
    """Whether each route or virtual host with settings has its own state, and therefore its own filters."""
    needs: Callable[[Any], Iterable[tuple[str, ...]]] = lambda _settings: ()
    """The paths of metadata that Istio's own filters may store, but not their counterparts in meshd. A filter of the
    same resource must store them."""
    stores: Callable[[Any], Iterable[tuple[str, ...]]] = lambda _settings: ()
    idle_reason: Callable[[Any], str] = lambda _settings: ""
    """Why the settings of a filter or a route never limit a request; "" if they can."""
    requirement: str = ""
    """For a limit: what the filter or a route needs, so that ``build`` creates a filter."""


DISABLED = "disabled"


@attrs.frozen
class Insertion:
    """A new HTTP filter. Without a translator, it is only a name beside which other patches can insert."""

    name: str
    translator: HttpTranslator | None = None
    settings: Hashable = None
    disabled: bool = False
    """Only routes with settings for the filter run it."""


@attrs.frozen
class Removal:
    """The removal of the inserted HTTP filter that the patch matches."""


@attrs.frozen
class RouteSetting:
    """An entry of ``typed_per_filter_config``. ``settings`` is None if it only enables the filter."""

    name: str
    translator: HttpTranslator | None
    settings: Hashable


@attrs.frozen
class RouteValue:
    """A field of a route or a virtual host that all filters of one type read, such as ``rate_limits``."""

    filter: str
    """The ``name`` of the translator."""
    value: Hashable
    level: str = ""
    """The ``applyTo`` of the patch. The compiler sets it."""


@attrs.frozen
class Change:
    """Replaces each selected part of a snapshot that has the class ``part`` by ``function(part, *arguments)``.

    The classes are ``Listener``, ``FilterChain``, ``HttpManager``, ``TcpProxy``, ``VirtualHost``, ``Route`` and
    ``Cluster``.
    """

    part: type
    function: Callable[..., Any]
    """A function of a module, because a lambda would differ in each translation."""
    arguments: tuple[Hashable, ...] = ()
    accumulates: bool = False
    """Whether one last call gets the arguments of all changes of a route with this function, so that a growing list is
    not copied for each patch. No match and no other change may depend on its result."""


def _evolve(part: Any, *fields: tuple[str, Hashable]) -> Any:
    return attrs.evolve(part, **dict(fields))


def set_fields(part: type, **fields: Hashable) -> Change:
    """A change that sets fields."""
    return Change(part, _evolve, tuple(fields.items()))


@attrs.frozen
class AddedCluster:
    """A new cluster. A proxy gets it if one of its filters or routes uses it."""

    cluster: Cluster
    endpoints: EndpointGroup
    host: str = ""
    """The Host header of the requests to it; "" for its name."""


@attrs.frozen
class AddedLog:
    """A further access log for the requests or connections of the selected filter chains."""

    target: LogTarget
    http: bool = True


Effect: TypeAlias = Insertion | Removal | RouteSetting | RouteValue | Change | AddedCluster | AddedLog


@attrs.frozen
class SettingsTranslator:
    """The translation of some fields of a listener, a connection manager, a route or a cluster."""

    read: Callable[[Message], Iterable[Effect]]
    """Reads the fields that it knows, and leaves the others to other translators."""
    summary: str
    """The fields, for the manual."""


SettingsTranslators: TypeAlias = Mapping[str, tuple[SettingsTranslator, ...]]
