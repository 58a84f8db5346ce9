"""The demo's configuration says what Istio's Bookinfo sample says."""

from __future__ import annotations

from importlib import resources
from typing import Any

import pytest
import yaml

from meshd.features.up.demo.plan import VERSIONS
from tests.support.builders.corpus import corpus_path

STORE = resources.files("meshd.features.up.demo").joinpath("store")


def objects(text: str) -> dict[tuple[str, str], Any]:
    found = [document for document in yaml.safe_load_all(text) if document]
    return {(each["kind"], each["metadata"]["name"]): each.get("spec") for each in found}


@pytest.mark.corpus
def test_same_doors_as_the_sample() -> None:
    sample = corpus_path("istio/samples/bookinfo/networking/bookinfo-gateway.yaml").read_text(encoding="utf-8")
    assert objects(STORE.joinpath("gateway.yaml").read_text(encoding="utf-8")) == objects(sample)


@pytest.mark.corpus
def test_versions_are_those_of_the_sample_that_run() -> None:
    """A subset without workloads is an error, and nobody's first look at a mesh should be at errors."""
    text = corpus_path("istio/samples/bookinfo/networking/destination-rule-all.yaml").read_text(encoding="utf-8")
    sample = objects(text)
    for spec in sample.values():
        spec["subsets"] = [each for each in spec["subsets"] if (spec["host"], each["name"]) in VERSIONS]
    assert objects(STORE.joinpath("versions.yaml").read_text(encoding="utf-8")) == sample


@pytest.mark.corpus
def test_services_are_those_of_the_sample() -> None:
    sample = objects(corpus_path("istio/samples/bookinfo/platform/kube/bookinfo.yaml").read_text(encoding="utf-8"))
    ours = objects(STORE.joinpath("services.yaml").read_text(encoding="utf-8"))
    services = {name: spec for (kind, name), spec in sample.items() if kind == "Service"}
    assert {name: spec for (_, name), spec in ours.items()} == services


def test_the_address_alone_leads_to_the_book() -> None:
    [spec] = objects(STORE.joinpath("front-page.yaml").read_text(encoding="utf-8")).values()
    [rule] = spec["http"]
    assert rule == {"match": [{"uri": {"exact": "/"}}], "redirect": {"uri": "/productpage", "redirectCode": 302}}
