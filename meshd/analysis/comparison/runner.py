"""Analyzes an earlier revision and the working tree in the same way, and reports what has changed."""

from __future__ import annotations

import os
import tempfile
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import attrs

from meshd.analysis.analyzers.suppression import suppressions_from_annotations
from meshd.analysis.comparison.changes import Side, broken_references, split_findings
from meshd.analysis.comparison.checkout import Checkout, earlier_path
from meshd.analysis.comparison.foreign import is_for_meshd, is_only_unsupported
from meshd.analysis.comparison.git import Git, RevisionError
from meshd.analysis.comparison.needs import Needs, is_in, overlaps
from meshd.analysis.comparison.references import Reference, references_of
from meshd.analysis.comparison.sources import Source, SourceReader, place_of
from meshd.analysis.comparison.unread import missing_versions, touched_inputs, unknown_findings, unread_inputs
from meshd.analysis.comparison.values import ValuesFile, changed_values, merged_report
from meshd.analysis.repository.content import Content
from meshd.analysis.repository.packages import Tool
from meshd.analysis.repository.render import RENDERED, RenderCache
from meshd.analysis.repository.runner import Analysis, Surroundings, report_of, run_analysis, select_analyzers
from meshd.analysis.repository.selection import Extent, Report, Request, is_unreadable, select_findings
from meshd.analysis.repository.skipped import SkippedInput, SkipReason
from meshd.config.documents.input import STDIN
from meshd.config.kinds.problems import SCHEMA_ERROR, Level
from meshd.config.model.findings import Finding
from meshd.text import printable


@attrs.frozen
class _Revision:
    """The results for one side."""

    analysis: Analysis
    root: Path
    references: tuple[Reference, ...]
    places: dict[str, str]
    """The path in the repository for each file and package."""
    suppressions: dict[str, frozenset[str]]
    unread_templates: Counter[str]
    """Their number, by the place of their source."""
    rendered: set[str]
    """The places of the rendered packages."""

    def side(self, findings: Sequence[Finding]) -> Side:
        unresolved = (reference for reference in self.references if not reference.defined_in)
        targets = {origin: reference.target for reference in unresolved for origin in reference.origins}
        return Side(findings, self.places, targets)


def compare(request: Request, surroundings: Surroundings, revision: str) -> Report:
    """The report about the working tree, with only its new findings and the references that it has broken.

    Raises:
        RevisionError: The paths are not in one repository, or it does not have the revision.
        GitError: The revision cannot be read.
        OSError: Its files cannot be written.
    """
    git = _repository_of(request.paths)
    commit = git.commit_of(revision)
    cache, reader = RenderCache(), SourceReader(request.namespace)
    analysis = run_analysis(request, surroundings, cache)
    paths = _earlier_paths(git, commit, request)
    procfiles = [place_of(analysis.procfile, git.root)] if analysis.procfile else []
    needs = Needs(paths.values(), (*_used_places(analysis.content, git.root), *procfiles))
    with tempfile.TemporaryDirectory(prefix="meshd-") as directory:
        root = Path(os.path.realpath(directory), "repository")
        checkout = Checkout(git.root, needs, root)
        checkout.write(git, commit)
        earlier_request, new_paths = _request_in(root, request, paths)
        comparison = _Comparison(git, checkout, needs.named, revision, surroundings, cache, reader)
        report = comparison.report(request, analysis, earlier_request)
        groups = changed_values(analysis.content, partial(_earlier_file, git, commit, root))
        others = [(files, comparison.with_values(files, request, earlier_request, analysis.extent)) for files in groups]
    return attrs.evolve(merged_report(report, others), new_paths=new_paths)


@attrs.frozen
class _Comparison:
    """What stays the same when the revisions are compared again with other values."""

    git: Git
    checkout: Checkout
    named: Collection[str]
    revision: str
    surroundings: Surroundings
    cache: RenderCache
    reader: SourceReader

    def with_values(self, files: Sequence[ValuesFile], request: Request, earlier: Request, extent: Extent) -> Report:
        request = attrs.evolve(request, values=tuple(file.current for file in files))
        earlier = attrs.evolve(earlier, values=tuple(file.earlier for file in files if file.earlier))
        return self.report(request, run_analysis(request, self.surroundings, self.cache, extent), earlier)

    def report(self, request: Request, analysis: Analysis, earlier_request: Request) -> Report:
        git, checkout, root, surroundings = self.git, self.checkout, self.checkout.target, self.surroundings
        earlier_analysis = run_analysis(earlier_request, surroundings, self.cache, analysis.extent)
        earlier = _resolve(earlier_analysis, root, self.reader.sources(earlier_analysis.content, root), surroundings)
        if request.values and not earlier_request.values:
            # A new values file is for a new installation, so it breaks nothing that worked with the default values.
            unresolved = tuple(reference for reference in earlier.references if not reference.defined_in)
            earlier = attrs.evolve(earlier, references=unresolved, rendered=set())
        disabled = _disabled_paths(earlier_analysis.content, root, analysis.content, git.root)
        current = _resolve(analysis, git.root, self.reader.sources(analysis.content, git.root, disabled), surroundings)
        unread = _unread_changes(earlier, current, checkout, self.named, self.revision)
        new, old = _changes(earlier, current, unread, request, self.revision)
        is_foreign = any(map(is_only_unsupported, new)) and _is_foreign(git, checkout, request, surroundings)
        unsupported = set(filter(is_only_unsupported, new)) if is_foreign else set()
        failed = {current.places.get(each.origin.file) for each in new if isinstance(each, SkippedInput)}
        unread = {place: reason for place, reason in unread.items() if place not in failed}
        unknown = unknown_findings(unread, git.root, is_absolute=request.paths[0].is_absolute())
        return _report(current, request, new, old, unknown=unknown, unsupported=unsupported)


def _earlier_file(git: Git, commit: str, root: Path, file: Path) -> Path:
    """Where the checkout in ``root`` would have a file of the working tree. One outside the repository is the same."""
    if not file.is_relative_to(git.root):
        return file
    place = str(file.relative_to(git.root))
    return root / (place if (root / place).exists() else earlier_path(git, commit, place))


def _repository_of(paths: tuple[Path, ...]) -> Git:
    if Path(STDIN) in paths:
        raise RevisionError("standard input has no earlier revision: name the files, or analyze it without --against")
    git = Git.of(paths[0])
    for path in paths:
        if _path_in(git, path) is None:
            raise RevisionError(
                f"{printable(str(path))} is not in the Git repository {git.root}: analyze it separately"
            )
    return git


def _path_in(git: Git, path: Path) -> str | None:
    """The path from the root of the repository; None if it is outside. A link in it may have had another target."""
    real = Path(os.path.realpath(path))
    if not real.is_relative_to(git.root):
        return None
    is_direct = ".." not in path.parts and path.absolute().is_relative_to(git.root)
    return str((path.absolute() if is_direct else real).relative_to(git.root))


def _earlier_paths(git: Git, commit: str, request: Request) -> dict[Path, str]:
    """Where a commit has the paths of the command line that are in the repository."""
    earlier: dict[Path, str] = {}
    for path in filter(None, (*request.paths, request.mesh_config, request.mesh_networks)):
        if (inner := _path_in(git, path)) is None:
            continue
        if git.has_path(commit, inner):
            earlier[path] = inner
        else:
            real = place_of(str(path), git.root)
            earlier[path] = real if git.has_path(commit, real) else earlier_path(git, commit, real)
    return earlier


def _used_places(content: Content, root: Path) -> set[str]:
    """The files that have an effect on an analysis, whatever their names are."""
    files = {result.path for result in content.results if result.findings or result.entries}
    files.update(file for package in content.repository.packages for file in package.files)
    return {place_of(file, root) for file in files}


def _request_in(root: Path, request: Request, earlier: Mapping[Path, str]) -> tuple[Request, tuple[Path, ...]]:
    """The same request for the earlier files, and the paths that are not among them."""

    def located(path: Path | None) -> Path | None:
        if path is None or path not in earlier:
            return path
        written = root / earlier[path]
        return written if written.exists() else None

    earlier_request = attrs.evolve(
        request,
        paths=tuple(filter(None, map(located, request.paths))),
        mesh_config=located(request.mesh_config),
        mesh_networks=located(request.mesh_networks),
    )
    return earlier_request, tuple(path for path in request.paths if located(path) is None)


def _disabled_paths(earlier: Content, earlier_root: Path, current: Content, root: Path) -> set[Path]:
    """The files and directories that a change has taken out of a kustomization, and that nothing else installs now."""

    def moved(path: str) -> str:
        return os.path.normpath(root / os.path.relpath(path, earlier_root))

    members = current.repository.members
    paths: set[str] = set()
    for directory, listed in earlier.repository.members.items():
        if moved(directory) in members:
            paths.update(map(moved, listed))
    paths.difference_update(*members.values())
    return {Path(path) for path in paths if not current.installers.installs(path)}


def _resolve(analysis: Analysis, root: Path, own_sources: Iterable[Source], surroundings: Surroundings) -> _Revision:
    content = analysis.content
    registered = Source("", other_keys=frozenset(document.key for document in surroundings.registered))
    sources = [*own_sources, registered]
    references = tuple(references_of(sources, analysis.contexts, analysis.findings))
    files = {entry.file for entry in content.entries}.union(content.outputs)
    files.update(finding.origin.file for finding in analysis.findings if finding.origin.file)
    suppressions = suppressions_from_annotations(document for source in sources for document in source.documents)
    templates: Counter[str] = Counter()
    for source in sources:
        templates[source.place] += source.unread
    places = {file: place_of(file, root) for file in files}
    rendered = {places[name] for name, output in content.outputs.items() if output.texts}
    return _Revision(analysis, root, references, places, suppressions, templates, rendered)


def _unread_changes(
    earlier: _Revision, current: _Revision, checkout: Checkout, named: Iterable[str], revision: str
) -> dict[str, SkipReason]:
    """What the change touches and meshd cannot read or render, by its place."""
    analyzed = set(named)
    for side in (earlier, current):
        for package in side.analysis.content.repository.packages:
            analyzed.update(place_of(path, side.root) for path in (*package.directories, *package.files))
    roots = (earlier.root, current.root)
    before, now = (unread_inputs(side.analysis.content, side.root) for side in (earlier, current))
    touched = touched_inputs(before, now, roots, revision)
    # An ignored input is on one side only, but no part of the change.
    ignored = Git(current.root).ignored_among([place for place in touched if not (earlier.root / place).exists()])
    return {
        **{place: reason for place, reason in touched.items() if place not in ignored},
        **missing_versions(current.analysis.content, roots, checkout.ignored),
        **{place: reason for place, reason in checkout.unread.items() if overlaps(place, analyzed)},
    }


def _is_foreign(git: Git, checkout: Checkout, request: Request, surroundings: Surroundings) -> bool:
    """Whether neither revision has anything of meshd."""
    if request.envoy or surroundings.proxies:
        return False
    files = [git.root / path for path in git.config_files()]
    if request.mesh_config:
        files.append(request.mesh_config)
    return not is_for_meshd(files, git.root) and not is_for_meshd(checkout.files, checkout.target)


def _changes(
    earlier: _Revision, current: _Revision, unread: Collection[str], request: Request, revision: str
) -> tuple[list[Finding], list[Finding]]:
    """The new and the old findings, without those that are new only because one side of an input is ``unread``."""
    outputs = current.analysis.content.outputs
    failed = {current.places[name] for name, output in outputs.items() if output.has_failed}
    # A file that has become a template, or a chart that is not rendered any more, may still define what it did.
    unknown = {*(current.unread_templates - earlier.unread_templates), *_unrendered_charts(current) - failed}
    known = [reference for reference in earlier.references if reference.defined_in.isdisjoint(unknown)]
    broken = broken_references(known, current.references, revision)
    if request.analyzers:
        codes = {code.code for analyzer in select_analyzers(request.analyzers) for code in analyzer.codes}
        broken = [finding for finding in broken if finding.code in codes]
    others = _without_repeated(current.analysis.findings, broken, current.references)
    new, old = split_findings(earlier.side(earlier.analysis.findings), current.side(others))
    # A chart may need values. It is invalid only if Helm has rendered it before.
    invalid = failed - (_unrendered_charts(current) - earlier.rendered)
    only_now = set(new)
    not_compared = _unrendered_charts(earlier).intersection(unread)

    def is_known(finding: Finding) -> bool:
        place = current.places.get(finding.origin.file, "")
        if isinstance(finding, SkippedInput):
            return place not in unread or (place in invalid and finding in only_now)
        return not (finding.origin.file.endswith(RENDERED) and is_in(place, not_compared))

    def as_warning(finding: Finding) -> Finding:
        is_skipped = isinstance(finding, SkippedInput) and current.places.get(finding.origin.file) not in invalid
        return attrs.evolve(finding, level=Level.WARNING) if is_skipped and finding.level is Level.ERROR else finding

    new = [*broken, *_with_unusable_targets(map(as_warning, filter(is_known, new)), earlier, current)]
    return new, [finding for finding in old if not isinstance(finding, SkippedInput) or is_known(finding)]


def _unrendered_charts(revision: _Revision) -> set[str]:
    content = revision.analysis.content
    charts = (package.directory for package in content.repository.packages if package.tool is Tool.HELM)
    return {revision.places[chart] for chart in charts if content.outputs[chart].findings}


def _report(
    current: _Revision,
    request: Request,
    new: Sequence[Finding],
    old: Sequence[Finding],
    *,
    unknown: Collection[Finding],
    unsupported: Collection[Finding],
) -> Report:
    analysis = current.analysis
    excused = [attrs.evolve(finding, level=Level.INFO) for finding in unsupported]
    shown = [*(finding for finding in new if finding not in unsupported), *excused, *unknown]
    # The analysis has not seen the annotations in kustomizations that were not rendered.
    by_annotation = {**current.suppressions, **analysis.by_annotation}
    selected, suppressed = select_findings(shown, request, by_annotation)
    return attrs.evolve(
        report_of(analysis, request),
        findings=selected,
        suppressed=suppressed,
        unreadable=any(map(is_unreadable, new)),
        old=select_findings(old, request, by_annotation)[0],
        unknown=frozenset(unknown).intersection(selected),
        excused=frozenset(excused).intersection(selected),
    )


def _without_repeated(
    findings: Iterable[Finding], broken: Iterable[Finding], references: Iterable[Reference]
) -> list[Finding]:
    """The error for a broken reference replaces what the analyzers say about its field."""
    values = {finding.origin for finding in broken}
    keys = {reference.origins[1] for reference in references if reference.origins[0] in values}
    positions = values | keys
    return [finding for finding in findings if finding.origin not in positions]


def _with_unusable_targets(findings: Iterable[Finding], earlier: _Revision, current: _Revision) -> Iterator[Finding]:
    """New findings are errors if a package with references cannot be rendered any more, or a target has become invalid."""
    rendered = earlier.rendered.intersection(reference.place for reference in earlier.references)
    outputs = current.analysis.content.outputs
    failed = {name for name, output in outputs.items() if output.has_failed and current.places[name] in rendered}
    targets = {str(key) for reference in current.references for key in reference.definitions}
    for finding in findings:
        is_invalid = finding.code == SCHEMA_ERROR and finding.level is Level.WARNING and finding.resource in targets
        yield attrs.evolve(finding, level=Level.ERROR) if is_invalid or finding.origin.file in failed else finding
