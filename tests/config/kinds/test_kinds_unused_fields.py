"""Every field without effect is in this list. A field that the program accepts and never reads is a mistake."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import pytest

import meshd
from tests.support.features import needs_all_features, sources_of
from tools.reference.fields import MESH_ROOTS, classes, fields, roots, status_of

NAMES: Final = re.compile(r"\.([A-Za-z_]\w*)|[\"']([A-Za-z_]\w*)[\"']")
"""Attributes and texts in the code. Some fields are read by their name."""
ONLY_CHECKED: Final = ("config/kinds", "config/yaml", "config/validation", "analysis/analyzers")
"""These packages report mistakes in fields and give them no effect."""

WITHOUT_EFFECT: Final = {
    # A resource with one of these is rejected, because more requests would be allowed without the field.
    "refused": {
        "GatewayAddress": "routability",
        "Instance": "attributeBindings",
        "Listener": "filters",
        "Rule": "sampling",
    },
    "in part": {"GRPCRouteFilter": "extensionRef", "HTTPRouteFilter": "extensionRef", "MeshConfig": "trustDomain"},
    # Analysis warns about these.
    "warned": {
        "AdapterTls": "authHeader customHeader oauth tokenPath",
        "CertificateData": "certSigners",
        "ConnectionSettings": "clusterPerConnectionBufferLimitBytes globalDownstreamConnectionLimit httpDrainTimeout "
        "httpHeadersWithUnderscoresAction httpMaxStreamDuration httpMergeSlashes httpPathWithEscapedSlashesAction "
        "httpRequestTimeout listenerConnectionLimit listenerPerConnectionBufferLimitBytes profile",
        "ExtensionProvider": "datadog lightstep opencensus sds skywalking stackdriver",
        "MeshConfig": "disableEnvoyListenerLog discoverySelectors enableEnvoyAccessLogService inboundClusterStatName "
        "inboundTrafficPolicy outboundClusterStatName proxyInboundListenPort proxyListenPort serviceEntryVisibility",
        "OpenTelemetryTracingProvider": "dynatraceSampler",
        "OutlierDetection": "failurePercentageThreshold",
        "ProxyConfig": "caCertificatesPem envoyAccessLogService envoyMetricsService "
        "extraStatTags privateKeyProvider proxyAdminPort "
        "proxyStatsMatcher statsdUdpAddress statusPort",
        "ProxyHeaders": "attemptCount envoyDebugHeaders metadataExchangeHeaders preserveHttp1HeaderCase requestId server "
        "setCurrentClientCertDetails xForwardedHost xForwardedPort",
        "ResourceDetectors": "dynatrace",
        "Tracing": "datadog lightstep openCensusAgent stackdriver",
    },
}
"""By support and class, as on the page docs/reference/fields.md."""

ONLY_VALIDATED: Final = {"EndpointSlice.addressType"}
"""The addresses themselves show their type."""


def supported_or_not() -> dict[str, set[str]]:
    """The fields of all kinds, by their support."""
    found: dict[str, set[str]] = {}
    for resource, effect in classes((*roots(), *MESH_ROOTS)).items():
        for name, _ in fields(resource) if effect else ():
            found.setdefault(status_of(resource, name), set()).add(f"{resource.__name__}.{name}")
    return found


@needs_all_features
def test_all_fields_without_effect_are_known() -> None:
    found = supported_or_not()
    for support, listed in WITHOUT_EFFECT.items():
        assert found[support] == {f"{name}.{field}" for name, text in listed.items() for field in text.split()}


@pytest.mark.slow
def test_every_other_field_is_read() -> None:
    root = Path(meshd.__file__).parent
    used: set[str] = set()
    for path in set(root.rglob("*.py")) - set(sources_of(*ONLY_CHECKED)):
        for attribute, text in NAMES.findall(path.read_text(encoding="utf-8")):
            used.add(attribute or text)
    # ``from`` is a keyword of Python.
    unread = {each for each in supported_or_not()["supported"] if each.rpartition(".")[2] not in {*used, "from"}}
    assert unread == ONLY_VALIDATED
