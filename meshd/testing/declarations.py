"""The services that the configuration of a test declares, with their ports, versions and accounts. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

import attrs

from meshd.config.kinds.kubernetes import Service as KubernetesService
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.model.discovery.kubernetes import known_workload, service_account_of
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import resolve, service_host
from meshd.config.yaml.document import Document

CONTROLLERS = frozenset({"Deployment", "StatefulSet", "DaemonSet", "ReplicaSet"})
_ANY_LABEL = ("", "")


@attrs.frozen
class DeclaredService:
    """A service that the configuration declares.

    ``known`` is False when it declares none; all other fields are then empty. ``labels`` are those of its selector.
    ``versions`` come from its Deployments or subsets ("" for one without a version).
    """

    name: str
    namespace: str
    known: bool = True
    labels: Mapping[str, str] = attrs.Factory(dict)
    account: str = ""
    port: int = 0
    versions: tuple[str, ...] = ("",)


class Pod(NamedTuple):
    """The template of a Deployment or a similar resource."""

    labels: Mapping[str, str]
    account: str


class Declarations:
    """The services that a configuration declares. Finding one reads only the resources that may concern it."""

    def __init__(self, documents: Iterable[Document]) -> None:
        self._services: dict[tuple[str, str], Document] = {}
        self._subsets: dict[str, list[str]] = defaultdict(list)
        """The versions by host."""
        self._pods: dict[tuple[str, str, str], list[Pod]] = defaultdict(list)
        """By namespace, and the name and value of each label."""
        for document in documents:
            self._add(document)

    def _add(self, document: Document) -> None:
        resource = document.resource
        if isinstance(resource, KubernetesService):
            self._services.setdefault((document.name, document.namespace), document)
        elif isinstance(resource, DestinationRule):
            versions = (subset.labels["version"] for subset in resource.subsets if "version" in subset.labels)
            self._subsets[resolve(resource.host, document.namespace)] += versions
        elif document.kind in CONTROLLERS and (known := known_workload(document)) is not None:
            pod = Pod(known.labels, service_account_of(known.spec))
            for label in (_ANY_LABEL, *known.labels.items()):
                self._pods[document.namespace, *label].append(pod)

    def find(self, name: str, namespace: str) -> DeclaredService:
        """The declaration of a service."""
        document = self._services.get((name, namespace))
        return DeclaredService(name, namespace, known=False) if document is None else self._declared(document)

    def others(self, taken: Container[tuple[str, str]]) -> tuple[DeclaredService, ...]:
        """All services with a selector, except those with these names and namespaces."""
        documents = (document for key, document in self._services.items() if key not in taken)
        return tuple(self._declared(document) for document in documents if document.resource.selector)

    def _declared(self, document: Document) -> DeclaredService:
        service: KubernetesService = document.resource
        first = service.ports[0] if service.ports else None
        target = (first.targetPort or first.port) if first is not None else 0
        selector = service.selector.items()
        candidates = min((self._pods[document.namespace, *label] for label in (_ANY_LABEL, *selector)), key=len)
        pods = [pod for pod in candidates if selects(selector, pod.labels)]
        versions = [pod.labels.get("version", "") for pod in pods]
        subsets = self._subsets[service_host(document.name, document.namespace)]
        return DeclaredService(
            document.name,
            document.namespace,
            labels=dict(service.selector),
            account=pods[0].account if pods else "",
            port=target if isinstance(target, int) else first.port if first is not None else 0,
            versions=tuple(dict.fromkeys(versions or subsets or [""])),
        )
