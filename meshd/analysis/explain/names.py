"""Finds a proxy by a name that `meshd proxy-status` prints, and the nearest name for a wrong one. Pure.

`meshd proxy-status` prints ``reviews-v1.host-7.15006.default``: the service with its version, the machine, the port
and the namespace. In Kubernetes, it prints the pod and the namespace. People also write ``reviews.default`` and
``reviews``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.explain.config import MeshConfiguration, account_of
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.hosts import POD_SUFFIXES
from meshd.config.model.proxy import ProxyAttributes
from meshd.text import similar_names

MIN_SIMILARITY: Final = 0.7


def printed_name(name: str, namespace: str, account: str) -> str:
    """The name of a sidecar as in `meshd proxy-status`; for workloads of resources, ``NAMESPACE/NAME``.

    Registered workloads have the name of their node, which ends with the port, and that of their account.
    """
    node = name.removesuffix(f".{account}")
    registered = node != name and node.rpartition(".")[2].isdigit()
    return f"{node}.{namespace}" if registered else f"{namespace}/{name}"


def running_proxy(proxies: Iterable[ProxyAttributes], name: str, namespace: str) -> ProxyAttributes | None:
    """The running proxy with a name of ``proxy-status``; ``namespace`` applies to names without one."""
    longest, best = 0, None
    for each in proxies:
        bare_name = _without_namespace(name, each.namespace, namespace)
        for alias in _proxy_names(each):
            # The longest name is the most specific one: ``shop-v2`` also begins like the proxy ``shop``.
            if bare_name and len(alias) > longest and _is_node(bare_name, alias):
                longest, best = len(alias), each
    return best


def described_workload(workloads: Iterable[KnownWorkload], name: str, namespace: str) -> KnownWorkload | None:
    """The workload in the resources with a name of ``proxy-status``."""
    for each in workloads:
        bare_name = _without_namespace(name, each.namespace, namespace)
        if bare_name and bare_name in {each.name, each.labels.get("app", ""), account_of(each)}:
            return each
    return None


def _without_namespace(name: str, expected: str, default: str) -> str:
    """A name without its namespace, which is before or after it; "" if it has another namespace than ``expected``."""
    prefix, slash, bare = name.rpartition("/")
    if prefix != expected and prefix in POD_SUFFIXES and prefix:
        # A proxy has the name of its Deployment.
        slash = ""
    elif slash and prefix != expected:
        return ""
    if bare.endswith(f".{expected}"):
        return bare.removesuffix(f".{expected}")
    return bare if slash or expected == default else ""


def _is_node(bare_name: str, alias: str) -> bool:
    """Whether this is ``alias``, its name with machine and port, or one of its pods."""
    if bare_name == alias:
        return True
    head, _, port = bare_name.rpartition(".")
    return (port.isdigit() and f"{head}.".startswith(f"{alias}.")) or bare_name.startswith(f"{alias}-")


def _proxy_names(proxy: ProxyAttributes) -> Iterator[str]:
    """The names of a proxy, with and without its version."""
    labels = dict(proxy.labels)
    app, version = labels.get("app", ""), labels.get("version", "")
    if app and version:
        yield f"{app}-{version}"
    if proxy.name:
        yield proxy.name
    if app and not version:
        yield app


def similar_proxy(config: MeshConfiguration, name: str, namespace: str) -> str:
    """The existing name that is most similar to a wrong one, as in ``default/reviews``; "" if there is none."""
    names = {
        f"{each.namespace}/{alias}": None for each in config.proxies for alias in (each.name, each.service_account)
    }
    names |= {
        f"{each.namespace}/{alias}": None for each in config.pods.everything for alias in (each.name, account_of(each))
    }
    qualified_name = name if "/" in name else f"{namespace}/{name}"
    similar = similar_names(qualified_name, names, cutoff=MIN_SIMILARITY)
    return similar[0] if similar else ""
