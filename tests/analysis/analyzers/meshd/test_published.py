"""A second host of a service with a password."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.registry import analyze
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource, route_to
from tests.support.builders.scopes import USERS, to


@pytest.mark.parametrize(
    ("other", "hosts", "is_reported"),
    [
        ("b.test=shop:80", "a.test", True),
        ("b.test=shop:80", "a.test, b.test", False),
        ("b.test=blog:80", "a.test", False),
        ("b.test/api=shop:80", "a.test", False),
    ],
)
def test_findings(other, hosts, is_reported):
    scope = to(f"hosts: [{hosts}], paths: [/admin/*]")
    text = resource("Password", "a", f"{{{USERS}, {scope}}}", annotations="{meshd.dev/published: a.test}")
    for name, sites in (("a", "a.test=shop:80"), ("b", other)):
        text += route_to(name, f"{name}.test", "shop", annotations=f"{{meshd.dev/published: '{sites}'}}")
    assert ("MD0217" in [each.code for each in analyze(documents(text))]) == is_reported
