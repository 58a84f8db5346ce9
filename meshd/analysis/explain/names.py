"""Finds workloads by the names that meshd prints, and similar names for a wrong one. Pure.

`meshd proxy-status` prints ``reviews-v1.host-7.15006.default``: the service with its version, the machine, the port
and the namespace. Other commands print the workload, its service, its service account or its SPIFFE ID, with the
namespace before or after the name. Only whole names count, because a similar workload may have other rights.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from meshd.analysis.explain.config import MeshConfiguration, account_of
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.hosts import POD_SUFFIXES, matches_pod_of_proxy
from meshd.config.model.proxy import GATEWAY, SERVICE_LABEL, ProxyAttributes
from meshd.protocol.messages.proxy import WORKLOAD_NAME
from meshd.text import similar_names

MIN_SIMILARITY: Final = 0.7
MAX_SUGGESTIONS: Final = 3
NAMING_LABELS: Final = (WORKLOAD_NAME, SERVICE_LABEL, "app", "app.kubernetes.io/name")
PRINCIPAL: Final = re.compile(r"(?:spiffe://)?(?P<domain>[^/]+)/ns/(?P<namespace>[^/]+)/sa/(?P<account>[^/]+)")
"""A SPIFFE ID. Policies and recorded requests have it without the scheme."""


class Caller(NamedTuple):
    """A running proxy, or a workload of the resources."""

    source: ProxyAttributes | KnownWorkload
    account: str
    aliases: tuple[str, ...] = ()
    """See ``MeshConfiguration.aliases``."""

    @property
    def labels(self) -> dict[str, str]:
        return dict(self.source.labels)

    @property
    def is_running_gateway(self) -> bool:
        return isinstance(self.source, ProxyAttributes) and self.source.kind == GATEWAY

    def short_names(self) -> set[str]:
        """Its names without a machine or a namespace."""
        labels = self.labels
        names = {self.account, self.source.name, *(labels.get(key, "") for key in NAMING_LABELS)}
        if "app" in labels and "version" in labels:
            names.add(f"{labels['app']}-{labels['version']}")
        if self.is_running_gateway:
            names.add(labels.get("istio", ""))
        return names - {""}

    def has_name(self, name: str) -> bool:
        """`meshd describe` prints the account after the name of a proxy."""
        node = name.removesuffix(f".{self.account}")
        return node in self.aliases or name in self.short_names() or f"{name}.{self.account}" == self.source.name

    def has_pod(self, name: str) -> bool:
        """Whether this is its pod or container, or ``deploy/NAME``."""
        kind, _, owner = name.rpartition("/")
        if POD_SUFFIXES.get(kind) and owner == self.source.name:
            return True
        return any(matches_pod_of_proxy(name, alias, self.source.namespace) for alias in self.aliases)


def printed_name(name: str, namespace: str, account: str) -> str:
    """The name of a sidecar as in `meshd proxy-status`; for workloads of resources, ``NAMESPACE/NAME``.

    Registered workloads have the name of their node, which ends with the port, and that of their account.
    """
    node = name.removesuffix(f".{account}")
    registered = node != name and node.rpartition(".")[2].isdigit()
    return f"{node}.{namespace}" if registered else f"{namespace}/{name}"


def known_callers(config: MeshConfiguration) -> Iterator[Caller]:
    """The running proxies, and then the workloads of the resources."""
    for proxy in config.proxies:
        yield Caller(proxy, proxy.service_account, config.aliases.get(proxy, ()))
    for workload in config.pods.everything:
        # Files need not describe Istio's default gateway, but in a running mesh it exists only if it runs.
        if workload.document is not None or not config.complete:
            yield Caller(workload, account_of(workload) or "default")


def named_callers(config: MeshConfiguration, callers: Sequence[Caller], name: str, namespace: str) -> list[Caller]:
    """The callers with a name. Running proxies replace the resources that describe them.

    Args:
        config: The mesh.
        callers: The candidates.
        name: As the user wrote it.
        namespace: For a name without one. If it is "", a running mesh also finds the name outside of ``default``.
    """
    if (principal := PRINCIPAL.fullmatch(name)) is None:
        found = _with_name(callers, name, namespace or "default")
        if not found and not namespace and config.complete:
            found = _with_name(callers, name, None)
    elif config.complete and principal["domain"] != config.trust_domain:
        found = []
    else:
        identity = (principal["namespace"], principal["account"])
        found = [each for each in callers if (each.source.namespace, each.account) == identity]
    return [each for each in found if isinstance(each.source, ProxyAttributes)] or found


def _with_name(callers: Sequence[Caller], name: str, default: str | None) -> list[Caller]:
    """Those whose account has the name come first. ``default``: the namespace of a name without one; None for all."""
    # Compose allows "_" in the names of services, and meshd replaces it.
    name = name.replace("_", "-")
    namespaces = {each.source.namespace for each in callers}
    bare_names = {each: without_namespace(name, each, default or each) for each in namespaces}
    candidates = [(each, bare) for each in callers if (bare := bare_names[each.source.namespace])]
    found = [(each, bare) for each, bare in candidates if each.has_name(bare)]
    # Outside Kubernetes the pod is the machine, which may have the name of a service.
    found = found or [(each, bare) for each, bare in candidates if each.has_pod(bare)]
    return [each for each, _ in sorted(found, key=lambda pair: pair[0].account != pair[1])]


def without_namespace(name: str, expected: str, default: str) -> str:
    """A name without its namespace, which is before or after it; "" if it has another namespace than ``expected``."""
    if name.startswith(f"{expected}/"):
        return name.removeprefix(f"{expected}/").removesuffix(f".{expected}")
    host = f"{name}.".partition(".svc.")[0].removesuffix(".")
    if host.endswith(f".{expected}"):
        return host.removesuffix(f".{expected}")
    return name if expected == default else ""


def similar_callers(callers: Iterable[Caller], name: str) -> list[str]:
    """The names that a wrong one may mean, as in ``default/reviews``. The most similar one comes first."""
    namespaces: dict[str, set[str]] = {}
    for caller in callers:
        for short_name in caller.short_names():
            namespaces.setdefault(short_name, set()).add(caller.source.namespace)
    bare_name = name.rpartition("/")[2].partition(".")[0]
    similar = similar_names(bare_name, namespaces, limit=MAX_SUGGESTIONS, cutoff=MIN_SIMILARITY)
    if bare_name in similar:
        similar = [bare_name]
    return [f"{namespace}/{each}" for each in similar for namespace in sorted(namespaces[each])][:MAX_SUGGESTIONS]
