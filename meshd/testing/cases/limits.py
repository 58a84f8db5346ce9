"""The resources that the simulation cannot run. A case whose call meets one has no result."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.envoy import NEEDS_ENVOY
from meshd.analysis.analyzers.meshd.policies import selector_of
from meshd.analysis.analyzers.meshd.unsupported import unenforced
from meshd.analysis.explain.hops import Hop
from meshd.config.extensions.access_list import AccessList
from meshd.config.model.replacement import selects_labels
from meshd.config.model.unsupported.search import ENVOY_KINDS
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.matches import Direction
from meshd.unknown import Unknown

_HINT = "test this call in a running mesh, or leave the resource out with `config`"
_UNDEFINED_AUTHORIZER = re.compile(r"provider cannot be called: .*there is no service (\S+)")


class Unsimulated(NamedTuple):
    """Such a resource."""

    document: Document
    reason: Unknown


def unsimulated_resources(documents: Sequence[Document], hosts: Collection[str], lists: Path) -> list[Unsimulated]:
    """Those that only Envoy runs, and lists that no simulated proxy can load.

    Args:
        documents: The configuration.
        hosts: The names of the simulated servers.
        lists: The directory with the files of lists.
    """
    for_envoy = _for_envoy(documents)
    found = []
    for document in documents:
        resource = document.resource
        if str(document.key) in for_envoy:
            found.append(Unsimulated(document, Unknown(f"only Envoy runs {document.key}", _HINT)))
        elif isinstance(resource, AccessList) and resource.file and not (lists / resource.file).is_file():
            hint = f"put it at {lists / resource.file}"
            found.append(Unsimulated(document, Unknown(f"the file of {document.key} is missing", hint)))
        elif isinstance(resource, AccessList) and resource.url and not _is_simulated(resource.url, hosts):
            hint = "serve it with a service of the test, and map its host under `names`"
            found.append(Unsimulated(document, Unknown(f"the URL of {document.key} is outside the simulation", hint)))
    return found


def _for_envoy(documents: Sequence[Document]) -> set[str]:
    if not any((document.key.group, document.kind) in ENVOY_KINDS for document in documents):
        return set()
    return {
        finding.resource
        for finding in unenforced.run(AnalyzerContext.of(documents))
        if finding.code == NEEDS_ENVOY.code
    }


def _is_simulated(url: str, hosts: Collection[str]) -> bool:
    host = urlsplit(url).hostname or ""
    return host in hosts or host.partition(".")[0] in hosts


def missing_authorizers(hops: Iterable[Hop], servers: Collection[str]) -> Iterator[Unknown]:
    """The authorizers that these hops call, unless they are among the hosts and addresses of ``servers``."""
    hint = "add it under `services` with its `answers`, and map a host outside the mesh under `names`"
    for hop in hops:
        hosts = _UNDEFINED_AUTHORIZER.findall(hop.decision.reason)
        calls = " ".join(step.because for step in hop.decision.steps if step.is_uncertain)
        if calls and hop.snapshot:
            groups = hop.snapshot.endpoints
            served = {group.cluster for group in groups if any(each.host in servers for each in group.endpoints)}
            called = (cluster for cluster in hop.snapshot.clusters if f" at {cluster.name};" in calls)
            hosts += (cluster.service or cluster.name for cluster in called if cluster.name not in served)
        yield from (Unknown(f"the simulation has no authorizer {host}", hint) for host in hosts if host not in servers)


def reasons_at(hops: Iterable[Hop], resources: Iterable[Unsimulated], root_namespace: str) -> Iterator[Unknown]:
    """The reasons of the resources that select a proxy of these hops."""
    proxies = [hop.view for hop in hops if not hop.view.absent]
    for document, reason in resources:
        labels = (selector_of(document) or {}).items()
        for proxy in proxies:
            is_in_namespace = document.namespace in {root_namespace, proxy.scope.namespace}
            has_effect = proxy.mode is not Direction.OUTBOUND or not isinstance(document.resource, AccessList)
            if is_in_namespace and has_effect and selects_labels(labels, dict(proxy.scope.labels)):
                yield reason
                break
