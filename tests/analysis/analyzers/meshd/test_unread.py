"""What could not be read may say anything: nothing is concluded from its absence."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext, Run
from meshd.analysis.analyzers.meshd.authz import requests_on_tcp
from meshd.analysis.analyzers.meshd.certificates import credentials
from meshd.analysis.analyzers.meshd.destination_rules import unseen_subsets, unused_subsets
from meshd.analysis.analyzers.meshd.gateways import hosts_without_routes
from meshd.analysis.analyzers.meshd.policies import selectors
from meshd.analysis.analyzers.meshd.routes.delegates import delegates
from meshd.analysis.analyzers.meshd.services import without_endpoints
from meshd.config.yaml.document import Key
from tests.analysis.analyzers.meshd import (
    test_authz,
    test_certificates_credentials,
    test_destination_rules,
    test_gateways,
    test_policies,
    test_visibility,
)
from tests.analysis.analyzers.meshd.cases import facts, rule, virtual_service, workload
from tests.analysis.analyzers.meshd.routes import test_delegates


@pytest.mark.parametrize(
    ("run", "sources", "kind"),
    [
        (delegates, (test_delegates.delegate(),), "VirtualService"),
        (
            unused_subsets,
            (virtual_service(test_destination_rules.TO_V1), test_destination_rules.RULE),
            "VirtualService",
        ),
        (
            unseen_subsets,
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
            credentials,
            (
                test_certificates_credentials.GATEWAY,
                test_certificates_credentials.secret("used"),
                test_certificates_credentials.secret("other"),
            ),
            "Gateway",
        ),
        (selectors, (test_policies.KINDS[0], test_policies.OTHER), "Deployment"),
        (without_endpoints, (test_visibility.TO_A, test_visibility.LOST, workload("b", "app: b")), "Pod"),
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
def test_nothing_is_concluded(run: Run, sources: tuple[str, ...], kind: str) -> None:
    known = facts(*sources)
    assert len(list(run(known))) == 1
    assert list(run(AnalyzerContext.of(known.documents, unusable=[Key("", kind, "default", "unread")]))) == []
