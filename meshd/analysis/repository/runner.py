"""Finds the problems in configuration files."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Final

import attrs

from meshd.analysis.analyzers.cert_files import read_certificates_and_keys
from meshd.analysis.analyzers.context import Analyzer, AnalyzerContext, finding_of
from meshd.analysis.analyzers.istio.virtual_services import NOT_FOUND, without_unknown_hosts
from meshd.analysis.analyzers.meshd.envoy import documents_for_envoy
from meshd.analysis.analyzers.meshd.gateway_api import NOT_REACHABLE
from meshd.analysis.analyzers.meshd.ingress import NO_CLASS, is_for_nginx
from meshd.analysis.analyzers.meshd.protections import with_likely_causes, without_explained
from meshd.analysis.analyzers.registry import ALL_ANALYZERS, ANALYZERS, CODES, combine_findings, run
from meshd.analysis.analyzers.suppression import suppressions_from_annotations, without_suppressed_findings
from meshd.analysis.protections.analyzer import check_protections
from meshd.analysis.repository.absence import AbsenceCheck, Certainty, unread_reason
from meshd.analysis.repository.content import Content, read_content, read_store
from meshd.analysis.repository.extent import extent_of
from meshd.analysis.repository.levels import Levels
from meshd.analysis.repository.lists import findings_of_lists
from meshd.analysis.repository.nearest import differing_copies, distant_copies, without_copies
from meshd.analysis.repository.render import RenderCache
from meshd.analysis.repository.selection import (
    Extent,
    Report,
    Request,
    filter_namespace,
    is_shown,
    is_unreadable,
    select_findings,
)
from meshd.analysis.repository.skipped import DISABLED, LIBRARY, SkippedInput
from meshd.analysis.repository.templates import template_findings
from meshd.analysis.repository.variants import Variant, configures_mesh
from meshd.config.documents.input import STDIN_NAME
from meshd.config.documents.offline import LoadedConfig, merge_entries, offline_loader
from meshd.config.documents.source import Entry
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.problems import SCHEMA_ERROR, SCHEMA_WARNING, SYNTAX_ERROR, Level
from meshd.config.kinds.registry import INGRESS
from meshd.config.model.findings import NOTHING_FOUND, Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.routing.ingress import CLASS, controllers, serves_ingress
from meshd.config.yaml.document import DEFAULTS_FILE, Document, Key, Origin
from meshd.control.sources.sidecars.workloads import (
    drop_redeclared_services,
    is_user_actionable,
    join_groups,
)
from meshd.features import load_parts
from meshd.grouping import grouped
from meshd.text import format_count

FILE_ANALYZERS: Final = (*ALL_ANALYZERS, check_protections)
VALIDATION_PREFIX: Final = "schema.ValidationAnalyzer."
"""The prefix of Istio's names for the validation of a kind."""

_REFERENCE_CODES: Final = frozenset({NOT_FOUND.code, NOT_REACHABLE.code})

ISTIOCTL_NAMES: Final = {
    "annotations.AlphaAnalyzer": "maturity.AlphaAnalyzer",
    "applicationUID.Analyzer": "deployment.ApplicationUIDAnalyzer",
    "auth.AuthorizationPoliciesAnalyzer": "authz.AuthorizationPoliciesAnalyzer",
    "deployment.MultiServiceAnalyzer": "deployment.ServiceAssociationAnalyzer",
    "deprecation.DeprecationAnalyzer": "deprecation.FieldAnalyzer",
    "destinationrule.SubsetSelectPodAnalyzer": "destinationrule.PodNotSelectedAnalyzer",
    "meshnetworks.MeshNetworksAnalyzer": "multicluster.MeshNetworksAnalyzer",
    "serviceentry.Analyzer": "serviceentry.ProtocolAddressesAnalyzer",
    "sidecar.DefaultSelectorAnalyzer": "sidecar.SelectorAnalyzer",
}
"""Analyzers for which istioctl has another name."""


@attrs.frozen
class Surroundings:
    """What an analysis knows besides its files."""

    now: datetime | None = None
    """The current time, to find expired certificates."""
    registered: tuple[Document, ...] = ()
    """The services that proxies have registered at the control plane of these files."""
    proxies: tuple[ProxyAttributes, ...] = ()
    """The proxies that have registered there."""
    additional: tuple[Analyzer, ...] = ()
    """Analyzers of other packages."""
    defaults: tuple[Document, ...] = ()
    """The resources of ``meshd up``, which those of the files replace."""
    procfile: str = ""
    """The Procfile of the project whose store has the files."""


@attrs.frozen
class Analysis:
    """The result for some files, before findings are hidden. ``loaded`` and ``contexts`` have one item a variant."""

    content: Content
    extent: Extent
    findings: tuple[Finding, ...]
    loaded: tuple[LoadedConfig, ...]
    contexts: tuple[AnalyzerContext, ...]
    unserved: tuple[Finding, ...]
    by_annotation: Mapping[str, frozenset[str]]
    analyzed: frozenset[Key]
    unreadable: frozenset[Key]
    procfile: str = ""


def _with_distinct_skips(findings: Sequence[Finding]) -> tuple[Finding, ...]:
    """Each document of a skipped template has the same finding."""
    skips = dict.fromkeys(each for each in findings if isinstance(each, SkippedInput))
    return (*(each for each in findings if not isinstance(each, SkippedInput)), *skips)


def run_analysis(
    request: Request, surroundings: Surroundings, cache: RenderCache | None = None, extent: Extent | None = None
) -> Analysis:
    """All findings, with their levels. Without ``extent``, the request and the files decide it."""
    loader = offline_loader(request.namespace or DEFAULT_NAMESPACE)
    if request.packages:
        content = read_content(
            request.paths,
            loader,
            recursive=request.recursive,
            rendered=request.render,
            cache=cache,
            values=request.values,
        )
    else:
        content = read_store(request.paths, loader)
    if extent is None:
        # Only a control plane that reads these files has registrations for them.
        is_store = request.complete is None and bool(surroundings.proxies)
        extent = extent_of(content, complete=is_store or request.complete)
    surroundings = _with_project(surroundings, content, request)
    levels = Levels(content, extent)
    analyzers = (*select_analyzers(request.analyzers), *surroundings.additional)
    findings: list[Finding] = []
    unserved: list[Finding] = []
    merged: list[LoadedConfig] = []
    contexts: list[AnalyzerContext] = []
    by_annotation: dict[str, frozenset[str]] = {}
    analyzed: set[Key] = set()
    # A control plane uses one definition for all routes, so only a repository has alternatives.
    copies = {} if extent is Extent.COMPLETE else differing_copies(content.entries)
    recheck = partial(_reference_findings, request, surroundings, analyzers)
    for variant in content.variants():
        loaded = merge_entries(loader, variant.entries, content.findings, request.mesh_config, request.mesh_networks)
        context = _build_context(loaded, surroundings, envoy=request.envoy, complete=extent is Extent.COMPLETE)
        merged.append(loaded)
        contexts.append(context)
        of_files = (*_validation_findings(loaded, request), *findings_of_lists(loaded.documents))
        assessed = [(finding, Certainty()) for finding in of_files]
        assessed += _with_nearest_copies(_analyzer_findings(context, analyzers, extent), variant, copies, recheck)
        assessed += template_findings(variant.entries, context, analyzers)
        seen = set(findings)
        for finding, certainty in assessed:
            decided = levels.decide(finding, certainty)
            if decided.origin.file not in variant.borrowed and decided not in seen:
                findings.append(decided)
        unserved += (each for each in _unserved_ingresses(context) if each.origin.file not in variant.borrowed)
        by_annotation |= suppressions_from_annotations((*loaded.documents, *loaded.invalid))
        analyzed.update(each.key for each in (*loaded.documents, *loaded.invalid) if not each.derived)
    return Analysis(
        content,
        extent,
        _with_distinct_skips(_without_expected(findings, surroundings.defaults)),
        tuple(merged),
        tuple(contexts),
        tuple(unserved),
        by_annotation,
        frozenset(analyzed),
        frozenset(key for each in merged for key in each.unreadable_keys),
        surroundings.procfile,
    )


def _without_expected(findings: Sequence[Finding], defaults: Sequence[Document]) -> Sequence[Finding]:
    """What a default resource suppresses does not count as suppressed, because it is not in the user's files."""
    about_defaults = {finding for finding in findings if finding.origin.file == DEFAULTS_FILE}
    expected = about_defaults.difference(without_suppressed_findings(about_defaults, defaults))
    return [finding for finding in findings if finding not in expected]


def _with_project(surroundings: Surroundings, content: Content, request: Request) -> Surroundings:
    """Adds what ``meshd up`` would add to these files. With another namespace, they are meant for a server."""
    if request.namespace not in {"", DEFAULT_NAMESPACE}:
        return surroundings
    files = {entry.file for entry in content.entries if entry.key is not None}
    for with_project in load_parts("project"):
        surroundings = with_project(surroundings, files)
    return surroundings


def report_of(analysis: Analysis, request: Request) -> Report:
    """The findings that a request selects, and the numbers for the end of the report."""
    content = analysis.content
    resources = {str(key) for key in analysis.analyzed if configures_mesh(key) and is_shown(key.namespace, request)}
    selected, suppressed = select_findings(analysis.findings, request, analysis.by_annotation)
    for_verdict = (*(each for each in analysis.findings if each.code != NO_CLASS.code), *analysis.unserved)
    return Report(
        selected,
        len(analysis.analyzed | analysis.unreadable),
        content.files + len({request.mesh_config, request.mesh_networks} - {None, *request.paths}),
        suppressed,
        any(map(is_unreadable, analysis.findings)),
        tuple(filter_namespace(sorted(for_verdict, key=lambda finding: finding.sort_key), request)),
        frozenset(resources),
        content.repository.recognized,
        content.checked,
        content.unchecked,
        analysis.extent,
        unknown=frozenset(finding for finding in selected if _leaves_result_unknown(finding, analysis)),
        procfile=analysis.procfile,
    )


def _leaves_result_unknown(finding: Finding, analysis: Analysis) -> bool:
    """Whether a finding says that configuration of a mesh was not checked, or that there was none at all."""
    if finding.code == NOTHING_FOUND:
        # Empty standard input is usually the output of a command that has failed.
        return not analysis.content.entries or finding.origin.file == STDIN_NAME
    if not isinstance(finding, SkippedInput) or finding.level is Level.INFO:
        return False
    output = analysis.content.outputs.get(finding.origin.file)
    if output is not None and output.has_failed and finding.level is Level.ERROR:
        return False
    # A chart is checked with its default values, and a library chart through the charts that use it.
    return finding.reason.may_apply and finding.reason not in {DISABLED, LIBRARY}


def _analyzer_findings(
    context: AnalyzerContext, analyzers: tuple[Analyzer, ...], extent: Extent
) -> Iterator[tuple[Finding, Certainty]]:
    """The findings of the analyzers for one variant, each with what the input says about it."""
    found: list[Finding] = []
    blocked: dict[tuple[str, str, Origin], str] = {}
    for analyzer in analyzers:
        if analyzer is check_protections:
            continue
        context.blocking_keys = set()
        certain = list(analyzer.run(context))
        found += certain
        for finding in _blocked_findings(context, analyzer).difference(certain):
            found.append(finding)
            blocked[finding.code, finding.resource, finding.origin] = unread_reason(context.blocking_keys)
    others = combine_findings(found if extent is Extent.COMPLETE else without_unknown_hosts(found))
    of_protections = run(context, [check_protections]) if check_protections in analyzers else ()
    absence = AbsenceCheck(context, extent)
    for finding in (*with_likely_causes(others, of_protections), *without_explained(of_protections, others)):
        if is_user_actionable(finding):
            reason = blocked.get((finding.code, finding.resource, finding.origin))
            yield finding, Certainty(reason) if reason else absence.certainty(finding)


def _with_nearest_copies(
    assessed: Iterable[tuple[Finding, Certainty]],
    variant: Variant,
    copies: Mapping[Key, Sequence[Entry]],
    recheck: Callable[[Iterable[Entry]], Sequence[Finding]],
) -> Iterator[tuple[Finding, Certainty]]:
    """A wrong port or subset counts only if it is also wrong for the definitions that are nearest to its file."""
    uncertain: list[tuple[Finding, Certainty]] = []
    for finding, certainty in assessed:
        is_contradiction = finding.code in _REFERENCE_CODES and finding.missing is None
        if copies and is_contradiction and finding.origin.file not in variant.borrowed:
            uncertain.append((finding, certainty))
        else:
            yield finding, certainty
    for distant, group in grouped((distant_copies(pair[0].origin.file, copies), pair) for pair in uncertain).items():
        confirmed = {
            (each.code, each.origin): each for each in recheck(without_copies(variant.entries, copies, distant))
        }
        for finding, certainty in group:
            if nearest := confirmed.get((finding.code, finding.origin)):
                yield (finding if nearest.missing else nearest), certainty


def _reference_findings(
    request: Request, surroundings: Surroundings, analyzers: Iterable[Analyzer], entries: Iterable[Entry]
) -> list[Finding]:
    """The findings of the analyzers that check references, for some entries of a repository."""
    loader = offline_loader(request.namespace or DEFAULT_NAMESPACE)
    loaded = merge_entries(loader, entries, (), request.mesh_config, request.mesh_networks)
    context = _build_context(loaded, surroundings, envoy=request.envoy, complete=False)
    context.disregards_unreadable = True
    checking = (each for each in analyzers if any(code.code in _REFERENCE_CODES for code in each.codes))
    return [finding for analyzer in checking for finding in analyzer.run(context)]


def _blocked_findings(context: AnalyzerContext, analyzer: Analyzer) -> set[Finding]:
    """If an analyzer has just left out checks because of unreadable resources: its problems with these checks."""
    if not context.blocking_keys:
        return set()
    context.disregards_unreadable = True
    findings = {finding for finding in analyzer.run(context) if finding.level is not Level.INFO}
    context.disregards_unreadable = False
    return findings


def _unserved_ingresses(context: AnalyzerContext) -> Iterator[Finding]:
    """The Ingresses of other controllers. They are valid, so only the verdict shows them."""
    classes = controllers(context.kind("IngressClass", INGRESS))
    for document in context.kind("Ingress", INGRESS):
        if not serves_ingress(document, classes, context.mesh.config):
            name = document.annotations.get(CLASS) or document.resource.get("spec", "ingressClassName")
            subject = f"the class {name}" if name else "Ingresses without a class"
            replacement = f"keep their controller, or use the class {context.mesh.config.ingressClass}"
            is_nginx = is_for_nginx(context, document)
            if is_nginx and context.mesh.config.ingressNginx is not None:
                replacement = f"add {{className: {name}}} to ingressNginx.otherControllers in MeshConfig"
            elif is_nginx:
                replacement = f"set ingressNginx: {{className: {name}}} in MeshConfig"
            yield finding_of(document, NO_CLASS.problem((), f"meshd does not serve {subject}: {replacement}"))


def _build_context(loaded: LoadedConfig, surroundings: Surroundings, *, envoy: bool, complete: bool) -> AnalyzerContext:
    replaced = {document.key for document in (*loaded.documents, *loaded.invalid)} if surroundings.defaults else set()
    registered = (*(each for each in surroundings.defaults if each.key not in replaced), *surroundings.registered)
    documents = (
        join_groups(drop_redeclared_services((*loaded.documents, *registered))) if registered else loaded.documents
    )
    if envoy:
        documents = documents_for_envoy(documents)
    context = AnalyzerContext.of(
        documents,
        invalid=loaded.invalid,
        unreadable_keys=loaded.unreadable_keys,
        now=surroundings.now,
        complete=complete,
        read_file=read_certificates_and_keys,
    )
    return attrs.evolve(context, expected=loaded.expected, registered_proxies=surroundings.proxies)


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


def select_analyzers(names: tuple[str, ...]) -> tuple[Analyzer, ...]:
    """The analyzers with these names, or the default ones."""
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
    text = f"{format_count(report.documents, 'document')} of {format_count(report.files, 'file')}"
    return f"{text} for the processes of {report.procfile}" if report.procfile else text
