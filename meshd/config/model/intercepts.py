"""The running intercepts, in the resource that the control plane generates from their registrations. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.model.discovery.tunnels import REGISTRATION
from meshd.config.yaml.document import Document
from meshd.protocol.messages.intercepts import ALLOW_LABEL, InterceptName, InterceptRequest
from meshd.protocol.messages.proxy import CONTROL_NAMESPACE, RegisteredWorkload, read, write
from meshd.protocol.snapshot.tunnels import tunnel_host

_CONFIG_MAP: Final = "meshd-intercepts"


@attrs.frozen(order=True)
class InterceptLease:
    """One ``meshd intercept``."""

    namespace: str
    service: str
    service_port: int
    """0 for all ports with HTTP."""
    operator: str
    digest: str
    service_account: str
    host: str
    """With ``port``, the address of the developer's sidecar in the tunnel."""
    port: int
    paths: tuple[str, ...] = ()
    """It also gets the requests below these paths that have no mark."""

    @classmethod
    def of(cls, workload: RegisteredWorkload) -> InterceptLease | None:
        """None for another proxy."""
        registration = workload.registration
        name = InterceptName.parse(workload.node)
        if name is None:
            return None
        return cls(
            namespace=workload.namespace,
            service=name.service,
            service_port=registration.service_port,
            operator=name.operator,
            digest=name.digest,
            service_account=workload.service_account,
            host=tunnel_host(workload.namespace, workload.service_account, workload.node),
            port=registration.inbound_port,
            paths=registration.intercept_paths,
        )

    @property
    def request(self) -> InterceptRequest:
        """What its command has asked for. Raises ConfigError for invalid paths."""
        return InterceptRequest(self.service, self.namespace, self.service_port, self.paths)

    @property
    def target(self) -> str:
        """The service as the command names it."""
        return f"{self.service}.{self.namespace}" + (f":{self.service_port}" if self.service_port else "")


@attrs.frozen
class _Leases:
    leases: tuple[InterceptLease, ...]


def allows_intercepts(labels: Iterable[tuple[str, str]]) -> bool:
    """Whether these labels of a Namespace or a workload open it to intercepts."""
    return any(name == ALLOW_LABEL and value.lower() == "true" for name, value in labels)


def open_namespaces(namespaces: Iterable[Document]) -> frozenset[str]:
    """The names of the Namespaces that allow intercepts. Those of other clusters do not count."""
    return frozenset(each.name for each in namespaces if not each.cluster and allows_intercepts(each.labels.items()))


def leases_of(workloads: Iterable[RegisteredWorkload]) -> list[InterceptLease]:
    """The intercepts among registered proxies, sorted."""
    leases = (InterceptLease.of(each) for each in workloads if each.registration.tunnel)
    return sorted(filter(None, leases))


def lease_documents(leases: Sequence[InterceptLease]) -> tuple[Document, ...]:
    """The resource that ``read_leases`` reads; none without an intercept."""
    if not leases:
        return ()
    resource = ConfigMap(Map({_CONFIG_MAP: write(_Leases(tuple(leases))).decode()}))
    document = Document.of(resource, _CONFIG_MAP, namespace=CONTROL_NAMESPACE, origin=REGISTRATION)
    return (attrs.evolve(document, derived=True),)


def read_leases(config_maps: Iterable[Document]) -> tuple[InterceptLease, ...]:
    """A ConfigMap of the store with the same name does not count."""
    document = next((each for each in config_maps if each.name == _CONFIG_MAP and each.origin == REGISTRATION), None)
    if document is None:
        return ()
    data = document.resource.data[_CONFIG_MAP].encode()
    return read(_Leases, data, limit=len(data)).leases
