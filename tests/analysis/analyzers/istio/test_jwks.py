"""An istiod that fetches keys from every address."""

from __future__ import annotations

from meshd.analysis.analyzers.istio.jwks import unrestricted_jwks_fetches
from tests.support.builders.analyzers import deployment, istio, sorted_findings, summaries

AUTHENTICATION = istio("RequestAuthentication", "r", "{jwtRules: [{issuer: x, jwksUri: 'https://a.b.c/k'}]}")


def istiod(environment: str = "") -> str:
    containers = f"containers: [{{name: d, image: d, env: [{environment}]}}]"
    return deployment("istiod", "app: istiod", namespace="istio-system", spec=containers).replace(
        "name: istiod,", "name: istiod, labels: {app: istiod},", 1
    )


def test_where_keys_may_be_fetched() -> None:
    [finding] = sorted_findings(unrestricted_jwks_fetches, istiod(), AUTHENTICATION)
    assert (finding.code, finding.resource) == ("IST0175", "Deployment istio-system/istiod")
    assert "default/r" in finding.message
    blocked = "{name: BLOCKED_CIDRS_IN_JWKS_URIS, value: 10.0.0.0/8}"
    assert summaries(unrestricted_jwks_fetches, istiod(blocked), AUTHENTICATION) == []
    assert len(summaries(unrestricted_jwks_fetches, istiod(blocked.replace("10.0.0.0/8", "''")), AUTHENTICATION)) == 1
    assert summaries(unrestricted_jwks_fetches, istiod()) == []
    assert summaries(unrestricted_jwks_fetches, deployment("d", "a: b"), AUTHENTICATION) == []


def test_many_policies_are_counted() -> None:
    many = [AUTHENTICATION.replace("name: r,", f"name: r{number},") for number in range(7)]
    [finding] = sorted_findings(unrestricted_jwks_fetches, istiod(), *many)
    assert "and 2 more" in finding.message
