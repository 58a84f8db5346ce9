"""The page Explain for calls that have several outcomes, or none that meshd can tell."""

from __future__ import annotations

import pytest

from meshd.analysis.explain.config import MeshConfiguration
from tests.control.console import fake
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, joined, resource, virtual_service, workload_entry
from tests.support.system.browser import PHONE, Open, accessibility_violations

pytestmark = pytest.mark.slow

SUBSETS = "[{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]"
MESH = joined(
    app_service("reviews", "{name: http, port: 9080}"),
    workload_entry("reviews-v1", "10.0.0.1", "app: reviews, version: v1", "reader"),
    workload_entry("reviews-v2", "10.0.0.2", "app: reviews, version: v2", "reader"),
    resource("DestinationRule", "reviews", f"{{host: reviews, subsets: {SUBSETS}}}"),
    resource("AuthorizationPolicy", "closed", "{selector: {matchLabels: {version: v1}}, action: DENY, rules: [{}]}"),
)


def use_mesh(monkeypatch: pytest.MonkeyPatch, smaller_subset: str = "v1") -> None:
    routes = virtual_service(f"""
  - route:
    - {{destination: {{host: reviews, subset: v2}}, weight: 60}}
    - {{destination: {{host: reviews, subset: {smaller_subset}}}, weight: 40}}
""")
    monkeypatch.setattr(fake, "WORLD", MeshConfiguration.of(documents(MESH + routes), complete=True))


@pytest.mark.parametrize(
    ("subset", "title", "cause", "result"),
    [
        ("v1", "The request is denied (403)", "AuthorizationPolicy default/closed", "deny 403"),
        ("v3", "No endpoint is healthy (503)", "v3", "no-healthy-upstream 503"),
    ],
)
def test_the_smaller_share_fails(look: Open, monkeypatch, subset: str, title: str, cause: str, result: str) -> None:
    use_mesh(monkeypatch, subset)
    page = look("explain?url=http://reviews:9080/", PHONE)
    card = page.locator(".finding.bad", has_text=f"{title} in 40% of the cases")
    assert cause in card.inner_text()
    rows = page.get_by_role("table", name="Outcomes").locator("tbody tr").all()
    failing, allowed = (row.locator("th, td").all_text_contents() for row in rows)
    assert (failing[:2], allowed[:2]) == ([result, "40%"], ["allow", "60%"])
    assert f"subset {subset}" in failing[2]
    assert "subset v2" in allowed[2]
    page.clock.resume()
    assert accessibility_violations(page) == []


@pytest.mark.parametrize(
    ("url", "state", "text"),
    [
        ("http://revews:9080/", "uncertain", "but there is reviews; correct the host"),
        ("http://reviews/", "uncertain", "has no port 80, only 9080"),
        ("http://example.org/", "good", "The request is allowed"),
    ],
)
def test_only_a_real_outside_host_is_green(look: Open, monkeypatch, url: str, state: str, text: str) -> None:
    use_mesh(monkeypatch)
    page = look(f"explain?url={url}")
    page.locator(f".result .finding.{state}", has_text=text).wait_for()
    assert page.locator(".result .finding").count() == 1
