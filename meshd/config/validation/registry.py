"""Validates a document with the validator of its kind. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

import attrs

from meshd.config.extensions.registry import MESHD_KINDS
from meshd.config.kinds.kubernetes import ConfigMap, Endpoints, EndpointSlice, Service
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry, WorkloadEntry, WorkloadGroup
from meshd.config.kinds.networking.proxies import Gateway, ProxyConfig, Sidecar
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level, Problem, error
from meshd.config.kinds.security import DRY_RUN, AuthorizationPolicy, PeerAuthentication, RequestAuthentication
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.validation import (
    cost,
    destination_rule,
    extensions,
    fields,
    gateway,
    gateway_api,
    kubernetes,
    mesh,
    names,
    security,
    services,
    sidecar,
    telemetry,
    virtual_service,
)
from meshd.config.yaml.document import Document
from meshd.features import load_parts

VALIDATORS: dict[type, Callable[[Document], Iterator[Problem]]] = {
    VirtualService: virtual_service.validate,
    DestinationRule: destination_rule.validate,
    Gateway: gateway.validate,
    ServiceEntry: services.validate_service_entry,
    WorkloadEntry: services.validate_workload,
    WorkloadGroup: services.validate_workload_group,
    Sidecar: sidecar.validate,
    ProxyConfig: mesh.validate_proxy_config,
    PeerAuthentication: security.validate_peer_authentication,
    RequestAuthentication: security.validate_request_authentication,
    AuthorizationPolicy: security.validate,
    Telemetry: telemetry.validate,
    Service: kubernetes.validate_service,
    ConfigMap: mesh.validate,
    Endpoints: kubernetes.validate_endpoints,
    EndpointSlice: kubernetes.validate_endpoint_slice,
    **dict.fromkeys(gateway_api.RESOURCE_TYPES, gateway_api.validate),
    **{each.resource: each.problems for each in MESHD_KINDS},
    **{kind: check for validators in load_parts("validators") for kind, check in validators.items()},
}
"""The function for each kind. Kinds that are not here (Secret, Namespace) have only the rules of their structure."""

UNTYPED_VALIDATORS: dict[tuple[str, str], Callable[[Document], Iterator[Problem]]] = {
    ("networking.istio.io", "EnvoyFilter"): extensions.validate,
    ("extensions.istio.io", "WasmPlugin"): extensions.validate_wasm_plugin,
    ("extensions.istio.io", "TrafficExtension"): extensions.validate_traffic_extension,
    ("install.istio.io", "IstioOperator"): mesh.check_installation,
}
"""Kinds of Istio that are kept as plain data, by group and name."""


def validate(document: Document, without_certificate: Level | None = Level.ERROR) -> tuple[Problem, ...]:
    """All findings about one document that do not depend on other documents. A report needs ``limit_problems``.

    ``without_certificate`` is the level of the finding for a server without a certificate; None for no finding.
    """
    problems: list[Problem] = []
    if without_certificate is not Level.ERROR and isinstance(document.resource, Gateway):
        if without_certificate is not None:
            found = gateway.missing_certificate_warnings(document.resource)
            problems += (attrs.evolve(each, level=without_certificate) for each in found)
        document = attrs.evolve(document, resource=gateway.with_any_certificates(document.resource))
    return (*problems, *_all_problems(document))


def validate_written(
    document: Document, value: Mapping[str, Any] | None, without_certificate: Level | None = Level.ERROR
) -> tuple[Problem, ...]:
    """The same with the rules for all kinds, which read the plain data of the document."""
    if too_expensive := tuple(cost.check_cost(document, value or {})):
        return too_expensive
    problems = validate(document, without_certificate)
    invalid = {each.path for each in problems if each.level is Level.ERROR}
    return (*problems, *(each for each in names.check_names(value or {}) if each.path not in invalid))


def _all_problems(document: Document) -> Iterator[Problem]:
    yield from fields.check_object_name(document.name, ("metadata", "name"))
    if document.namespace:
        yield from fields.check_namespace(document.namespace, ("metadata", "namespace"))
    yield from fields.check_labels(document.labels, ("metadata", "labels"))
    if DRY_RUN in document.annotations and document.kind != "AuthorizationPolicy" and _is_istio(document):
        yield error(
            ("metadata", "annotations", DRY_RUN), f"only an AuthorizationPolicy supports dry run: remove {DRY_RUN}"
        )
    validator = VALIDATORS.get(type(document.resource))
    if validator is None:
        validator = UNTYPED_VALIDATORS.get((document.api_version.partition("/")[0], document.kind))
    if validator is not None:
        yield from validator(document)


def _is_istio(document: Document) -> bool:
    return document.api_version.partition("/")[0].endswith(".istio.io")
