"""Warns at `meshd apply` and `kubectl apply` if a change has another effect at the proxies that run Envoy.

Both functions run in a thread. Only a mesh with such proxies loads the translation.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import attrs

from meshd.config.model.findings import NOT_ANALYZED, Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import Nodes
from meshd.net.owners import Contained, Owner
from meshd.units import SECONDS

CHANGE_TIME_LIMIT: Final = 10 * SECONDS
"""After this time, no further proxy is examined. Other changes wait meanwhile."""
ADMISSION_TIME_LIMIT: Final = 0.5 * SECONDS
"""The same for an API server, which asks for each resource of a chart in turn."""
MAX_ADMISSION_DOCUMENTS: Final = 2000
"""In a larger mesh, even the first proxy could take too long for an API server. Only the resource's namespace and the
root namespace count then."""


@attrs.frozen(eq=False)
class EnvoyWarnings:
    """The warnings of one control plane."""

    _publisher: Publisher[Any, ProxyAttributes]
    _nodes: Nodes
    _clock: Callable[[], float]

    def of_change(
        self, before: tuple[Document, ...], after: tuple[Document, ...], time_limit: float = CHANGE_TIME_LIMIT
    ) -> tuple[Finding, ...]:
        """The warnings for an operator's change."""
        mesh = self._publisher.mesh
        proxies = [node.scope for node in self._nodes.local_and_remote if node.scope.envoy]
        if mesh is None or not proxies:
            return ()
        from meshd.app.envoy.preview import findings_of_change

        deadline = self._clock() + time_limit
        # A warning must not prevent the change that would repair a mesh.
        with Contained(Owner.REQUEST, "the differences with Envoy"):
            return findings_of_change(before, after, proxies, home=mesh.home, is_late=lambda: self._clock() > deadline)
        return ()

    def of_admission(self, document: Document, cluster: tuple[Document, ...]) -> list[Finding]:
        """The warnings for one resource. kubectl shows only the message, so that names any other resource."""
        mesh = self._publisher.mesh
        if mesh is not None and len(cluster) > MAX_ADMISSION_DOCUMENTS:
            namespaces = {"", document.namespace, mesh.root_namespace}
            cluster = tuple(other for other in cluster if other.namespace in namespaces)
        if len(cluster) > MAX_ADMISSION_DOCUMENTS:
            return []
        others = (other for other in cluster if other.name != document.name or other.key != document.key)
        findings = []
        for finding in self.of_change(cluster, (*others, document), ADMISSION_TIME_LIMIT):
            if finding.code == NOT_ANALYZED:
                # It would appear for each resource of each chart. The proxies report to `meshd check` anyway.
                continue
            if finding.resource in {"", str(document.key)}:
                findings.append(finding)
            else:
                findings.append(attrs.evolve(finding, message=f"{finding.resource}: {finding.message}"))
        return findings
