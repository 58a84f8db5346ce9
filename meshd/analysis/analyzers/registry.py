"""The list of all analyzers, and the functions that run them on a configuration. Pure.

The control plane runs the analyzers beside publishing, never before it: a finding is a remark and never blocks a
configuration.

To add an analyzer, write the function, add an entry to ``ISTIO_ANALYZERS`` or ``MESHD_ANALYZERS``, add its codes to
``config/model/codes.py``, and explain them in the ``finding_help.py`` beside the function.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from datetime import datetime
from typing import Final

import attrs

from meshd.analysis.analyzers.context import Analyzer, AnalyzerContext, no_file
from meshd.analysis.analyzers.istio import annotations as istio_annotations
from meshd.analysis.analyzers.istio import (
    conditions,
    deprecations,
    destination_rules,
    envoy_filters,
    gateway_api,
    gateways,
    injection,
    jwks,
    selectors,
    services,
    telemetry,
    virtual_services,
)
from meshd.analysis.analyzers.istio.injection import IGNORED_NAMESPACES
from meshd.analysis.analyzers.meshd.registry import MESHD_ANALYZERS
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document

ISTIO_ANALYZERS: Final[tuple[Analyzer, ...]] = (
    Analyzer(
        "annotations.K8sAnalyzer",
        "annotations of Istio exist, are on the right kind and have a valid value",
        ("IST0107", "IST0108", "IST0125", "IST0135"),
        istio_annotations.invalid_annotations,
    ),
    Analyzer(
        "authn.BlockedCIDRsAnalyzer",
        "istiod does not fetch keys from internal addresses",
        ("IST0175",),
        jwks.blocked_addresses,
        offline=True,
    ),
    Analyzer(
        "authz.AuthorizationPoliciesAnalyzer",
        "workloads and namespaces of AuthorizationPolicies exist",
        ("IST0101", "IST0127"),
        selectors.authorization,
        offline=True,
    ),
    Analyzer(
        "conditions.ConditionAnalyzer",
        "no controller reports a failure in the status of a resource",
        ("IST0171",),
        conditions.conditions,
    ),
    Analyzer(
        "deployment.ApplicationUIDAnalyzer",
        "no application runs as the user of the sidecar",
        ("IST0144",),
        services.application_user,
    ),
    Analyzer(
        "deployment.ServiceAssociationAnalyzer",
        "all Services of a Deployment use its ports in the same way",
        ("IST0116", "IST0137"),
        services.service_association,
    ),
    Analyzer(
        "deprecation.FieldAnalyzer",
        "no resource uses features that Istio has removed or deprecated",
        ("IST0002",),
        deprecations.deprecated_fields,
    ),
    Analyzer(
        "destinationrule.CaCertificateAnalyzer",
        "TLS settings for a server name the certificates to trust",
        ("IST0128", "IST0129"),
        destination_rules.unverified_server_certificates,
    ),
    Analyzer(
        "destinationrule.PodNotSelectedAnalyzer",
        "hosts of DestinationRules exist, and their subsets select workloads",
        ("IST0173", "IST0174", "MD0066"),
        destination_rules.unselected,
    ),
    Analyzer(
        "envoyfilter.EnvoyPatchAnalyzer",
        "patches of EnvoyFilters have an effect that does not depend on their order",
        ("IST0151", "IST0152", "IST0153", "IST0154", "IST0155"),
        envoy_filters.patches,
    ),
    Analyzer(
        "envoyfilter.RouteCacheAnalyzer",
        "no filter of an EnvoyFilter can move requests past the policies of a route",
        ("IST0178",),
        envoy_filters.route_caches,
    ),
    Analyzer(
        "externalcontrolplane.ExternalControlPlaneAnalyzer",
        "webhooks of an external control plane have an address",
        ("IST0163", "IST0164"),
        injection.external_control_plane,
    ),
    Analyzer(
        "gateway.CertificateAnalyzer",
        "Gateways of one workload do not share a certificate",
        ("IST0138",),
        gateways.same_certificates,
    ),
    Analyzer(
        "gateway.ConflictingGatewayAnalyzer",
        "Gateways of one workload do not have the same hosts on one port",
        ("IST0145",),
        gateways.conflicts,
    ),
    Analyzer(
        "gateway.IngressGatewayPortAnalyzer",
        "a Service of the gateway's workload has the ports of each Gateway",
        ("IST0101", "IST0162"),
        gateways.workload_ports,
        offline=True,
    ),
    Analyzer(
        "gateway.SecretAnalyzer",
        "the certificates of Gateways exist and are usable",
        ("IST0101", "IST0161"),
        gateways.credentials,
        offline=True,
    ),
    Analyzer(
        "injection.Analyzer",
        "namespaces declare whether they use injection, and their pods have a sidecar",
        ("IST0102", "IST0103", "IST0123", "IST0148"),
        injection.injection,
        offline=True,
    ),
    Analyzer(
        "injection.ImageAnalyzer",
        "pods run the current proxy image",
        ("IST0158",),
        injection.images,
        offline=True,
    ),
    Analyzer(
        "injection.ImageAutoAnalyzer",
        'injection replaces the image "auto"',
        ("IST0146", "IST0147"),
        injection.automatic_images,
        offline=True,
    ),
    Analyzer(
        "k8sgateway.CRDVersionAnalyzer",
        "the installed definitions of the Gateway API are new enough",
        ("IST0176",),
        gateway_api.definitions,
    ),
    Analyzer(
        "k8sgateway.SelectorAnalyzer",
        "policies select Gateways of the Gateway API by targetRefs",
        ("IST0166",),
        gateway_api.selectors,
    ),
    Analyzer(
        "multicluster.MeshNetworksAnalyzer",
        "registries in MeshNetworks are known clusters",
        ("IST0126",),
        services.mesh_networks,
    ),
    Analyzer(
        "services.MultiClusterServiceAnalyzer",
        "a service is the same in all its clusters",
        ("IST0170",),
        services.services,
    ),
    Analyzer(
        "schema.ValidationAnalyzer.VirtualService",
        "requests can reach every rule and match of a VirtualService",
        ("IST0130", "IST0131"),
        virtual_services.unreachable_rules,
    ),
    Analyzer(
        "service.PortNameAnalyzer",
        "ports of Services declare their protocol",
        ("IST0118", "IST0150"),
        services.port_names,
    ),
    Analyzer(
        "serviceentry.ConflictingServiceEntryProtocolAnalyzer",
        "ServiceEntries agree on the protocol of each port of a host",
        ("IST0177",),
        services.protocols,
    ),
    Analyzer(
        "serviceentry.ProtocolAddressesAnalyzer",
        "ServiceEntries have addresses if the proxy needs them",
        ("IST0134",),
        services.addresses,
    ),
    Analyzer(
        "sidecar.SelectorAnalyzer",
        "each Sidecar selects a workload, no workload has two Sidecars, and a namespace has only one default",
        ("IST0101", "IST0110", "IST0111", "IST0167"),
        selectors.sidecars,
    ),
    Analyzer(
        "telemetry.DefaultSelectorAnalyzer",
        "a namespace has only one Telemetry for all its workloads",
        ("IST0160",),
        selectors.default_telemetries,
    ),
    Analyzer(
        "telemetry.LightstepAnalyzer",
        "no Telemetry uses Lightstep's own tracing protocol",
        ("IST0002",),
        deprecations.lightstep,
    ),
    Analyzer(
        "telemetry.ProviderAnalyzer",
        "access logs have a provider",
        ("IST0157",),
        telemetry.telemetry_providers,
    ),
    Analyzer(
        "telemetry.SelectorAnalyzer",
        "each Telemetry selects a workload, and no workload has two Telemetries",
        ("IST0101", "IST0159"),
        selectors.telemetries,
        offline=True,
    ),
    Analyzer(
        "virtualservice.ConflictingMeshGatewayHostsAnalyzer",
        "VirtualServices for the same sidecars do not share a host",
        ("IST0109",),
        virtual_services.conflicting_hosts,
    ),
    Analyzer(
        "virtualservice.DestinationHostAnalyzer",
        "destinations of VirtualServices exist and are unambiguous",
        ("IST0101", "IST0112", "IST0140"),
        virtual_services.destination_hosts,
    ),
    Analyzer(
        "virtualservice.DestinationRuleAnalyzer",
        "subsets in VirtualServices are defined",
        ("IST0101",),
        virtual_services.destination_subsets,
    ),
    Analyzer(
        "virtualservice.GatewayAnalyzer",
        "gateways of VirtualServices exist and serve their hosts",
        ("IST0101", "IST0132", "IST0165"),
        virtual_services.gateways,
    ),
    Analyzer(
        "virtualservice.JWTClaimRouteAnalyzer",
        "claims that routes use come from a verified token",
        ("IST0149",),
        virtual_services.claim_routes,
        offline=True,
    ),
    Analyzer(
        "webhook.Analyzer",
        "no pod is injected by two webhooks, and the service of each webhook exists",
        ("IST0139",),
        injection.injectors,
        offline=True,
    ),
    Analyzer(
        "meshd.HostWithoutGateway",
        "at least one gateway of a VirtualService serves each of its hosts",
        ("MD0080",),
        virtual_services.hosts_without_gateway,
    ),
)
"""Istio's analyzers, by name."""

ON_REQUEST: Final[tuple[Analyzer, ...]] = (
    Analyzer(
        "maturity.AlphaAnalyzer",
        "no annotation belongs to an alpha feature",
        ("IST0136",),
        istio_annotations.alpha_annotations,
        offline=True,
    ),
    Analyzer(
        "precheck.GatewayAPIVersions",
        "definitions of the Gateway API have the versions that Istio reads",
        ("IST0156", "IST0172"),
        gateway_api.versions,
    ),
)
"""Analyses that run only if the user names them: they report something in nearly every mesh, or are not part of Istio's
analysis."""

ANALYZERS: Final[tuple[Analyzer, ...]] = (*ISTIO_ANALYZERS, *MESHD_ANALYZERS)
"""All analyses in the order in which they run. Findings are sorted afterwards."""


AT_EACH_PLACE: Final = frozenset(
    {"IST0101", "IST0112", "IST0118", "IST0132", "IST0134", "IST0150", "IST0161", "IST0165"}
)
"""Codes that Istio reports for every line, even if the resource and the message are the same."""


def run(facts: AnalyzerContext, analyses: Iterable[Analyzer] = ANALYZERS) -> tuple[Finding, ...]:
    """All findings of these analyses, errors first, then by place.

    Several equal findings for one resource become one finding at the first place, except for codes that Istio reports
    for every line. Istio's analyzers ignore the namespaces of Kubernetes itself.
    """
    places: dict[tuple[str, Level, str, str, int], list[Finding]] = {}
    for analysis in analyses:
        if analysis.offline and not facts.complete:
            continue
        for finding in analysis.run(facts):
            if finding.code.startswith("IST") and _namespace(finding.resource) in IGNORED_NAMESPACES:
                continue
            line = finding.origin.line if finding.code in AT_EACH_PLACE else 0
            key = (finding.code, finding.level, finding.resource, finding.message, line)
            places.setdefault(key, []).append(finding)
    return tuple(sorted((_once(each) for each in places.values()), key=lambda finding: finding.sort_key))


def _namespace(resource: str) -> str:
    """The namespace of a resource, for example of ``Service default/shop``. For a Namespace, it is its own name."""
    kind, _, name = resource.partition(" ")
    namespace, slash, _ = name.partition("/")
    return namespace if slash or kind == "Namespace" else ""


def _once(alike: list[Finding]) -> Finding:
    """Merges findings that differ only in their place."""
    if len(alike) == 1:
        return alike[0]
    first, *others = sorted({finding.origin: finding for finding in alike}.values(), key=lambda each: each.origin)
    lines = [str(each.origin.line) for each in others if each.origin.line]
    if not lines:
        return first
    return attrs.evolve(
        first, message=f"{first.message} (also in line{'s' if len(lines) > 1 else ''} {', '.join(lines)})"
    )


def analyze(
    documents: Iterable[Document],
    *,
    known_hosts: Collection[str] = (),
    now: datetime | None = None,
    read_file: Callable[[str], str] = no_file,
) -> tuple[Finding, ...]:
    """All findings between the resources of a running mesh.

    Args:
        documents: All resources in effect.
        known_hosts: More hosts that exist, although no resource declares them.
        now: The current time, to check certificates. With None, they are not checked.
        read_file: See ``AnalyzerContext``.
    """
    context = AnalyzerContext.of(documents, known_hosts=known_hosts, now=now, complete=False, read_file=read_file)
    return run(context)
