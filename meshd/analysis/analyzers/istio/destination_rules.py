"""DestinationRules: unknown hosts, subsets without workloads, and TLS without verification of the server's certificate. Pure.

Source: Istio's ``analyzers/destinationrule``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.typos import misspelt_label
from meshd.config.compiler.tls import ca_credential
from meshd.config.kinds.networking.destination_rule import ClientTLSmode, ClientTLSSettings, DestinationRule, Subset
from meshd.config.kinds.problems import ANY_RESOURCE, Level, MissingKind, MissingTarget, Problem
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import KnownWorkload, labels_text
from meshd.config.model.discovery.localities import NODE, ZONE
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import is_wildcard, resolve
from meshd.config.yaml.document import Document, Path

UNVERIFIED: Final = Code(
    "IST0128",
    "NoServerCertificateVerificationDestinationLevel",
    Level.WARNING,
    "A DestinationRule configures TLS without CA certificates.",
    "Set caCertificates (and subjectAltNames).",
)
UNVERIFIED_ON_PORT: Final = Code(
    "IST0129",
    "NoServerCertificateVerificationPortLevel",
    Level.WARNING,
    "A DestinationRule configures TLS for one port without CA certificates.",
    "Set caCertificates (and subjectAltNames) in these portLevelSettings.",
)
SUBSET_SELECTS_NOTHING: Final = Code(
    "IST0173",
    "DestinationRuleSubsetNotSelectPods",
    Level.ERROR,
    "A subset of a DestinationRule selects no workload. Requests for it get 503.",
    "Correct its labels, deploy that version, or remove the subset.",
)
UNKNOWN_HOST: Final = Code(
    "IST0174",
    "UnknownDestinationRuleHost",
    Level.WARNING,
    "No service has the host of a DestinationRule.",
    "Correct the host. A short name belongs to the namespace of the rule.",
)
SUBSET_OF_OTHERS: Final = Code(
    "MD0066",
    "SubsetOfOthers",
    Level.WARNING,
    "The labels of a subset select workloads of other services, but none of its own. Requests for the subset get 503.",
    "Correct the labels, deploy that version, or remove the subset.",
)


NODE_LABELS: Final = (
    "topology.kubernetes.io/region",
    ZONE,
    "topology.istio.io/subzone",
)
"""Labels that a pod gets from its node."""


@analyzer(
    "destinationrule.PodNotSelectedAnalyzer",
    "hosts of DestinationRules exist, and their subsets select workloads",
    SUBSET_SELECTS_NOTHING,
    UNKNOWN_HOST,
    SUBSET_OF_OTHERS,
)
@for_each(DestinationRule)
def unselected_subsets(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts that do not exist and subsets that select no workload."""
    rule: DestinationRule = document.resource
    host = resolve(rule.host, document.namespace)
    listed = context.istio_hosts.find(rule.host, document)
    if listed is None and not (is_wildcard(host) and context.hosts.exists(host)):
        yield _unknown_host_problem(context, host, document.namespace)
        return
    if not rule.subsets:
        return
    workloads, certain = host_workloads(context, host)
    if not workloads and not context.in_files:
        return  # No workload of the host is running yet.
    selector = listed.selector if listed is not None else {}
    for index, subset in enumerate(rule.subsets):
        labels = {**selector, **subset.labels}
        if not labels or any(selects(subset.labels.items(), each) for each in workloads):
            continue
        path: Path = ("spec", "subsets", index)
        if any(selects(labels.items(), each) for each in _candidate_pod_labels(context, labels)):
            # Istio only checks whether any pod has the labels.
            message = (
                f'the labels of the subset "{subset.name}" ({labels_text(subset.labels)}) select only workloads '
                f"of other services, and none of {host}"
            )
            yield SUBSET_OF_OTHERS.problem(path, f"{message}: requests for it get 503")
        elif certain or not workloads or context.pods.has_pods() or context.hosts.is_routed(host, subset.name):
            # For files, the level is the same as in Istio.
            needed = context.in_files or context.hosts.is_routed(host, subset.name)
            problem = _empty_subset_problem(subset, path, needed=needed)
            yield attrs.evolve(problem, missing=_missing_workload(subset, workloads))


def _unknown_host_problem(context: AnalyzerContext, host: str, namespace: str) -> Problem:
    hidden = context.hosts.hidden_reason(host, namespace)
    reason = hidden or f"no service has the host {host}"
    missing = None if hidden else MissingTarget(MissingKind.HOST, host)
    return UNKNOWN_HOST.problem(("spec", "host"), f"{reason}; this rule has no effect", at_value=True, missing=missing)


def _missing_workload(subset: Subset, workloads: list[Mapping[str, str]]) -> MissingTarget | None:
    """No other source adds a workload with a misspelt label."""
    is_misspelt = misspelt_label(subset.labels, (label for labels in workloads for label in labels.items()))
    return None if is_misspelt else ANY_RESOURCE


def _empty_subset_problem(subset: Subset, path: Path, *, needed: bool) -> Problem:
    message = f'no workload has the labels of subset "{subset.name}" ({labels_text(subset.labels)})'
    if needed:
        return SUBSET_SELECTS_NOTHING.problem(path, f"{message}: requests for it get 503")
    # Operators define the subset of a new version before they start it.
    message += ": start a workload with these labels before a route sends requests to it"
    return SUBSET_SELECTS_NOTHING.problem(path, message, level=Level.WARNING)


def _candidate_pod_labels(context: AnalyzerContext, labels: Mapping[str, str]) -> Iterator[Mapping[str, str]]:
    """The labels of the pods in any namespace that may have these labels."""
    pod_labels = {key: value for key, value in labels.items() if key not in (*NODE_LABELS, NODE)}
    for workload in context.pods.select(pod_labels):
        if workload.document is not None and workload.document.kind == "Pod":
            yield _with_node_labels(context, workload)


class HostWorkloads(NamedTuple):
    """``is_certain``: the workloads run, or none do. The subsets of a Deployment may belong to later versions."""

    labels: list[Mapping[str, str]]
    is_certain: bool


def host_workloads(context: AnalyzerContext, host: str) -> HostWorkloads:
    """The labels of the workloads of a host, or of all pods if the workloads of the host are unknown."""
    label_sets: list[Mapping[str, str]] = []
    certain = False
    for service in context.hosts.services(host):
        running = [backend.labels for backend in context.mesh.backends_at(service) if backend.labels]
        label_sets += running
        certain = certain or bool(running)
        for workload in context.pods.select(dict(service.selector), service.namespace) if service.selector else ():
            if workload.document is not None and workload.document.kind != "WorkloadEntry":
                certain = certain or workload.is_pod
                label_sets.append(_with_node_labels(context, workload))
    if label_sets:
        return HostWorkloads(label_sets, certain)
    services = context.hosts.services(host)
    candidates = [
        _with_node_labels(context, workload)
        for workload in (context.pods.pods if services else ())
        if any(service.registry or selects(service.selector, workload.labels) for service in services)
    ]
    return HostWorkloads(candidates, bool(services))


def _with_node_labels(context: AnalyzerContext, workload: KnownWorkload) -> Mapping[str, str]:
    """The labels of a pod, with those that it gets from its node."""
    name = workload.spec.get("nodeName")
    if not name or not isinstance(name, str):
        return workload.labels
    node = context.nodes.get(name)
    node_labels = node.labels if node is not None else {}
    # A subzone has no meaning without a zone.
    keys = NODE_LABELS if node_labels.get(ZONE) else NODE_LABELS[:1]
    return {**workload.labels, **{key: node_labels[key] for key in keys if node_labels.get(key)}, NODE: name}


@analyzer(
    "destinationrule.CaCertificateAnalyzer",
    "TLS settings for a server name the certificates to trust",
    UNVERIFIED,
    UNVERIFIED_ON_PORT,
)
@for_each(DestinationRule)
def unverified_server_certificates(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds TLS connections to servers whose certificate is not verified."""
    rule: DestinationRule = document.resource
    policy = rule.trafficPolicy
    if policy is None:
        return
    path: Path = ("spec", "trafficPolicy")
    # A sidecar uses certificates of a Secret only if the rule has a workloadSelector.
    from_secret = rule.workloadSelector is not None
    if _lacks_ca_certificates(policy.tls, from_secret=from_secret):
        assert policy.tls is not None
        yield UNVERIFIED.problem((*path, "tls", "mode"), _unverified_message(rule.host, policy.tls), at_value=True)
    for index, settings in enumerate(policy.portLevelSettings):
        if _lacks_ca_certificates(settings.tls, from_secret=from_secret):
            assert settings.tls is not None
            number = settings.port.number if settings.port is not None else 0
            message = _unverified_message(f"{rule.host}:{number}", settings.tls)
            mode_path = (*path, "portLevelSettings", index, "tls", "mode")
            yield UNVERIFIED_ON_PORT.problem(mode_path, message, at_value=True)


def _lacks_ca_certificates(tls: ClientTLSSettings | None, *, from_secret: bool) -> bool:
    return (
        tls is not None
        and tls.mode in {ClientTLSmode.SIMPLE, ClientTLSmode.MUTUAL}
        and not tls.caCertificates
        and not ca_credential(tls, credentials=from_secret)
    )


def _unverified_message(host: str, tls: ClientTLSSettings) -> str:
    if tls.insecureSkipVerify:
        return f"{tls.mode.value} TLS to {host} uses insecureSkipVerify, so proxies accept any server certificate: set caCertificates instead"
    return (
        f"{tls.mode.value} TLS to {host} has no caCertificates, so proxies accept any certificate "
        "from a CA in the system trust store, and no others"
    )
