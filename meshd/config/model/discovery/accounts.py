"""The service accounts whose workloads may serve a service, if an operator restricts them. Pure.

A sidecar registers itself with any labels. So without a restriction, every certificate of a namespace would be
sufficient to receive the requests for all of its services. In Kubernetes, this needs the permission to create Pods,
and Istio only accepts the registration of a machine with a WorkloadGroup. In meshd, all accounts of the namespace may
serve a service until one of these names the service accounts:

* a WorkloadGroup whose workloads the service selects, with ``serviceAccount``
* a written WorkloadEntry that the service selects, with ``serviceAccount``, or a pod of a cluster
* the ``subjectAltNames`` of a ServiceEntry, or Istio's annotations of a Service

After that, registered workloads with other accounts are not endpoints of the service. The templates of Deployments do
not count, because meshd starts no Pods from them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import Workload, WorkloadIndex, selects
from meshd.config.model.proxy import SERVICE_LABEL, Groups, labels_in
from meshd.config.yaml.document import Document

ACCOUNTS: Final = "alpha.istio.io/kubernetes-serviceaccounts"
"""Annotation of a Service: service accounts of its own namespace, separated by commas."""
IDENTITIES: Final = "alpha.istio.io/canonical-serviceaccounts"
"""The same with full identities."""
MOST_TOLD: Final = 3
"""The maximum number of services that one message names."""
MOST_TEXT: Final = 2048
"""The maximum length of the message in characters."""

Accounts = Mapping[str, str]
"""The accounts that serve a service (``namespace/account``), each with the document that names it."""


@attrs.frozen
class RestrictedService:
    """A service with restricted service accounts."""

    service: str
    namespace: str
    selector: tuple[tuple[str, str], ...]
    accounts: Accounts

    def admits(self, account: str) -> bool:
        """Whether a registered workload with this account (of the service's namespace) is an endpoint of the service."""
        return f"{self.namespace}/{account}" in self.accounts

    def refusal(self, account: str) -> str:
        """The reason for the rejection, and how to fix it."""
        (named, source), *_ = sorted(self.accounts.items())
        return (
            f"{account} may not serve {self.service}, because {source} names {named.rpartition('/')[2]};"
            f" start the sidecar with --service-account {named.rpartition('/')[2]}, or create a WorkloadGroup with the"
            f" service's labels and serviceAccount: {account}"
        )


@attrs.frozen
class _Group:
    """A WorkloadGroup with a service account, and the labels of its workloads."""

    name: str
    account: str
    labels: Mapping[str, str]


class Servers:
    """Selects the workloads of the services of one mesh. Used only while the mesh is created."""

    def __init__(self, index: WorkloadIndex, groups: Groups) -> None:
        self.index = index
        self._groups: dict[tuple[str, str, str], list[_Group]] = {}
        for (namespace, name), group in groups.items():
            if account := group.template.serviceAccount:
                labels = labels_in(group, {})
                # For a service that no document declares, only the name is known.
                names = {(SERVICE_LABEL, name), (SERVICE_LABEL, labels.get("app", name))}
                for pair in {*labels.items(), *names}:
                    said = _Group(name, account, {**labels, pair[0]: pair[1]})
                    self._groups.setdefault((namespace, *pair), []).append(said)
        # The only mutable state besides caches.
        self.guards: list[RestrictedService] = []

    def of(self, service: Service, document: Document) -> list[Workload]:
        """The workloads that a service selects, without those that may not serve it."""
        found = self.index.select(service.namespace, service.selector)
        accounts = dict(self._said(service, document, found)) if service.selector else {}
        if not accounts:
            return found
        guard = RestrictedService(service.host, service.namespace, service.selector, accounts)
        self.guards.append(guard)
        return [each for each in found if not each.registered or guard.admits(each.service_account)]

    def _said(self, service: Service, document: Document, found: Iterable[Workload]) -> Iterator[tuple[str, str]]:
        where = f"{document.kind} {document.namespace}/{document.name}"
        for account in _named(document):
            yield account, where
        for group in self._groups.get((service.namespace, *service.selector[0]), ()):
            if selects(service.selector, group.labels):
                yield f"{service.namespace}/{group.account}", f"WorkloadGroup {service.namespace}/{group.name}"
        for each in found:
            if each.service_account and not each.registered:
                source = (
                    f"Pod {each.namespace}/{each.pod}" if each.pod else f"WorkloadEntry {each.namespace}/{each.name}"
                )
                yield f"{each.namespace}/{each.service_account}", source


def _named(document: Document) -> Iterator[str]:
    """The service accounts that the service's own document names."""
    if isinstance(document.resource, ServiceEntry):
        yield from _of_identities(document.resource.subjectAltNames)
        return
    for name in document.annotations.get(ACCOUNTS, "").split(","):
        if name.strip():
            yield f"{document.namespace}/{name.strip()}"
    yield from _of_identities(document.annotations.get(IDENTITIES, "").split(","))


def _of_identities(texts: Iterable[str]) -> Iterator[str]:
    """The account from ``spiffe://DOMAIN/ns/NAMESPACE/sa/ACCOUNT``; other names do not belong to the mesh."""
    for text in texts:
        match text.strip().split("/"):
            case ["spiffe:", "", _, "ns", namespace, "sa", account]:
                yield f"{namespace}/{account}"


class RestrictedServiceIndex:
    """The restricted services of a mesh, indexed by the labels of workloads. Immutable."""

    def __init__(self, guards: Iterable[RestrictedService] = ()) -> None:
        self._by_label: dict[tuple[str, str, str], list[RestrictedService]] = {}
        for guard in guards:
            self._by_label.setdefault((guard.namespace, *guard.selector[0]), []).append(guard)

    def refusal(self, namespace: str, account: str, labels: Mapping[str, str]) -> str:
        """The services that select a registered workload but do not accept its account.

        The text has the reason and the fix; it is "" if there are no such services.
        """
        refused = [
            guard.refusal(account)
            for pair in labels.items()
            for guard in self._by_label.get((namespace, *pair), ())
            if selects(guard.selector, labels) and not guard.admits(account)
        ]
        return "; ".join(sorted(refused)[:MOST_TOLD])[:MOST_TEXT]
