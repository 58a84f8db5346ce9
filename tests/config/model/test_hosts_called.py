"""Whatever people say of a proxy, every command understands the same."""

from __future__ import annotations

import pytest

from meshd.config.model.hosts import matches_workload_name


@pytest.mark.parametrize(
    ("said", "meant"),
    [
        ("reviews", True),
        ("reviews-v1", True),
        ("reviews-v1.web-1", True),
        ("reviews-v1.web-1.8080.shop", True),
        ("shop/reviews", True),
        ("shop/reviews-v1", True),
        ("reviews.shop", True),
        ("reviews-v1.shop", True),
        ("reviews.shop.svc.cluster.local", True),
        ("rev", False),
        ("reviews-v", False),
        ("default/reviews", False),
        ("reviews.default", False),
        ("shop/", False),
        ("", False),
    ],
)
def test_names_that_people_say(said: str, meant: bool) -> None:
    assert matches_workload_name(said, "reviews-v1", "shop", "reviews-v1.web-1.8080") == meant


@pytest.mark.parametrize(
    ("said", "meant"),
    [
        ("shop/reviews-v1.web-1.8080.account", True),
        ("reviews-v1.web-1.8080.account.shop", True),
        ("spiffe://cluster.local/ns/shop/sa/account", True),
        ("spiffe://cluster.local/ns/shop/sa/reviews", False),
        ("spiffe://cluster.local/ns/default/sa/account", False),
        ("account", False),
    ],
)
def test_names_with_the_service_account(said: str, meant: bool) -> None:
    names = ("reviews-v1", "shop", "reviews-v1.web-1.8080")
    assert matches_workload_name(said, *names, service_account="account") == meant
