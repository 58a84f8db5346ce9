"""Host names in configuration: short names, wildcards, visibility, an index by host, and names of workloads. Pure.

Names in configuration are compared without changes of case; the host of a request is in lower case. Source: Istio's
``pkg/config/host`` and ``pkg/config/visibility``.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cached_property
from typing import Final, Generic, Protocol, TypeVar

DOMAIN = "cluster.local"
"""The DNS domain of the mesh's own services."""

SYSTEM_NAMESPACES: Final = ("istio-system", "meshd-system")
"""The system namespace, whose label sets the network of a whole cluster."""
GATEWAY_NAMESPACE: Final = "istio-system"
"""That of the default ingress gateway."""

MESH = "mesh"
"""The name that means all sidecars, in the ``gateways`` of a VirtualService."""


def is_wildcard(host: str) -> bool:
    """``*``, ``*.example.com`` or ``*-v1.example.com``."""
    return host.startswith("*")


def is_ip(host: str) -> bool:
    """Whether a text is an IPv4 or IPv6 address."""
    if ":" not in host and not host[-1:].isdigit():
        # Most values are names, and an exception for each of them would take much longer.
        return False
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def cidr(written: str) -> str:
    """An address or a CIDR as a CIDR without host bits; any other text is returned unchanged."""
    try:
        return str(ipaddress.ip_network(written, strict=False))
    except ValueError:
        return written


def service_host(name: str, namespace: str, domain: str = DOMAIN) -> str:
    """The full name of a Kubernetes Service."""
    return f"{name}.{namespace}.svc.{domain}"


def resolve(host: str, namespace: str) -> str:
    """The full name of a host in a rule. A name without a dot is a service of the *rule's* namespace."""
    if "." in host or is_wildcard(host) or ":" in host or not host:
        return host
    return service_host(host, namespace)


def covers(pattern: str, host: str) -> bool:
    """Whether ``pattern`` matches every name that ``host`` matches."""
    if not is_wildcard(pattern):
        return pattern == host
    if is_wildcard(host):
        return host[1:].endswith(pattern[1:])
    return host.endswith(pattern[1:])


def overlaps(host: str, other: str) -> bool:
    """Whether there is a name that both match."""
    return covers(host, other) or covers(other, host)


def narrower_host(host: str, other: str) -> str | None:
    """The more specific of two overlapping hosts; None if they do not overlap."""
    if covers(host, other):
        return other
    return host if covers(other, host) else None


def specificity(host: str) -> tuple[bool, int, str]:
    """A sort key: the most specific host first.

    Exact names come before wildcards, long names before short ones, then in alphabetical order.
    """
    return (is_wildcard(host), -len(host), host)


def gateway_name(name: str, namespace: str) -> str:
    """The full name of a gateway in a rule of ``namespace``: ``ns/name``.

    ``name`` and ``./name`` are in the rule's own namespace.

    A name with a dot is the old form, the full name of a service: ``name.ns.svc.cluster.local``.
    """
    if name == MESH:
        return name
    owner, slash, short = name.partition("/")
    if slash:
        return f"{namespace}/{short}" if owner == "." else name
    short, dot, domain = name.partition(".")
    return f"{domain.partition('.')[0]}/{short}" if dot else f"{namespace}/{name}"


def namespace_of(host: str) -> str:
    """The namespace in the full host of a Service; "" for other hosts."""
    name = host.removesuffix(f".svc.{DOMAIN}")
    return "" if name == host else name.rpartition(".")[2]


def is_visible(export_to: Collection[str], owner: str, viewer: str) -> bool:
    """Whether an object of the namespace ``owner`` is visible in the namespace ``viewer``.

    An empty list means ``*``; ``.`` is the owner's own namespace, ``~`` means no namespace. To ask for many
    viewers, pass a set.
    """
    if not export_to or "*" in export_to:
        return True
    return (viewer in export_to and viewer != "~") or (viewer == owner and "." in export_to)


def domains(host: str, viewer: str) -> tuple[str, ...]:
    """The Host headers (lower case, without port) with which clients of a namespace can reach a host.

    A service of the mesh has short names: ``reviews`` in its own namespace, ``reviews.default`` and
    ``reviews.default.svc`` in all.
    """
    name = host.lower()
    domains = [name]
    suffix = f".svc.{DOMAIN}"
    if name.endswith(suffix):
        short = name.removesuffix(suffix)
        service, _, namespace = short.partition(".")
        domains.append(f"{name}.")
        if namespace == viewer and service != "*":
            domains.append(service)
        if namespace:
            domains += [short, f"{short}.svc"]
    return tuple(domains)


def service_aliases(host: str, viewer: str) -> tuple[str, ...]:
    """The names that operators use for a service in a namespace.

    These are the names that callers use, and its own name even if that has dots. For callers, ``shop.eu`` is the
    service ``shop`` of the namespace ``eu`` (Istio).
    """
    name = host.lower()
    short_name, _, namespace = name.removesuffix(f".svc.{DOMAIN}").rpartition(".")
    dotted = "." in short_name and namespace == viewer and name.endswith(f".svc.{DOMAIN}")
    return (*domains(host, viewer), short_name) if dotted else domains(host, viewer)


def address_literals(addresses: tuple[str, ...]) -> tuple[str, ...]:
    """The IP addresses of a service, without CIDRs, in the form of a Host header."""
    return tuple(f"[{address}]" if ":" in address else address for address in addresses if is_ip(address))


Value = TypeVar("Value")


class NameIndex(Generic[Value]):
    """Hosts, exact or with a wildcard, and the value of each. Immutable.

    The index finds ``*.example.com`` by its end. It compares other wildcards (``*-v1.example.com``) one by one,
    because there are few.
    """

    def __init__(self, pairs: Iterable[tuple[str, Value]]) -> None:
        self._exact: dict[str, list[Value]] = {}
        self._wildcards: dict[str, list[tuple[str, Value]]] = {}
        self._partial: list[tuple[str, Value]] = []
        for host, value in pairs:
            if not is_wildcard(host):
                self._exact.setdefault(host, []).append(value)
            elif host.startswith("*.") or host == "*":
                self._wildcards.setdefault(host[2:], []).append((host, value))
            else:
                self._partial.append((host, value))

    def exact(self, host: str) -> list[Value]:
        """The values of exactly this name."""
        return self._exact.get(host, [])

    def covering(self, host: str) -> Iterator[Value]:
        """The values whose name or wildcard covers ``host`` completely."""
        yield from (value for _, value in self.covering_names(host))

    def covering_names(self, host: str) -> Iterator[tuple[str, Value]]:
        """The same with the names, the longest wildcard first (wildcards of other forms last)."""
        if not is_wildcard(host):
            yield from ((host, value) for value in self.exact(host))
        end = host
        while end:
            # "*.a.b" covers itself, so the search starts with its own end.
            _, _, end = end.partition(".")
            yield from self._wildcards.get(end, ())
        yield from (pair for pair in self._partial if covers(pair[0], host))

    def covered(self, pattern: str) -> Iterator[Value]:
        """The values whose name or wildcard ``pattern`` covers."""
        if not is_wildcard(pattern):
            yield from self.exact(pattern)
        elif pattern.startswith("*."):
            yield from self._by_end.get(pattern[2:], ())
        else:
            yield from (value for name, value in self._everything() if covers(pattern, name))

    def overlapping(self, host: str) -> Iterator[Value]:
        """The values whose name overlaps with ``host``; a value appears once for each of its hosts."""
        if not is_wildcard(host):
            yield from self.covering(host)
            return
        for name, value in self.covering_names(host):
            if name != host:
                yield value
        yield from self.covered(host)

    @cached_property
    def _by_end(self) -> dict[str, list[Value]]:
        """All values by each end of their names: "b.c" and "c" for "a.b.c"."""
        by_end: dict[str, list[Value]] = {}
        for name, value in self._everything():
            end = name
            while end:
                _, _, end = end.partition(".")
                by_end.setdefault(end, []).append(value)
        return by_end

    def _everything(self) -> Iterator[tuple[str, Value]]:
        yield from ((host, value) for host, values in self._exact.items() for value in values)
        yield from (pair for pairs in self._wildcards.values() for pair in pairs)
        yield from self._partial


_SPIFFE_ID: Final = re.compile(r"spiffe://[^/]+/ns/(?P<namespace>[^/]+)/sa/(?P<account>[^/]+)")


def without_spiffe(name: str) -> str:
    """``NAMESPACE/SERVICE-ACCOUNT`` for a SPIFFE ID, which certificates and logs show; other names are unchanged."""
    match = _SPIFFE_ID.fullmatch(name)
    return name if match is None else f"{match['namespace']}/{match['account']}"


_GENERATED = "[bcdfghjklmnpqrstvwxz2456789]"
"""The characters with which Kubernetes completes names."""
MAX_POD_PREFIX_LENGTH = 58
"""Kubernetes shortens a name to this length, and adds five characters."""
POD_SUFFIXES = {
    **dict.fromkeys(("", "po", "pod", "pods"), ""),
    **dict.fromkeys(("deploy", "deployment", "deployments"), f"-{_GENERATED}{{4,10}}-{_GENERATED}{{5}}"),
    **dict.fromkeys(("ds", "daemonset", "rs", "replicaset", "job"), f"-{_GENERATED}{{5}}"),
    **dict.fromkeys(("sts", "statefulset"), "-[0-9]+"),
}
"""By kubectl's word for a kind: what the names of its pods have after its own name."""


def matches_pod_name(typed: str, pod: str, namespace: str) -> bool:
    """Whether ``POD`` or ``KIND/NAME``, each with an optional ``.NAMESPACE``, means this pod."""
    kind, _, name = typed.removeprefix(f"{namespace}/").rpartition("/")
    name, suffix = name.removesuffix(f".{namespace}"), POD_SUFFIXES.get(kind.removesuffix(".apps"))
    if suffix is None or not name:
        return False
    if _GENERATED in suffix and len(pod) == MAX_POD_PREFIX_LENGTH + 5 and "." not in name[MAX_POD_PREFIX_LENGTH:]:
        name, suffix = f"{name}-"[:MAX_POD_PREFIX_LENGTH], f"({_GENERATED}{{4,10}}-)?{_GENERATED}+"
    return pod.startswith(name) and re.fullmatch(suffix, pod[len(name) :]) is not None


def matches_pod_of_proxy(typed: str, node: str, namespace: str) -> bool:
    """The same for the pod in a proxy's name ``VERSION.POD.PORT``. Both a version and a pod may have dots."""
    *parts, port = node.split(".")
    pods = (".".join(parts[start:]) for start in range(1, len(parts)))
    return port.isdigit() and any(matches_pod_name(typed, pod, namespace) for pod in pods)


class NamedProxy(Protocol):
    """A proxy that is not running."""

    @property
    def name(self) -> str: ...
    @property
    def namespace(self) -> str: ...
    @property
    def service_account(self) -> str: ...
    @property
    def service(self) -> str: ...


def matches_proxy_name(node: NamedProxy, name: str, namespace: str, *, by_pod: bool) -> bool:
    """Whether a name for `meshd forget` means this proxy, its workload or its service; with ``by_pod``, or its machine."""
    if bool(node.service) and name.lower() in service_aliases(service_host(node.service, node.namespace), namespace):
        return True
    is_in_namespace = namespace == node.namespace or name.endswith(f".{node.namespace}")
    if by_pod and is_in_namespace and matches_pod_of_proxy(name, node.name, node.namespace):
        return True
    space, slash, bare = name.rpartition("/")
    if not slash:
        bare = name.removesuffix(f".{node.namespace}")
        space = namespace if bare == name else node.namespace
    # The name of a proxy begins with the name of its workload, followed by the machine's name. `meshd describe` prints
    # its service account at the end.
    return bool(bare) and space == node.namespace and f"{node.name}.{node.service_account}.".startswith(f"{bare}.")


def select_proxies(proxies: Iterable[Value], has_name: Callable[..., bool]) -> list[Value]:
    """The proxies that an operator means. A pod or machine counts only if no workload has the name.

    Args:
        proxies: All candidates.
        has_name: Whether a proxy has the name. It also gets ``by_pod``, as in ``matches_workload_name``.
    """
    found = [each for each in proxies if has_name(each, by_pod=True)]
    return [each for each in found if has_name(each, by_pod=False)] or found


def matches_workload_name(
    typed: str, name: str, namespace: str, *others: str, service_account: str = "", by_pod: bool = True
) -> bool:
    """Whether a name means this workload.

    Args:
        typed: A name, or its beginning up to a hyphen or dot: ``reviews``, ``reviews-v1``. The namespace may be before it
            (``default/reviews-v1``) or after it (``reviews.default``, or the full host). Or the SPIFFE ID of its
            service account, or its pod (``matches_pod_name``).
        name: The name of the workload.
        namespace: Its namespace.
        others: Its other names, such as the name in ``meshd proxy-status``.
        service_account: Its service account. `meshd describe` prints it after the other name.
        by_pod: Whether the pod counts. Outside Kubernetes this is the machine, which may have the name of a service.
    """
    if (identity := without_spiffe(typed)) != typed:
        return identity == f"{namespace}/{service_account}"
    if by_pod and any(matches_pod_of_proxy(typed, each, namespace) for each in (name, *others)):
        return True
    prefix, slash, bare = typed.rpartition("/")
    bare = bare.partition(".svc.")[0].removesuffix(f".{namespace}")
    if prefix != namespace and POD_SUFFIXES.get(prefix):
        # A workload has the name of its Deployment, also if its pods have other host names.
        return bare == name
    if not bare or (slash and prefix != namespace):
        return False
    if service_account:
        others = (*others, *(f"{each}.{service_account}" for each in others if each))
    return any(each == bare or each.startswith((f"{bare}-", f"{bare}.")) for each in (name, *others))


def split_address(address: str) -> tuple[str, int]:
    """Host and port of ``keyval:9070``; port 0 if it is not an address."""
    host, _, port = address.rpartition(":")
    number = int(port) if port.isascii() and port.isdecimal() and len(port) <= 5 else 0
    host = host.removeprefix("[").removesuffix("]")
    return (host, number) if host and 0 < number <= 65535 else (address, 0)
