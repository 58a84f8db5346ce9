"""Decides how a proposal is written so that it also works in another namespace. Pure."""

from __future__ import annotations

import re
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.model.discovery.services import HTTP_PORT, Service
from meshd.config.model.hosts import resolve
from meshd.config.model.proxy import TEST_ACCOUNT

_PRINCIPAL: Final = re.compile(r"([^/]+)/ns/([^/]+)/sa/([^/]+)")


@attrs.frozen
class Portability:
    """What a proposal for one mesh can leave out."""

    is_project: bool = False
    """Whether it is the mesh of ``meshd up``, whose namespace and ports exist on no server."""
    trust_domain: str = ""
    """That of the callers that are named by their service account; "" to name all by their principal."""
    lines: frozenset[str] = frozenset()
    """The accounts of a project that a server has, too."""

    @classmethod
    def of(cls, config: MeshConfiguration) -> Portability:
        """A proposal for Pods may be for a cluster whose Istio is too old for ``serviceAccounts``."""
        has_pods = any(each.kind == "Pod" for each in config.documents)
        return cls(config.is_project, "" if has_pods else config.trust_domain, config.project_lines - {TEST_ACCOUNT})

    def metadata(self, name: str, namespace: str) -> dict[str, str]:
        """The metadata of a resource."""
        return {"name": name} if self._omits(namespace) else {"name": name, "namespace": namespace}

    def host(self, service: Service) -> str:
        """The host of a service in a rule of its namespace."""
        is_short = self._omits(service.namespace) and resolve(service.name, service.namespace) == service.host
        return service.name if is_short else service.host

    def ports(self, targets: frozenset[int]) -> tuple[int, ...]:
        """The ports of a rule; () for all. In a project, each process has port 80 instead of its real one."""
        return () if self.is_project and targets == {HTTP_PORT} else tuple(sorted(targets))

    def is_local(self, principal: str) -> bool:
        """Whether a caller exists only in the project. On a server, its name may be that of any service."""
        found = _PRINCIPAL.fullmatch(principal) if self.is_project else None
        return found is not None and found[2] == DEFAULT_NAMESPACE and found[3] not in self.lines

    def account(self, principal: str, namespace: str) -> str:
        """The service account of a caller from the policy's own namespace; "" for any other caller."""
        found = None if self.is_local(principal) else _PRINCIPAL.fullmatch(principal)
        return found[3] if found and (found[1], found[2]) == (self.trust_domain, namespace) else ""

    def _omits(self, namespace: str) -> bool:
        return self.is_project and namespace == DEFAULT_NAMESPACE
