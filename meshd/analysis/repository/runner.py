"""Finds the problems in configuration files."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Final

import attrs

from meshd.analysis.analyzers.cert_files import read_certificates_and_keys
from meshd.analysis.analyzers.context import Analyzer, AnalyzerContext, finding_of
from meshd.analysis.analyzers.meshd.envoy import documents_for_envoy
from meshd.analysis.analyzers.meshd.ingress import NO_CLASS
from meshd.analysis.analyzers.meshd.protections import with_likely_causes, without_explained
from meshd.analysis.analyzers.registry import ALL_ANALYZERS, ANALYZERS, CODES, combine_findings, run
from meshd.analysis.analyzers.suppression import suppressions_from_annotations
from meshd.analysis.protections.findings import check_protections
from meshd.analysis.repository.absence import AbsenceCheck
from meshd.analysis.repository.content import read_content, read_store
from meshd.analysis.repository.extent import extent_of
from meshd.analysis.repository.failures import without_alternatives, without_foreign_failures
from meshd.analysis.repository.installers import Installers
from meshd.analysis.repository.lists import findings_of_lists
from meshd.analysis.repository.selection import (
    Extent,
    Report,
    Request,
    filter_namespace,
    is_shown,
    is_unreadable,
    select_findings,
)
from meshd.analysis.repository.skipped import SkippedInput
from meshd.analysis.repository.templates import template_findings
from meshd.analysis.repository.variants import Variant, configures_mesh
from meshd.config.documents.offline import LoadedConfig, merge_entries, offline_loader
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.problems import SCHEMA_ERROR, SCHEMA_WARNING, SYNTAX_ERROR, Level
from meshd.config.kinds.registry import INGRESS
from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.routing.ingress import CLASS, controllers, serves_ingress
from meshd.config.yaml.document import Document, Key
from meshd.control.sources.sidecars.workloads import (
    drop_redeclared_services,
    is_user_actionable,
    join_groups,
)
from meshd.text import first_names, format_count

FILE_ANALYZERS: Final = (*ALL_ANALYZERS, check_protections)
VALIDATION_PREFIX: Final = "schema.ValidationAnalyzer."
"""The prefix of Istio's names for the validation of a kind."""

ISTIOCTL_NAMES: Final = {
    "annotations.AlphaAnalyzer": "maturity.AlphaAnalyzer",
    "applicationUID.Analyzer": "deployment.ApplicationUIDAnalyzer",
    "auth.AuthorizationPoliciesAnalyzer": "authz.AuthorizationPoliciesAnalyzer",
    "deployment.MultiServiceAnalyzer": "deployment.ServiceAssociationAnalyzer",
    "deprecation.DeprecationAnalyzer": "deprecation.FieldAnalyzer",
    "destinationrule.SubsetSelectPodAnalyzer": "destinationrule.PodNotSelectedAnalyzer",
    "meshd.Rewrites": "meshd.Protection",
    "meshnetworks.MeshNetworksAnalyzer": "multicluster.MeshNetworksAnalyzer",
    "serviceentry.Analyzer": "serviceentry.ProtocolAddressesAnalyzer",
    "sidecar.DefaultSelectorAnalyzer": "sidecar.SelectorAnalyzer",
}
"""Analyzers for which istioctl or an earlier release has another name."""


def analyse(
    request: Request,
    now: datetime | None = None,
    registered: tuple[Document, ...] = (),
    proxies: tuple[ProxyAttributes, ...] = (),
    additional: tuple[Analyzer, ...] = (),
) -> Report:
    """Read, validate and analyze.

    Args:
        request: What to analyze.
        now: The current time, to find expired certificates.
        registered: The services that proxies have registered at the control plane of these files.
        proxies: The proxies that have registered there.
        additional: Analyzers of other packages.
    """
    loader = offline_loader(request.namespace or DEFAULT_NAMESPACE)
    if request.packages:
        content = read_content(request.paths, loader, recursive=request.recursive, rendered=request.render)
    else:
        content = read_store(request.paths, loader)
    # Only a control plane that reads these files has registrations for them.
    extent = extent_of(content, complete=True if request.complete is None and proxies else request.complete)
    findings: list[Finding] = []
    unserved: list[Finding] = []
    by_annotation: dict[str, frozenset[str]] = {}
    keys: set[Key] = set()
    analyzed: set[Key] = set()
    analyzers = (*_select_analyzers(request.analyzers), *additional)
    for variant in content.variants():
        loaded = merge_entries(loader, variant.entries, content.findings, request.mesh_config, request.mesh_networks)
        context = _build_context(
            loaded, now, registered, proxies, envoy=request.envoy, complete=extent is Extent.COMPLETE
        )
        of_analyzers = _judged_findings(context, variant, analyzers, extent, content.installers)
        all_findings = (*_validation_findings(loaded, request), *findings_of_lists(loaded.documents), *of_analyzers)
        unserved += (each for each in _unserved_ingresses(context) if each.origin.file not in variant.borrowed)
        seen = set(findings)
        findings += (each for each in all_findings if each.origin.file not in variant.borrowed and each not in seen)
        by_annotation |= suppressions_from_annotations((*loaded.documents, *loaded.invalid))
        analyzed.update(each.key for each in (*loaded.documents, *loaded.invalid) if not each.derived)
        keys |= analyzed | loaded.unreadable_keys
    # Each document of a template has the same finding.
    findings = [
        *(each for each in findings if not isinstance(each, SkippedInput)),
        *{each for each in findings if isinstance(each, SkippedInput)},
    ]
    resources = {str(key) for key in analyzed if configures_mesh(key) and is_shown(key.namespace, request)}
    if extent is Extent.INCOMPLETE:
        findings = [*without_alternatives(without_foreign_failures(findings, content), content)]
    selected, suppressed = select_findings(findings, request, by_annotation)
    for_verdict = (*(each for each in findings if each.code != NO_CLASS.code), *unserved)
    return Report(
        selected,
        len(keys),
        content.files + len({request.mesh_config, request.mesh_networks} - {None, *request.paths}),
        suppressed,
        any(map(is_unreadable, findings)),
        tuple(filter_namespace(sorted(for_verdict, key=lambda finding: finding.sort_key), request)),
        frozenset(resources),
        content.repository.recognized,
        content.checked,
        content.unchecked,
        extent,
    )


def _judged_findings(
    context: AnalyzerContext, variant: Variant, analyzers: tuple[Analyzer, ...], extent: Extent, installers: Installers
) -> list[Finding]:
    """The findings of the analyzers for one variant, with the levels that the input justifies."""
    found = [each for each in _run(context, analyzers) if is_user_actionable(each)]
    judged = AbsenceCheck(context, extent, installers).judge(found)
    return [*judged, *template_findings(variant.entries, context, analyzers, installers)]


def _run(context: AnalyzerContext, analyzers: tuple[Analyzer, ...]) -> tuple[Finding, ...]:
    others = combine_findings(
        finding for each in analyzers if each is not check_protections for finding in _with_doubtful(context, each)
    )
    of_protections = run(context, [check_protections]) if check_protections in analyzers else ()
    return (*with_likely_causes(others, of_protections), *without_explained(of_protections, others))


def _with_doubtful(context: AnalyzerContext, analyzer: Analyzer) -> Iterator[Finding]:
    """The findings of an analyzer. Those that an unreadable resource could change are infos."""
    context.blocking_keys = set()
    certain = list(analyzer.run(context))
    yield from certain
    if not context.blocking_keys:
        return
    context.disregards_unreadable = True
    doubtful = set(analyzer.run(context)).difference(certain)
    context.disregards_unreadable = False
    doubt = f"but {first_names(sorted(map(str, context.blocking_keys)))} was not analyzed, and may change this"
    for finding in (each for each in doubtful if each.level is not Level.INFO):
        yield attrs.evolve(finding, level=Level.INFO, message=f"{finding.message}; {doubt}")


def _unserved_ingresses(context: AnalyzerContext) -> Iterator[Finding]:
    """The Ingresses of other controllers. They are valid, so only the verdict shows them."""
    classes = controllers(context.kind("IngressClass", INGRESS))
    for document in context.kind("Ingress", INGRESS):
        if not serves_ingress(document, classes, context.mesh.config):
            name = document.annotations.get(CLASS) or document.resource.get("spec", "ingressClassName")
            subject = f"the class {name}" if name else "Ingresses without a class"
            replacement = f"keep their controller, or use the class {context.mesh.config.ingressClass}"
            is_nginx = "nginx" in f"{name} {classes.controllers.get(str(name))}"
            if is_nginx and context.mesh.config.ingressNginx is not None:
                replacement = f"add {{className: {name}}} to ingressNginx.otherControllers in MeshConfig"
            elif is_nginx:
                replacement = f"set ingressNginx: {{className: {name}}} in MeshConfig"
            yield finding_of(document, NO_CLASS.problem((), f"meshd does not serve {subject}: {replacement}"))


def _build_context(
    loaded: LoadedConfig,
    now: datetime | None,
    registered: tuple[Document, ...],
    proxies: tuple[ProxyAttributes, ...],
    *,
    envoy: bool,
    complete: bool,
) -> AnalyzerContext:
    documents = (
        join_groups(drop_redeclared_services((*loaded.documents, *registered))) if registered else loaded.documents
    )
    if envoy:
        documents = documents_for_envoy(documents)
    context = AnalyzerContext.of(
        documents,
        invalid=loaded.invalid,
        unreadable_keys=loaded.unreadable_keys,
        now=now,
        complete=complete,
        read_file=read_certificates_and_keys,
    )
    return attrs.evolve(context, expected=loaded.expected, registered_proxies=proxies)


def _validation_findings(loaded: LoadedConfig, request: Request) -> tuple[Finding, ...]:
    """The findings from reading and validating each resource alone."""
    findings: Iterable[Finding] = loaded.findings
    if request.ignore_unknown:
        findings = (
            each for each in findings if isinstance(each, SkippedInput) or (each.code != SYNTAX_ERROR and each.resource)
        )
    if request.analyzers:
        kinds = {
            name.removeprefix(VALIDATION_PREFIX) for name in request.analyzers if name.startswith(VALIDATION_PREFIX)
        }
        findings = (
            each
            for each in findings
            if is_unreadable(each) or isinstance(each, SkippedInput) or each.resource.partition(" ")[0] in kinds
        )
    return tuple(findings)


def _select_analyzers(names: tuple[str, ...]) -> tuple[Analyzer, ...]:
    if not names:
        return (*ANALYZERS, check_protections)
    return tuple(analyzer for analyzer in FILE_ANALYZERS if analyzer.name in names)


def catalog() -> tuple[Analyzer, ...]:
    """All analyzers that a user can select: those of Istio and meshd, and the validation of each kind."""
    names = {analyzer.name for analyzer in ALL_ANALYZERS}
    codes = (CODES[SCHEMA_ERROR], CODES[SCHEMA_WARNING])
    validations = [
        Analyzer(f"{VALIDATION_PREFIX}{name}", f"each {name} follows the rules of its kind", codes, _no_findings)
        # Istio's Gateway and the Gateway of the Gateway API have the same name.
        for name in dict.fromkeys(kind.name for kind in KINDS)
        if f"{VALIDATION_PREFIX}{name}" not in names
    ]
    return tuple(sorted((*FILE_ANALYZERS, *validations), key=lambda analyzer: analyzer.name))


def resolve_analyzer_name(name: str) -> str | None:
    """The name of an analyzer. istioctl's name is also accepted. None if there is no such analyzer."""
    meshd_name = ISTIOCTL_NAMES.get(name, name)
    return meshd_name if meshd_name in {analyzer.name for analyzer in catalog()} else None


def _no_findings(_: AnalyzerContext) -> tuple[Finding, ...]:
    """The validation runs while the files are read."""
    return ()


def documents_text(report: Report) -> str:
    """``14 documents of 3 files``."""
    return f"{format_count(report.documents, 'document')} of {format_count(report.files, 'file')}"
