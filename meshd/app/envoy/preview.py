"""Finds what is different with Envoy before a proxy runs a configuration, for `analyze --envoy` and `apply`.

It has no rules of its own: it compiles the snapshot of each proxy, and translates it as that proxy would.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer
from meshd.analysis.analyzers.differences import difference_findings, with_resource
from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.proxies import expected_proxies
from meshd.app.envoy.translation import SnapshotTranslator
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.origins import Origins
from meshd.config.compiler.snapshot import compile_halves
from meshd.config.kinds.problems import Level
from meshd.config.model.codes import ENVOY_DIFFERS, ENVOY_REFUSES
from meshd.config.model.findings import NOT_ANALYZED, Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.envoy.patches.extensions import Download, modules_of
from meshd.envoy.patches.resources import apply_patches
from meshd.errors import ConfigError
from meshd.incremental.persistent import difference as changed_documents
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.encoder import SnapshotHalf, merge_halves
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import Bindings
from meshd.proxy.isolation import NOT_APPLIED
from meshd.text import format_count

_SOCKETS: Final = EnvoySockets("/preview")

DifferencesByProxy = dict[ProxyAttributes, frozenset[Difference]]


def _never() -> bool:
    return False


@analyzer("meshd.EnvoyAnalyzer", "resources have the same effect with Envoy", ENVOY_DIFFERS, ENVOY_REFUSES)
def check_switch(context: AnalyzerContext) -> tuple[Finding, ...]:
    """``findings_of_switch`` for files."""
    valid = (document for document in context.documents if document.key not in context.invalid)
    return findings_of_switch(MeshConfiguration.of(valid))


def findings_of_switch(config: MeshConfiguration, is_late: Callable[[], bool] = _never) -> tuple[Finding, ...]:
    """What would be different if all proxies ran Envoy."""
    proxies = _without_replicas(expected_proxies(config))
    found = _differences(config, proxies, is_late)
    return (*_findings(config, found), *_incomplete(len(proxies) - len(found)))


def findings_of_change(
    before: tuple[Document, ...],
    after: tuple[Document, ...],
    running: Iterable[ProxyAttributes],
    *,
    home: str = "",
    is_late: Callable[[], bool] = _never,
) -> tuple[Finding, ...]:
    """The differences at these proxies that are new, or that concern a changed resource.

    They are warnings, because the refusal of a policy would leave its traffic open at all other proxies.
    """
    _, added = changed_documents(before, after)
    changed = {str(document.key) for document in added}
    namespaces = {document.namespace for document in added}
    # If the time runs out, the proxies nearest to the change are done.
    proxies = sorted(_without_replicas(running), key=lambda proxy: proxy.namespace not in namespaces)
    config = MeshConfiguration.of(after, complete=True, home=home)
    found = _differences(config, proxies, is_late)
    uncertain = [proxy for proxy in found if any(difference.resource not in changed for difference in found[proxy])]
    if uncertain:
        old_config = MeshConfiguration.of(before, complete=True, home=home)
        for proxy, existing in _differences(old_config, uncertain, is_late).items():
            found[proxy] -= {difference for difference in existing if difference.resource not in changed}
    findings = without_suppressed_findings(_findings(config, found), after)
    warnings = [attrs.evolve(finding, level=Level.WARNING) for finding in findings]
    return (*warnings, *_incomplete(len(proxies) - len(found)))


def snapshot_differences(snapshot: Snapshot) -> frozenset[Difference]:
    """All that a proxy with the default flags would report about the translation of a snapshot."""
    translator = SnapshotTranslator(_SOCKETS, EnvoyLimits(), "-")
    addresses = {name: binding.address for name, binding in Bindings().plan(snapshot.listeners, {}).items()}
    resources = translator.translate(snapshot, addresses, None, isolate=True)
    differences = set(translator.differences)
    differences.update(map(_refusal, translator.isolation.errors))
    if snapshot.envoy is not None:
        loaded = dict.fromkeys(modules_of(snapshot.envoy.patches), Download("module.wasm"))
        try:
            patched = apply_patches(resources, translator.isolation.apply(snapshot), differences.add, loaded, {})
        except ConfigError as error:
            differences.add(Difference(f"Envoy cannot apply an EnvoyFilter, because {error}", "correct its patch"))
        else:
            for resource, problem in patched.problems.items():
                differences.add(_refusal(ConfigError(problem, origin=resource)))
    return frozenset(differences)


def _refusal(error: ConfigError) -> Difference:
    problem = ConfigError(error.message, path=error.path)
    return Difference(f"{NOT_APPLIED}: {problem}", "", error.origin, refuses=True)


def _without_replicas(proxies: Iterable[ProxyAttributes]) -> list[ProxyAttributes]:
    return [*{attrs.evolve(proxy, address=""): proxy for proxy in proxies}.values()]


def _differences(
    config: MeshConfiguration, proxies: Sequence[ProxyAttributes], is_late: Callable[[], bool]
) -> DifferencesByProxy:
    """The result lacks the proxies for which there was no time."""
    flow, halves = MeshDataflow(), _SharedHalves()
    origins = Origins(config.mesh, config.documents)
    result: DifferencesByProxy = {}
    for proxy in proxies:
        if result and is_late():
            break
        try:
            own, shared = compile_halves(config.mesh, attrs.evolve(proxy, envoy=True, packs=False), flow)
        except ConfigError:
            # This proxy gets no configuration without Envoy either, and that has its own finding.
            result[proxy] = frozenset()
            continue
        try:
            differences = halves.differences(own, shared)
        except ConfigError as error:
            differences = frozenset({_refusal(error)})
        result[proxy] = frozenset(with_resource(difference, proxy, origins) for difference in differences)
    return result


class _SharedHalves:
    """Translates the outbound side of equal sidecars once. Otherwise the time would grow with proxies times services."""

    def __init__(self) -> None:
        self._known: dict[object, frozenset[Difference]] = {}

    def differences(self, own: SnapshotHalf, shared: SnapshotHalf | None) -> frozenset[Difference]:
        if shared is None:
            return snapshot_differences(own.snapshot)
        # The routes of a gateway need the clusters of its second half, and a patch can change both halves.
        if not shared.snapshot.listeners or own.snapshot.envoy is not None:
            return snapshot_differences(merge_halves(own.snapshot, shared.snapshot))
        inbound = snapshot_differences(own.snapshot)
        if shared.place not in self._known:
            self._known[shared.place] = snapshot_differences(shared.snapshot)
        return inbound | self._known[shared.place]


def _findings(config: MeshConfiguration, found: DifferencesByProxy) -> tuple[Finding, ...]:
    named = [(_name(proxy), difference) for proxy, differences in found.items() for difference in differences]
    return difference_findings(named, config.documents)


def _name(proxy: ProxyAttributes) -> str:
    """An assumed proxy has none."""
    return f"{proxy.name}.{proxy.namespace}" if proxy.name and "/" not in proxy.name else ""


def _incomplete(count: int) -> tuple[Finding, ...]:
    if not count:
        return ()
    message = (
        f"there was no time to find the differences with Envoy for {format_count(count, 'workload')}: `meshd check` "
        "shows those of running proxies, and `meshd analyze --envoy PATH` has no time limit"
    )
    return (Finding(NOT_ANALYZED, Level.WARNING, message),)
