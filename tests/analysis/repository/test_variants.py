"""Packages that define a resource differently are analyzed separately."""

from __future__ import annotations

from meshd.analysis.repository.variants import group_packages, variant_of
from meshd.config.documents.source import read_entries
from meshd.config.yaml.loader import Loader
from tests.support.builders.repositories import ROUTE, SERVICE


def test_variants() -> None:
    texts = {"dev": ROUTE, "same": ROUTE, "prod": ROUTE.replace("[shop]", "[store]"), "services": SERVICE}
    packages = [read_entries(Loader(), text, name) for name, text in texts.items()]
    variants = [variant_of(group, packages) for group in group_packages(packages)]
    assert [([entry.file for entry in each.entries], set(each.borrowed)) for each in variants] == [
        (["dev", "services"], set()),
        (["prod", "services"], {"services"}),
    ]
