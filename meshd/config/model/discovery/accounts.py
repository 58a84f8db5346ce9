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

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import Workload, selects
from meshd.config.model.proxy import SERVICE_LABEL, Groups, labels_in_group
from meshd.config.yaml.document import Document
from meshd.incremental.persistent import SortedMap, update_groups

ACCOUNTS: Final = "alpha.istio.io/kubernetes-serviceaccounts"
"""Annotation of a Service: service accounts of its own namespace, separated by commas."""
IDENTITIES: Final = "alpha.istio.io/canonical-serviceaccounts"
"""The same with full identities."""
MAX_LISTED_SERVICES: Final = 3
"""The maximum number of services that one message names."""
MAX_MESSAGE_LENGTH: Final = 2048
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
        (allowed, source), *_ = sorted(self.accounts.items())
        return (
            f"{account} may not serve {self.service}, because {source} names {allowed.rpartition('/')[2]};"
            f" start the sidecar with --service-account {allowed.rpartition('/')[2]}, or create a WorkloadGroup with the"
            f" service's labels and serviceAccount: {account}"
        )


@attrs.frozen
class _Group:
    """A WorkloadGroup with a service account, and the labels of its workloads."""

    name: str
    account: str
    labels: Mapping[str, str]


class AccountRestrictions:
    """Decides which of the selected workloads may serve a service."""

    def __init__(self, groups: Groups) -> None:
        self._groups: dict[tuple[str, str, str], list[_Group]] = {}
        for (namespace, name), group in groups.items():
            if account := group.template.serviceAccount:
                labels = labels_in_group(group, {})
                # For a service that no document declares, only the name is known.
                names = {(SERVICE_LABEL, name), (SERVICE_LABEL, labels.get("app", name))}
                for pair in {*labels.items(), *names}:
                    entry = _Group(name, account, {**labels, pair[0]: pair[1]})
                    self._groups.setdefault((namespace, *pair), []).append(entry)

    def of(
        self, service: Service, document: Document, selected: list[Workload]
    ) -> tuple[list[Workload], RestrictedService | None]:
        """The selected workloads without those that may not serve the service, and its restriction if it has one."""
        accounts = dict(self._allowed_accounts(service, document, selected)) if service.selector else {}
        if not accounts:
            return selected, None
        restriction = RestrictedService(service.host, service.namespace, service.selector, accounts)
        admitted = [each for each in selected if not each.registered or restriction.admits(each.service_account)]
        return admitted, restriction

    def _allowed_accounts(
        self, service: Service, document: Document, workloads: Iterable[Workload]
    ) -> Iterator[tuple[str, str]]:
        resource = f"{document.kind} {document.namespace}/{document.name}"
        for account in _declared_accounts(document):
            yield account, resource
        for group in self._groups.get((service.namespace, *service.selector[0]), ()):
            if selects(service.selector, group.labels):
                yield f"{service.namespace}/{group.account}", f"WorkloadGroup {service.namespace}/{group.name}"
        for each in workloads:
            if each.service_account and not each.registered:
                source = (
                    f"Pod {each.namespace}/{each.pod}" if each.pod else f"WorkloadEntry {each.namespace}/{each.name}"
                )
                yield f"{each.namespace}/{each.service_account}", source


def _declared_accounts(document: Document) -> Iterator[str]:
    """The service accounts that the service's own document names."""
    if isinstance(document.resource, ServiceEntry):
        yield from _accounts_of_identities(document.resource.subjectAltNames)
        return
    for name in document.annotations.get(ACCOUNTS, "").split(","):
        if name.strip():
            yield f"{document.namespace}/{name.strip()}"
    yield from _accounts_of_identities(document.annotations.get(IDENTITIES, "").split(","))


def _accounts_of_identities(texts: Iterable[str]) -> Iterator[str]:
    """The account from ``spiffe://DOMAIN/ns/NAMESPACE/sa/ACCOUNT``; other names do not belong to the mesh."""
    for text in texts:
        match text.strip().split("/"):
            case ["spiffe:", "", _, "ns", namespace, "sa", account]:
                yield f"{namespace}/{account}"


@attrs.frozen(eq=False)
class RestrictedServiceIndex:
    """The restricted services of a mesh, indexed by the labels of workloads."""

    _by_label: SortedMap[tuple[str, str, str], tuple[RestrictedService, ...]] = attrs.field(factory=SortedMap)

    def updated(self, old: Collection[RestrictedService], new: Collection[RestrictedService]) -> RestrictedServiceIndex:
        """The same with other restrictions in place of the old ones."""
        removed, added = ([((each.namespace, *each.selector[0]), each) for each in side] for side in (old, new))
        return RestrictedServiceIndex(update_groups(self._by_label, removed, added)) if old or new else self

    def refusal(self, namespace: str, account: str, labels: Mapping[str, str]) -> str:
        """The services that select a registered workload but do not accept its account.

        The text has the reason and the fix; it is "" if there are no such services.
        """
        refused = [
            restriction.refusal(account)
            for pair in labels.items()
            for restriction in self._by_label.get((namespace, *pair), ())
            if selects(restriction.selector, labels) and not restriction.admits(account)
        ]
        return "; ".join(sorted(refused)[:MAX_LISTED_SERVICES])[:MAX_MESSAGE_LENGTH]
