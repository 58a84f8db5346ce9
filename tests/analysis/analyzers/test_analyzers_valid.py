"""What Istio takes, meshd takes: no Error for any document of the Istio corpus that Istio regards as valid."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.config.documents.source import read_entries
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from tests.support.builders.corpus import corpus_path
from tests.support.builders.documents import LOADER

pytestmark = pytest.mark.corpus

TESTDATA = "istio/pkg/config/analysis/analyzers/testdata"
WRONG_MATCH = "a route is patched, a listener matched: Istio refuses it"
INCOMPLETE = "a required part is missing: Istio refuses it"

ALSO_REFUSED: dict[tuple[str, str], str] = {
    ("condition-analyzer.yaml", "ServiceEntry default/negative-condition-svcEntry"): "Istio's schema requires hosts",
    ("conflicting-gateways-multiple-ports.yaml", "Gateway default/alpha"): "port names are unique in Istio too",
    ("conflicting-gateways-multiple-ports.yaml", "Gateway default/beta"): "port names are unique in Istio too",
    ("envoy-filter-add-operation.yaml", "EnvoyFilter bookinfo/test-auth-4"): "no match has a field app",
    ("envoy-filter-add-operation.yaml", "EnvoyFilter bookinfo/test-auth-5"): "no match has a field app",
    ("envoy-filter-remove-operation.yaml", "EnvoyFilter bookinfo/test-remove-2"): WRONG_MATCH,
    ("envoy-filter-remove-operation.yaml", "EnvoyFilter bookinfo/test-remove-3"): WRONG_MATCH,
    ("envoy-filter-remove-operation.yaml", "EnvoyFilter bookinfo/test-remove-4"): "there is no patch: Istio refuses it",
    ("gateway-secrets.yaml", "Gateway default/defaultgateway-bogusCredentialName"): "Kubernetes takes no such name",
    ("gateway-secrets.yaml", "Gateway default/defaultgateway-nocredential"): "SIMPLE needs a certificate in Istio too",
    ("virtualservice_host_not_found_gateway.yaml", "Gateway istio-system/testing-gateway-01-test-04"): (
        "port names are unique in Istio too"
    ),
    ("authorizationpolicies.yaml", "ServiceEntry httpbin/istio"): "DNS needs endpoints for a wildcard in Istio too",
    ("conflicting-gateways-invalid-port.yaml", "Gateway default/alpha"): "Istio's schema requires a port",
    ("conflicting-gateways-invalid-port.yaml", "Gateway default/beta"): "Istio's schema requires a port",
    ("deprecation.yaml", "EnvoyFilter istio-system/istio-multicluster-egressgateway"): "Istio has removed these fields",
    ("deprecation.yaml", "VirtualService foo/productpage"): INCOMPLETE,
    ("envoy-filter-route-cache.yaml", "AuthorizationPolicy testing/route-a-allow"): "Istio needs a feature flag for it",
    ("gateway-no-workload.yaml", "Gateway default/httpbin-gateway"): INCOMPLETE,
    ("k8sgateway-selector.yaml", "Telemetry default/telemetry-effective"): "Istio's schema allows only one of the two",
    (
        "relative-envoy-filter-operation.yaml",
        "EnvoyFilter bookinfo/test-relative-3",
    ): "a cluster cannot match a listener",
    ("sidecar-default-selector.yaml", "Sidecar ns-ambient/namespace-scoped"): INCOMPLETE,
    ("sidecar-default-selector.yaml", "Sidecar ns-ambient/pod-scoped"): INCOMPLETE,
    ("sidecar-default-selector.yaml", "Sidecar ns-not-ambient/namespace-not-ambient"): INCOMPLETE,
    ("sidecar-default-selector.yaml", "Sidecar ns-not-ambient-rev/namespace-not-ambient"): INCOMPLETE,
    ("virtualservice_destinationhosts.yaml", "ServiceEntry default-ignore/service-entry-ignore"): "Istio refuses *",
    ("virtualservice_destinationhosts.yaml", "VirtualService default/reviews-bogushost"): INCOMPLETE,
    ("virtualservice_gateways.yaml", "Gateway default/httpbin-gateway"): INCOMPLETE,
    ("virtualservice_gateways.yaml", "Gateway another/crossnamespace-gw"): INCOMPLETE,
    ("virtualservice_gateways.yaml", "VirtualService default/httpbin"): INCOMPLETE,
    ("virtualservice_gateways.yaml", "VirtualService default/httpbin-bogus"): INCOMPLETE,
    ("virtualservice_gateways.yaml", "VirtualService default/httpbin-mesh"): INCOMPLETE,
    ("virtualservice_gateways.yaml", "VirtualService default/cross-test"): INCOMPLETE,
    (
        "virtualservice_host_not_found_gateway_beta.yaml",
        "Gateway istio-system/testing-gateway-01-test-04",
    ): "port names are unique in Istio too",
    (
        "virtualservice_internal_gateway_ref.yaml",
        "VirtualService default/httpbin",
    ): "only Istio itself writes such names",
}
"""Documents of the analyzers' own data that Istio or Kubernetes would not take either, and why."""


def errors(file: Path) -> Iterator[Finding]:
    for entry in read_entries(LOADER, file.read_bytes(), file.name):
        yield from (each for each in entry.findings if each.level is Level.ERROR)


@pytest.mark.parametrize("folder", ["istio/samples", "istio/pilot/pkg/security/authz/builder/testdata"])
def test_what_istio_ships_is_taken(folder: str) -> None:
    files = [file for file in sorted(corpus_path(folder).rglob("*.yaml")) if "-out" not in file.stem]
    assert len(files) > 10
    assert [str(each) for file in files for each in errors(file)] == []


def test_what_istios_analyzers_read_is_taken() -> None:
    files = sorted(corpus_path(TESTDATA).rglob("*.yaml"))
    # The files with only the settings of a mesh have no resource.
    refused = {(file.name, each.resource) for file in files for each in errors(file) if each.resource}
    names = {file.name for file in files}
    assert refused == {key for key in ALSO_REFUSED if key[0] in names}
