"""Types of fields that several kinds share, such as maps, durations, string matches and selectors. Pure.

Rules of this package:

- The names of classes and attributes are exactly those of Istio's or
  Kubernetes' JSON. A Python keyword gets a trailing underscore (``from_``).
- An absent field is ``None`` if its absence has a meaning, else Istio's default value.
- ``UNSUPPORTED`` names fields that meshd knows but does not implement: a
  document that sets one gets a warning. Some of them are attributes all the
  same, so that the compiler can see that they were set.
- ``PARTLY`` names fields that meshd implements in part, and describes which part. They
  get a warning too.
- ``REFUSED`` names known fields that restrict access and that meshd does
  not enforce: a document that sets one is rejected, because without
  the field more requests would be allowed than the document asks for.
  Neither applies to a field that is set to its default value.
- ``IRRELEVANT`` names fields that Istio does not read either, and fields that
  concern only Istio's own programs. As a ``Map`` it also gives the reason.
- ``OLD_NAMES`` maps old names of fields, which Istio's schemas still accept, to the current names.
- ``NULL_ITEMS`` names lists in which an item that is null counts as ``{}``.
- Any other field is an error with a suggestion.

A host name may end with a dot, such as ``api.example.com.``. The dot means that the name is complete (RFC 1034,
section 3.1). It is not part of the name: certificates, SNI and most requests omit it.

``UntypedResource`` is the type of resources that are kept as plain data. For example, a Deployment contains the
labels of its pods, a webhook selects the pods that get a sidecar, and an EnvoyFilter describes a patch. Analyses read
these objects, the compiler does not. Only Ingresses have an effect, see ``config/model/routing/ingress.py``. The
content is frozen: mappings are ``Map``, lists are tuples.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from typing import Annotated, Any, ClassVar, Final, NewType, TypeVar, overload

import attrs

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

Duration = NewType("Duration", float)
"""Seconds. Documents write them in Go's form: ``1h30m``, ``2.5s``, ``100ms``."""


@attrs.frozen
class Range:
    """The smallest and the largest whole number that a field can hold."""

    minimum: int
    maximum: int


@attrs.frozen
class Encoded:
    """Marks text that must be base64."""


Int32 = Annotated[int, Range(-(2**31), 2**31 - 1)]
Natural = Annotated[int, Range(0, 2**31 - 1)]
"""An ``int32`` that Istio's schemas forbid to be negative."""
UInt32 = Annotated[int, Range(0, 2**32 - 1)]
Int64 = Annotated[int, Range(-(2**63), 2**63 - 1)]
UInt64 = Annotated[int, Range(0, 2**64 - 1)]
Base64 = Annotated[str, Encoded()]
"""Protobuf's ``bytes``, as JSON writes them: still encoded."""

IntOrString = int | str
"""The number or the name of a port (Kubernetes)."""

TRUE: Final = frozenset({"true", "True", "TRUE", "t", "T", "1"})
FALSE: Final = frozenset({"false", "False", "FALSE", "f", "F", "0"})
"""The two values of boolean annotations, as Go parses them."""

DEFAULT_NAMESPACE = "default"


class Map(Mapping[K, V]):
    """An immutable, hashable mapping that keeps its order.

    Two maps with the same content are equal, whatever their order, as with ``dict``.
    """

    __slots__ = ("_hash", "_items")

    def __init__(self, items: Mapping[K, V] | Iterable[tuple[K, V]] = ()) -> None:
        self._items: dict[K, V] = dict(items._items if isinstance(items, Map) else items)
        self._hash: int | None = None

    def __getitem__(self, key: K) -> V:
        return self._items[key]

    def __iter__(self) -> Iterator[K]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)

    def __contains__(self, key: object) -> bool:
        return key in self._items

    # ``Mapping`` would do the same with ``__getitem__``, but takes ten times as long.

    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get(self, key: K, /, default: V | T) -> V | T: ...
    def get(self, key: K, /, default: T | None = None) -> V | T | None:
        return self._items.get(key, default)

    def keys(self) -> KeysView[K]:
        return self._items.keys()

    def values(self) -> ValuesView[V]:
        return self._items.values()

    def items(self) -> ItemsView[K, V]:
        return self._items.items()

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Map):
            return self._items == other._items
        if isinstance(other, Mapping):
            return self._items == dict(other)
        return NotImplemented

    def __hash__(self) -> int:
        if self._hash is None:
            self._hash = hash(frozenset(self._items.items()))
        return self._hash

    def __repr__(self) -> str:
        return f"Map({self._items!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return (Map, (self._items,))


Labels = Map[str, str]


@attrs.frozen
class Metadata:
    """The name and namespace of a resource, with its labels and annotations."""

    name: str = ""
    """Identifies the resource among those of its kind and namespace."""
    generateName: str = ""
    """A prefix from which Kubernetes makes a name."""
    namespace: str = ""
    """The group of services and resources that it belongs to. Most resources apply only there."""
    labels: Labels = Map()
    """Names with values, by which selectors find the resource."""
    annotations: Labels = Map()
    """Further settings and notes."""
    creationTimestamp: str = ""
    """The time of its creation, in the format of RFC 3339. Among conflicting resources, the oldest usually wins."""
    generation: int = 0
    """The number of its version, which Kubernetes sets."""

    NULL_ITEMS: ClassVar[frozenset[str]] = frozenset({"annotations"})
    BOOKKEEPING: ClassVar[frozenset[str]] = frozenset(
        {
            "clusterName",
            "deletionGracePeriodSeconds",
            "deletionTimestamp",
            "finalizers",
            "managedFields",
            "ownerReferences",
            "resourceVersion",
            "selfLink",
            "uid",
        }
    )
    """Fields that Kubernetes maintains for itself. They cause no finding."""


@attrs.frozen
class StringMatch:
    """A condition on a text.

    Set one of the fields, or write ``{}`` for any value.
    """

    exact: str | None = None
    """The whole text, with this case."""
    prefix: str | None = None
    """The beginning of the text."""
    regex: str | None = None
    """An RE2 expression that must match the whole text."""
    segments: bool = attrs.field(default=False, metadata={"derived": True})
    """For the ``prefix`` of a path: it matches whole segments only. Only the Gateway API can set this."""

    @property
    def presence(self) -> bool:
        """True for ``{}`` and ``regex: "*"``, which match any value."""
        return (self.exact is None and self.prefix is None and self.regex is None) or self.regex == "*"


@attrs.frozen
class PortSelector:
    """A port of the service."""

    number: UInt32 = 0
    """The service's port, not that of its workloads."""


@attrs.frozen
class Percent:
    """A share, as in ``{value: 2.5}``."""

    value: float = 0.0
    """A percentage from 0 to 100."""


@attrs.frozen
class WorkloadSelector:
    """Selects workloads by their labels. Without a selector or target, the resource applies to the whole namespace.

    A policy in the root namespace (``istio-system``) applies to all namespaces. The selector of a PeerAuthentication,
    Telemetry, ProxyConfig or DestinationRule never selects workloads of other namespaces.
    """

    matchLabels: Labels = Map()
    """The labels that a workload must all have, such as ``{app: reviews}``."""


@attrs.frozen
class LabelsSelector:
    """Selects workloads of this namespace by their labels."""

    labels: Labels = Map()
    """The labels that a workload must all have, such as ``{app: reviews}``."""


@attrs.frozen
class PolicyTargetReference:
    """A resource of the same namespace to which the policy applies, instead of a selector."""

    kind: str
    """``Gateway`` (of the Gateway API), ``Service``, ``ServiceEntry``, or ``GatewayClass`` with the name
    ``istio-waypoint``."""
    name: str
    """The name of the resource."""
    group: str = ""
    """Its API group: none for a Service, ``networking.istio.io`` for a ServiceEntry, and otherwise
    ``gateway.networking.k8s.io``."""
    namespace: str = ""
    """It must be empty."""


def full_name(host: str) -> str:
    """A host without the final dot. A text that is not such a name stays unchanged, so that validation can report it."""
    return host[:-1] if host.endswith(".") and host[-2:-1] not in {"", ".", "*", "/"} else host


def full_names(hosts: tuple[str, ...]) -> tuple[str, ...]:
    """The same for a list of hosts. A list with both forms, which Envoy needs, becomes one host."""
    if not any(host.endswith(".") for host in hosts):
        return hosts
    written = set(hosts)
    return tuple(full_name(host) for host in hosts if full_name(host) == host or full_name(host) not in written)


@attrs.frozen
class UntypedResource:
    """``content`` has all fields except ``apiVersion``, ``kind``, ``metadata`` and ``status``."""

    content: Map[str, Any] = Map()

    def get(self, *path: str | int) -> Any:
        """The value at a path, ``get("spec", "template", "metadata", "labels")``; None if there is none."""
        return look_up(self.content, *path)


def look_up(value: Any, *path: str | int) -> Any:
    """The value at a path in frozen plain data; None if there is none."""
    for step in path:
        if isinstance(value, Map):
            value = value.get(step)
        elif isinstance(value, tuple) and isinstance(step, int) and 0 <= step < len(value):
            value = value[step]
        else:
            return None
    return value


def freeze(value: Any) -> Any:
    """Plain data, made immutable and hashable.

    The parser has limited the depth of the document, so the recursion is limited too.
    """
    kind = type(value)
    if kind is dict:
        # A large file has some 100,000 of them, so no content is copied twice.
        frozen = Map.__new__(Map)
        frozen._items = {key: freeze(each) if type(each) in _PLAIN else each for key, each in value.items()}
        frozen._hash = None
        return frozen
    if kind is list:
        return tuple([freeze(each) if type(each) in _PLAIN else each for each in value])
    return value


_PLAIN = frozenset({dict, list})


def thaw(value: Any) -> Any:
    """The opposite of ``freeze``: plain data that can be written as JSON. Each mapping and list in it is a new one."""
    if isinstance(value, dict | Map):
        return {key: thaw(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [thaw(each) for each in value]
    return value


# Plain data may be invalid. A value of the wrong type counts as missing, so a condition with it selects more traffic.


def look_up_list(value: Any, *path: str | int) -> tuple[Any, ...]:
    """The list at a path in frozen plain data; empty if there is none."""
    inner = look_up(value, *path)
    return inner if isinstance(inner, tuple) else ()


def look_up_map(value: Any, *path: str | int) -> Map[str, Any]:
    """The object at a path in frozen plain data; empty if there is none."""
    return inner if isinstance(inner := look_up(value, *path), Map) else Map()


def look_up_text(value: Any, *path: str | int) -> str:
    """The text at a path in frozen plain data; "" if there is none."""
    return inner if isinstance(inner := look_up(value, *path), str) else ""


def look_up_port(value: Any, *path: str | int) -> int:
    """The port at a path in frozen plain data; 0 if there is none."""
    return inner if type(inner := look_up(value, *path)) is int and inner > 0 else 0
