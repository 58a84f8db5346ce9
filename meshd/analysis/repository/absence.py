"""Decides whether a finding about something absent is a fault, or only shows what the input lacks. Pure.

Such a finding has the field ``missing``. It becomes an Info if another source may have its target, unless the files
contradict that: they have a name that differs by a typo, or the same name in another namespace.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.index import WORKLOAD_KINDS
from meshd.analysis.analyzers.meshd.policies import selector_of
from meshd.analysis.analyzers.meshd.protections import PROTECTION_CODES, UNPROTECTED_WAY
from meshd.analysis.analyzers.typos import Names
from meshd.analysis.repository.installers import Installers
from meshd.analysis.repository.selection import Extent
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.kubernetes import Service
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.problems import Level, MissingKind, MissingTarget
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import DOMAIN, service_host
from meshd.config.yaml.document import Document, Key
from meshd.grouping import grouped

_SUFFIX: Final = f".svc.{DOMAIN}"
_OTHER_SOURCE: Final = "the input is incomplete, so another source may have it"
_NOT_IN_GIT: Final = frozenset({MissingKind.SECRET, MissingKind.GATEWAY_WORKLOAD, MissingKind.NAMESPACE})
_PROTECTION_CODES: Final = frozenset(each.code for each in PROTECTION_CODES)
_ROUTE_KINDS: Final = ("Gateway", "VirtualService", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "Ingress")
_NOT_ON_GATEWAY: Final = "IST0132"
"""Istio also reports this code if the gateway is missing."""


@attrs.frozen(eq=False)
class AbsenceCheck:
    """The decisions for one analysis."""

    _context: AnalyzerContext
    _extent: Extent
    _installers: Installers

    def judge(self, findings: Collection[Finding]) -> Iterator[Finding]:
        """The findings of the analyzers, with the levels that the input justifies."""
        without_gateway = {
            (each.resource, each.origin)
            for each in findings
            if each.missing and each.missing.kind is MissingKind.GATEWAY
        }
        for finding in findings:
            is_repeated = finding.code == _NOT_ON_GATEWAY and (finding.resource, finding.origin) in without_gateway
            if self._extent is Extent.COMPLETE or not is_repeated:
                yield self._judge_one(finding)

    def _judge_one(self, finding: Finding) -> Finding:
        doubt = "" if finding.level is Level.INFO else self._doubt(finding)
        if not doubt:
            return finding
        if meant := self._meant_name(finding):
            is_named = "did you mean" in finding.message or meant in finding.message
            return finding if is_named else attrs.evolve(finding, message=f"{finding.message}; did you mean {meant}?")
        return attrs.evolve(finding, level=Level.INFO, message=f"{finding.message}; but {doubt}")

    def _doubt(self, finding: Finding) -> str:
        """Why the finding may be wrong; "" if the input proves it."""
        missing = finding.missing
        if missing is not None and missing.kind is not MissingKind.FIELD:
            if self._extent is Extent.INCOMPLETE:
                return _OTHER_SOURCE
            if self._extent is Extent.STORE_IN_GIT and self._is_outside_git(missing):
                return "it may be kept outside this repository"
        # The other analyzers look for skipped resources themselves.
        if finding.code in _PROTECTION_CODES and (skipped := self._skipped_candidate(finding)):
            return f"{skipped} was not analyzed, and may change this"
        return ""

    def _is_outside_git(self, missing: MissingTarget) -> bool:
        if missing.kind is MissingKind.HOST:
            return _split_host(missing.name)[1] not in {"", *self._service_namespaces}
        if missing.kind is MissingKind.GATEWAY:
            return missing.name.partition("/")[0] not in self._service_namespaces
        return missing.kind in _NOT_IN_GIT

    def _skipped_candidate(self, finding: Finding) -> Key | None:
        kind, _, name = finding.resource.partition(" ")
        namespace, root = name.partition("/")[0], self._context.mesh.root_namespace
        missing = finding.missing.kind if finding.missing else None
        if missing is MissingKind.ROUTE:
            return next((key for each in _ROUTE_KINDS for key in self._skipped.get(each, ())), None)
        kinds: Iterable[str] = ()
        if missing is MissingKind.WORKLOAD:
            kinds = WORKLOAD_KINDS
        elif finding.code == UNPROTECTED_WAY.code:
            kinds = (kind,)
        keys = (key for each in kinds for key in self._skipped.get(each, ()))
        return next((key for key in keys if namespace in {key.namespace, root}), None)

    def _meant_name(self, finding: Finding) -> str:
        """The name in the files that a reference probably means; "" if there is none."""
        missing, document = finding.missing, self._documents.get(finding.resource)
        if missing is None or document is None:
            return ""
        match missing.kind:
            case MissingKind.HOST:
                return self._meant_host(missing.name, document)
            case MissingKind.GATEWAY:
                return self._meant_gateway(missing.name, document)
            case MissingKind.WORKLOAD | MissingKind.GATEWAY_WORKLOAD:
                return self._meant_workload(missing, document)
            case _:
                return self._names.get(missing.kind, Names()).misspelt_as(missing.name)

    def _meant_host(self, host: str, document: Document) -> str:
        name, namespace = _split_host(host)
        if self._is_installed(namespace, [name]):
            return ""
        hosts = self._names[MissingKind.HOST]
        # Istio does not complete a name with a dot.
        for completed in (f"{host}{_SUFFIX}", f"{host}.{DOMAIN}"):
            if completed in hosts:
                return completed
        with_domain = host.partition(".svc.")[0] + _SUFFIX
        if with_domain in hosts and not host.endswith(".clusterset.local"):
            return with_domain
        twins = self._hosts_by_name.get(name, []) if namespace else []
        if meant := hosts.misspelt_as(host):
            return meant
        placed = [each for each in twins if _split_host(each)[1] != DEFAULT_NAMESPACE]
        # Another repository may have the Services of a namespace that the reference names on purpose.
        is_own = namespace == document.namespace and _is_placed(document)
        if len(placed) == 1 == len(twins) and (is_own or namespace in self._service_namespaces - {DEFAULT_NAMESPACE}):
            return placed[0]
        # Kubernetes may get the Service, or this resource, in any namespace.
        for similar in self._hosts_by_name.get(self._service_names.misspelt_as(name), ()) if namespace else ():
            if DEFAULT_NAMESPACE in {namespace, _split_host(similar)[1]}:
                return similar
        return ""

    def _meant_gateway(self, gateway: str, document: Document) -> str:
        gateways = self._names[MissingKind.GATEWAY]
        namespace, _, name = gateway.partition("/")
        is_own = namespace == document.namespace and _is_placed(document)
        is_certain = is_own or namespace in {each.partition("/")[0] for each in gateways} - {DEFAULT_NAMESPACE}
        twins = [each for each in gateways if each.partition("/")[2] == name] if is_certain else []
        placed = (each for each in twins if _is_placed(self._documents[f"Gateway {each}"]))
        return gateways.misspelt_as(gateway) or next(placed, "")

    def _meant_workload(self, missing: MissingTarget, document: Document) -> str:
        selector = _selector(document)
        is_gateway = missing.kind is MissingKind.GATEWAY_WORKLOAD
        if not is_gateway and self._is_installed(document.namespace, selector.values()):
            return ""
        if missing.elsewhere not in {"", DEFAULT_NAMESPACE} and _is_placed(document):
            return missing.elsewhere
        if meant := self._names[MissingKind.NAMESPACE].misspelt_as(document.namespace):
            return f"the namespace {meant}"
        is_anywhere = is_gateway or document.namespace in {self._context.mesh.root_namespace, DEFAULT_NAMESPACE}
        groups = [
            self._labels.get(each, Names())
            for each in ([""] if is_anywhere else [document.namespace, DEFAULT_NAMESPACE])
        ]
        unknown = [label for label in map("=".join, selector.items()) if label not in self._labels.get("", Names())]
        return next(filter(None, (group.misspelt_as(label) for label in unknown for group in groups)), "")

    def _is_installed(self, namespace: str, names: Iterable[str]) -> bool:
        """Whether a chart, an application or an operator's resource with one of these names is in a namespace."""
        installed = {name for each in (namespace, "") for name in self._installed.get(each, ())}
        return not installed.isdisjoint(names)

    @cached_property
    def _installed(self) -> Mapping[str, list[str]]:
        """The files of an installer's own directories are part of the input."""
        return grouped((each.namespace, each.name) for each in self._installers.everything if not each.directories)

    @cached_property
    def _documents(self) -> Mapping[str, Document]:
        return {str(each.key): each for each in self._context.documents}

    @cached_property
    def _skipped(self) -> Mapping[str, list[Key]]:
        keys = sorted(self._context.unreadable_keys | self._context.invalid, key=str)
        return grouped((key.kind, key) for key in keys)

    @cached_property
    def _service_namespaces(self) -> set[str]:
        return {each.namespace for each in self._context.mesh.services}

    @cached_property
    def _hosts_by_name(self) -> Mapping[str, list[str]]:
        return grouped((_split_host(host)[0], host) for host in self._context.mesh.by_host if _split_host(host)[1])

    @cached_property
    def _service_names(self) -> Names:
        return Names(self._hosts_by_name)

    @cached_property
    def _labels(self) -> Mapping[str, Names]:
        """The labels of workloads by namespace; all of them have the key ""."""
        owners = [(each.namespace, each.labels.items()) for each in self._context.pods.everything]
        owners += ((each.namespace, dict(each.selector).items()) for each in self._context.mesh.services)
        pairs = ((key, "=".join(label)) for namespace, labels in owners for label in labels for key in (namespace, ""))
        return {namespace: Names(labels) for namespace, labels in grouped(pairs).items()}

    @cached_property
    def _names(self) -> Mapping[MissingKind, Names]:
        context = self._context
        charts = (each for each in self._installers.everything if each.is_chart and each.namespace)
        installed = (service_host(each.name, each.namespace) for each in charts)
        secrets = (
            key
            for key in (*(each.key for each in context.documents), *context.expected, *context.unreadable_keys)
            if key.kind == "Secret"
        )
        return {
            MissingKind.HOST: Names((*context.mesh.by_host, *installed)),
            MissingKind.GATEWAY: Names(each.qualified_name for each in context.documents if each.kind == "Gateway"),
            MissingKind.SECRET: Names(key.name for key in secrets),
            MissingKind.NAMESPACE: Names({*context.namespaces, *self._service_namespaces, context.mesh.root_namespace}),
            MissingKind.PROVIDER: Names(each.name for each in context.mesh.config.extensionProviders),
        }


def _split_host(host: str) -> tuple[str, str]:
    """The name and the namespace of a Service. Another host has no namespace."""
    name, _, namespace = host.removesuffix(_SUFFIX).partition(".")
    return (name, namespace) if host.endswith(_SUFFIX) else (host, "")


def _selector(document: Document) -> Mapping[str, str]:
    if isinstance(document.resource, Gateway | Service):
        return document.resource.selector
    field = getattr(document.resource, "workloadSelector", None) or getattr(document.resource, "selector", None)
    return selector_of(document) or getattr(field, "labels", None) or getattr(field, "matchLabels", {})


def _is_placed(document: Document) -> bool:
    """Whether its namespace is known. Otherwise `kubectl -n` can install it anywhere."""
    return document.namespace != DEFAULT_NAMESPACE or document.has(("metadata", "namespace"))
