"""What could not be read may say anything: nothing is concluded from its absence."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext, AnalyzerFunction
from meshd.analysis.analyzers.meshd.authz import requests_on_tcp
from meshd.analysis.analyzers.meshd.certificates import unused_credentials
from meshd.analysis.analyzers.meshd.destination_rules import invisible_subsets, unused_subsets
from meshd.analysis.analyzers.meshd.gateways import hosts_without_routes
from meshd.analysis.analyzers.meshd.policies import check_selectors
from meshd.analysis.analyzers.meshd.routes.delegates import check_delegates
from meshd.analysis.analyzers.meshd.services import services_without_endpoints
from meshd.config.yaml.document import Key
from tests.analysis.analyzers.meshd import (
    test_authz,
    test_certificates_unused,
    test_destination_rules,
    test_gateways,
    test_policies,
    test_visibility,
)
from tests.analysis.analyzers.meshd.cases import context_of, rule, virtual_service, workload
from tests.analysis.analyzers.meshd.routes import test_delegates


@pytest.mark.parametrize(
    ("run", "sources", "kind"),
    [
        (check_delegates, (test_delegates.delegate(),), "VirtualService"),
        (
            unused_subsets,
            (virtual_service(test_destination_rules.TO_V1), test_destination_rules.RULE),
            "VirtualService",
        ),
        (
            invisible_subsets,
            (
                test_destination_rules.TO_OTHER,
                test_destination_rules.SERVICE,
                rule(
                    f"{{{test_destination_rules.HOST}, subsets: [{test_destination_rules.V1}], exportTo: [.]}}",
                    namespace="other",
                ),
            ),
            "DestinationRule",
        ),
        (
            unused_credentials,
            (
                test_certificates_unused.GATEWAY,
                test_certificates_unused.secret("used"),
                test_certificates_unused.secret("other"),
            ),
            "Gateway",
        ),
        (check_selectors, (test_policies.KINDS[0], test_policies.OTHER), "Deployment"),
        (services_without_endpoints, (test_visibility.TO_A, test_visibility.LOST, workload("b", "app: b")), "Pod"),
        (
            requests_on_tcp,
            (
                test_authz.authorization(test_authz.HTTP_RULE),
                test_authz.A,
                test_authz.BOTH,
            ),
            "AuthorizationPolicy",
        ),
        (
            hosts_without_routes,
            (test_gateways.gateway(f"{test_gateways.HTTP}, hosts: [b.example]"),),
            "VirtualService",
        ),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_nothing_is_concluded(run: AnalyzerFunction, sources: tuple[str, ...], kind: str) -> None:
    known = context_of(*sources)
    assert len(list(run(known))) == 1
    assert list(run(AnalyzerContext.of(known.documents, unreadable_keys=[Key("", kind, "default", "unread")]))) == []
