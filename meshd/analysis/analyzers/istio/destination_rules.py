"""DestinationRules: unknown hosts, subsets without workloads, and TLS without verification of the server's certificate. Pure.

Source: Istio's ``analyzers/destinationrule``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.config.kinds.networking.destination_rule import ClientTLSmode, ClientTLSSettings, DestinationRule, Subset
from meshd.config.kinds.problems import Problem, error, warning
from meshd.config.model.discovery.kubernetes import KnownWorkload, labels_text
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import is_wildcard
from meshd.config.yaml.document import Document, Path

UNVERIFIED = "IST0128"
UNVERIFIED_ON_PORT = "IST0129"
SUBSET_SELECTS_NOTHING = "IST0173"
SUBSET_OF_OTHERS = "MD0066"
UNKNOWN_HOST = "IST0174"

ZONE: Final = "topology.kubernetes.io/zone"
OF_THE_NODE: Final = (
    "topology.kubernetes.io/region",
    ZONE,
    "topology.istio.io/subzone",
)
"""Labels that a pod gets from its node."""
HOSTNAME: Final = "kubernetes.io/hostname"


def unselected(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds hosts that do not exist and subsets that select no workload."""
    for document in facts.all(DestinationRule):
        yield from findings_of(document, _unselected(facts, document))


def _unselected(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    rule: DestinationRule = document.resource
    host = facts.hosts.resolve(rule.host, document.namespace)
    found = facts.known.find(rule.host, document)
    if found is None and not (is_wildcard(host) and facts.hosts.exists(host)):
        yield warning(
            ("spec", "host"),
            f"{facts.hosts.why_hidden(host, document.namespace) or f'no service has the host {host}'}; this rule has no effect",
            at_value=True,
            code=UNKNOWN_HOST,
        )
        return
    if not rule.subsets:
        return
    workloads, certain = labels_behind(facts, host)
    if not workloads and not facts.complete:
        return  # No workload of the host is running yet.
    selector = found.selector if found is not None else {}
    for index, subset in enumerate(rule.subsets):
        labels = {**selector, **subset.labels}
        if not labels or any(selects(subset.labels.items(), each) for each in workloads):
            continue
        path: Path = ("spec", "subsets", index)
        if any(selects(labels.items(), each) for each in _pods(facts, labels)):
            # Istio only checks whether any pod has the labels.
            yield _has_others(host, subset, path)
        elif certain or not workloads or facts.pods.pods or (host, subset.name) in facts.hosts.routed:
            # For files, the level is the same as in Istio.
            needed = facts.complete or (host, subset.name) in facts.hosts.routed
            yield _selects_nothing(subset, path, needed=needed)


def _has_others(host: str, subset: Subset, path: Path) -> Problem:
    message = (
        f'the labels of the subset "{subset.name}" ({labels_text(subset.labels)}) select only workloads '
        f"of other services, and none of {host}"
    )
    return warning(path, f"{message}: requests for it get 503", code=SUBSET_OF_OTHERS)


def _selects_nothing(subset: Subset, path: Path, *, needed: bool) -> Problem:
    message = f'no workload has the labels of subset "{subset.name}" ({labels_text(subset.labels)})'
    if needed:
        return error(path, f"{message}: requests for it get 503", code=SUBSET_SELECTS_NOTHING, at_value=False)
    # Operators define the subset of a new version before they start it.
    message += ": start a workload with these labels before a route sends requests to it"
    return warning(path, message, code=SUBSET_SELECTS_NOTHING)


def _pods(facts: AnalyzerContext, labels: Mapping[str, str]) -> Iterator[Mapping[str, str]]:
    """The labels of the pods in any namespace that may have these labels."""
    own = {key: value for key, value in labels.items() if key not in (*OF_THE_NODE, HOSTNAME)}
    for known in facts.pods.select(own):
        if known.document is not None and known.document.kind == "Pod":
            yield _with_node(facts, known)


def labels_behind(facts: AnalyzerContext, host: str) -> tuple[list[Mapping[str, str]], bool]:
    """The labels of the workloads of a host, or of all pods if the workloads of the host are unknown.

    The second value is True if these workloads are running, or if none are. A Deployment only describes future pods:
    its subsets may belong to later versions.
    """
    found: list[Mapping[str, str]] = []
    certain = False
    for service in facts.hosts.services(host):
        for _, backends in facts.mesh.backends.get((service.host, service.namespace), ()):
            running = [backend.labels for backend in backends if backend.labels]
            found += running
            certain = certain or bool(running)
        for known in facts.pods.select(dict(service.selector), service.namespace) if service.selector else ():
            if known.document is not None and known.document.kind != "WorkloadEntry":
                certain = certain or known.is_pod
                found.append(_with_node(facts, known))
    if found:
        return found, certain
    services = facts.hosts.services(host)
    anybody = [
        _with_node(facts, known)
        for known in facts.pods.pods
        if any(service.registry or selects(service.selector, known.labels) for service in services)
    ]
    return anybody, bool(services)


def _with_node(facts: AnalyzerContext, known: KnownWorkload) -> Mapping[str, str]:
    """The labels of a pod, with those that it gets from its node."""
    name = known.spec.get("nodeName")
    if not name or not isinstance(name, str):
        return known.labels
    node = facts.nodes.get(name)
    place = node.labels if node is not None else {}
    # A subzone has no meaning without a zone.
    keys = OF_THE_NODE if place.get(ZONE) else OF_THE_NODE[:1]
    return {**known.labels, **{key: place[key] for key in keys if place.get(key)}, HOSTNAME: name}


def unverified_server_certificates(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds TLS connections to servers whose certificate is not verified."""
    for document in facts.all(DestinationRule):
        yield from findings_of(document, _unverified(document))


def _unverified(document: Document) -> Iterator[Problem]:
    rule: DestinationRule = document.resource
    policy = rule.trafficPolicy
    if policy is None:
        return
    path: Path = ("spec", "trafficPolicy")
    # A sidecar uses certificates of a Secret only if the rule has a workloadSelector.
    from_secret = rule.workloadSelector is not None
    if _trusts_anybody(policy.tls, from_secret=from_secret):
        assert policy.tls is not None
        yield warning((*path, "tls", "mode"), _message(rule.host, policy.tls), at_value=True, code=UNVERIFIED)
    for index, settings in enumerate(policy.portLevelSettings):
        if _trusts_anybody(settings.tls, from_secret=from_secret):
            assert settings.tls is not None
            number = settings.port.number if settings.port is not None else 0
            message = _message(f"{rule.host}:{number}", settings.tls)
            where = (*path, "portLevelSettings", index, "tls", "mode")
            yield warning(where, message, at_value=True, code=UNVERIFIED_ON_PORT)


def _trusts_anybody(tls: ClientTLSSettings | None, *, from_secret: bool) -> bool:
    return (
        tls is not None
        and tls.mode in {ClientTLSmode.SIMPLE, ClientTLSmode.MUTUAL}
        and not tls.caCertificates
        and not (tls.credentialName and from_secret)
    )


def _message(host: str, tls: ClientTLSSettings) -> str:
    if tls.insecureSkipVerify:
        return f"{tls.mode.value} TLS to {host} uses insecureSkipVerify, so proxies accept any server certificate"
    return (
        f"{tls.mode.value} TLS to {host} has no caCertificates, so proxies accept every certificate that "
        "a CA of the operating system has signed, and no others"
    )
