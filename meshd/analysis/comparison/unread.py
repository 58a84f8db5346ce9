"""Finds what a change touches and meshd cannot read or render. Each such input makes the result unknown."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from meshd.analysis.comparison.sources import is_unread_template, place_of
from meshd.analysis.repository.charts import Dependency, dependencies_of
from meshd.analysis.repository.content import Content
from meshd.analysis.repository.documents import is_stored_form, mentions_resources
from meshd.analysis.repository.listing import read_bytes, read_fields
from meshd.analysis.repository.packages import KUSTOMIZATIONS, Package, Tool, searchable_text
from meshd.analysis.repository.render import digest_of
from meshd.analysis.repository.skipped import DISABLED, LIBRARY, TEMPLATE, SkippedInput, SkipReason
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding

_TARGET: Final = re.compile(rb"""kind["']? *: *["']?(?:Service|Deployment|StatefulSet|DaemonSet|Endpoint|ENC\[)""")
"""Other resources without configuration of a mesh have only data, such as a Secret with encrypted values."""


class Unread(NamedTuple):
    """A file or a package of one revision. ``content`` stays the same if it only moves."""

    place: str
    reason: SkipReason
    content: bytes
    has_failed: bool = False
    """Whether Helm or kustomize has rejected it."""


def unread_inputs(content: Content, root: Path) -> list[Unread]:
    """The inputs of one revision that are not analyzed, and that may have resources that matter."""
    return [*_unread_packages(content, root), *_unread_files(content, root)]


def touched_inputs(
    earlier: Iterable[Unread], current: Iterable[Unread], roots: tuple[Path, Path], revision: str
) -> dict[str, SkipReason]:
    """The reasons of those that a change has added, edited or removed, by their places."""
    earlier, current = list(earlier), list(current)
    common = {each.content for each in earlier} & {each.content for each in current}
    touched = {}
    for unread in earlier:
        # Neither has put resources into a cluster, unless it had other values, which are never compared.
        is_replaced = unread.reason == DISABLED or (unread.has_failed and (roots[1] / unread.place).exists())
        if unread.content not in common and not is_replaced:
            touched[unread.place] = SkipReason(unread.reason.what, f"in {revision}, {unread.reason.text}")
    for unread in current:
        is_only_disabled = unread.reason == DISABLED and read_bytes(roots[0] / unread.place) == unread.content
        if unread.content not in common and not is_only_disabled:
            touched[unread.place] = unread.reason
    return touched


def _unread_packages(content: Content, root: Path) -> Iterator[Unread]:
    for package in content.repository.packages:
        output = content.outputs[package.directory]
        if output.findings and output.findings[0].reason.may_apply and _may_have_resources(package):
            digest = digest_of(package) if package.tool is Tool.HELM else _kustomization_digest(package)
            yield Unread(place_of(package.directory, root), output.findings[0].reason, digest, output.has_failed)


def _may_have_resources(package: Package) -> bool:
    if package.skip_reason or (package.tool is Tool.HELM and dependencies_of(Path(package.directory))):
        return True
    return any(file.endswith(".tgz") or _is_relevant(file) for file in package.files)


def _is_relevant(file: str) -> bool:
    text = searchable_text(file)
    return mentions_resources(text) or bool(_TARGET.search(text)) or is_stored_form(read_bytes(file))


def _kustomization_digest(package: Package) -> bytes:
    """Image tags, and resources such as a HelmRelease or a Role, change nothing that meshd checks."""
    resources = {file for file, _ in package.resources}

    def content_of(file: str) -> bytes:
        if Path(file).name in KUSTOMIZATIONS:
            return repr({name: value for name, value in read_fields(Path(file)).items() if name != "images"}).encode()
        return read_bytes(file) if file not in resources or _is_relevant(file) else b""

    return digest_of(package, content_of)


def _skipped_files(content: Content) -> list[SkippedInput]:
    """A template counts only if not even its references are compared."""
    findings: list[Finding] = [finding for result in content.results for finding in result.findings]
    for entry in content.entries:
        is_template = any(isinstance(each, SkippedInput) and each.reason == TEMPLATE for each in entry.findings)
        if not is_template or is_unread_template(entry):
            findings += entry.findings
    return list(dict.fromkeys(each for each in findings if isinstance(each, SkippedInput)))


def _unread_files(content: Content, root: Path) -> Iterator[Unread]:
    rendered = {name: text for output in content.outputs.values() for name, text in output.texts.items()}
    in_packages = {directory for package in content.repository.packages for directory in package.directories}
    for finding in _skipped_files(content):
        file, reason = finding.origin.file, finding.reason
        is_used_library = reason == LIBRARY and any(map(Path(os.path.realpath(file)).is_relative_to, in_packages))
        text = rendered.get(file) or read_bytes(file)
        if reason.may_apply and not is_used_library and (finding.level is not Level.INFO or _TARGET.search(text)):
            yield Unread(place_of(file, root), reason, text)


def missing_versions(content: Content, roots: tuple[Path, Path], ignored: Collection[str]) -> dict[str, SkipReason]:
    """The rendered charts whose dependency has another version now, unless ``charts/`` has both versions.

    ``ignored`` are the places of the ignored files, which both sides get.
    """
    missing = {}
    for package in content.repository.packages:
        if package.tool is Tool.HELM and content.outputs[package.directory].texts:
            place = place_of(package.directory, roots[1])
            for dependency in _changed_dependencies(roots[0] / place, roots[1] / place):
                charts = Path(place, "charts")
                packed = [path for path in map(Path, ignored) if path.parent == charts]
                is_downloaded = any(dependency.is_packed_in(path.name) for path in packed)
                if is_downloaded and charts / dependency.archive not in packed:
                    missing[place] = _missing_version(dependency, Path(package.directory, "charts"))
    return missing


def _changed_dependencies(earlier: Path, current: Path) -> Iterator[Dependency]:
    before, now = ({each for each in dependencies_of(chart) if not each.local_path} for chart in (earlier, current))
    names = {each.name for each in before} & {each.name for each in now}
    return iter(sorted(each for each in before ^ now if each.name in names))


def _missing_version(dependency: Dependency, charts: Path) -> SkipReason:
    name, version, repository = dependency
    source = f"{repository}/{name}" if repository.startswith("oci://") else f"{name} --repo {repository}"
    hint = f"run `helm pull {source} --version {version} --destination {charts}`"
    return SkipReason("Helm chart", f"the comparison also needs the version {version} of its dependency {name}: {hint}")


def unknown_findings(reasons: Mapping[str, SkipReason], root: Path, *, is_absolute: bool) -> list[SkippedInput]:
    """A finding for each place, with a path as the command line writes it."""
    paths = {place: str(root / place) if is_absolute else os.path.relpath(root / place) for place in reasons}
    return [reason.finding(paths[place]) for place, reason in reasons.items()]
