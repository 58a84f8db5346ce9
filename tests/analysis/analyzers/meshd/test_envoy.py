"""The findings for resources that only Envoy can run."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.registry import analyze
from tests.support.builders.documents import documents
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import REVIEWS, envoy_filter, guard

ENVOY = {"meshd.dev/envoy": "true"}


def plugin(annotations=None, **spec):
    spec = {"url": "oci://example.com/waf", "selector": REVIEWS, **spec}
    return guard("extensions.istio.io/v1alpha1", "WasmPlugin", spec, annotations=annotations or {})


def pods(name, annotations):
    template = {"metadata": {"labels": {"app": "reviews"}, "annotations": annotations}, "spec": {}}
    return guard("apps/v1", "Deployment", {"template": template}, name=name)


def found(text):
    return {each.code: each.message for each in analyze(documents(text)) if each.resource.endswith("/guard")}


@pytest.mark.parametrize(
    ("text", "code"),
    [
        (plugin(), "MD0160"),
        (plugin(ENVOY), "MD0166"),
        (plugin() + pods("a", ENVOY), "MD0166"),
        (plugin() + pods("a", ENVOY) + pods("b", {}), "MD0160"),
    ],
    ids=["unknown proxies", "stated", "all pods", "some pods"],
)
def test_a_plugin_is_an_error_unless_its_proxies_run_envoy(text, code):
    findings = found(text)
    assert {each for each in findings if each.startswith("MD016")} == {code}
    assert "--envoy" in findings[code]


def test_envoy_is_no_replacement_for_a_resource_that_it_cannot_run():
    refusal = patch("HTTP_FILTER", "INSERT_FIRST", {"name": "waf"}, "ANY", proxy={"metadata": {"A": "b"}})
    assert "--envoy" not in found(envoy_filter(refusal, annotations=ENVOY))["MD0160"]


def test_a_pull_secret_is_reported():
    assert any("must be public" in each for each in found(plugin(ENVOY, imagePullSecret="registry")).values())
