"""A permit for a published host belongs to one identity and one label."""

from __future__ import annotations

import pytest

from meshd.control.ca.site_permits import SitePermits


@pytest.mark.parametrize(
    "other",
    [
        ("other", "shop", "a.test/cart"),
        ("store", "other", "a.test/cart"),
        ("store", "shop", "b.test/cart"),
        ("store", "shop", "a.test"),
        ("shop", "store", "a.test/cart"),
        ("stor", "eshop", "a.test/cart"),
        ("store", "shopa", ".test/cart"),
    ],
)
def test_each_part_counts(tmp_path, other):
    SitePermits(tmp_path / "sites").add("store", "shop", "a.test/cart")
    permits = SitePermits(tmp_path / "sites")
    assert permits.allows("store", "shop", "a.test/cart")
    assert not permits.allows(*other)
