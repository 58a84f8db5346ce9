"""A resource has one meaning in all API versions and in all kinds, and `kubectl apply` says if it fails closed."""

from __future__ import annotations

import json
from functools import partial

import pytest
import yaml

from meshd.analysis.analyzers.admission import unsupported_findings
from meshd.config.documents.source import read_entries
from meshd.config.documents.substitute import _SUBSTITUTES, _UNTYPED_KINDS
from meshd.config.model.unsupported.search import _FINDERS_BY_KIND, ENVOY_KINDS
from meshd.control.kubernetes.admission.reviews import AdmissionRequest
from meshd.control.kubernetes.admission.validation import validate
from meshd.control.kubernetes.status import plural
from meshd.control.sources.kubernetes.kinds import WATCHED_KINDS
from tests.support.builders.documents import LOADER, documents
from tests.support.builders.resources import kubernetes_gateway, manifest, mesh_config
from tests.support.features import sources_of
from tests.support.mesh.proxies import start_proxy
from tests.support.system.paths import ROOT

MODULE = "https://modules.test/proxy/attributegen-0123456789abcdef.wasm"
LOGIN = "oci://modules.test/attributegen/login:1"


def resource(kind, spec, **metadata):
    api = next(each.api_version for each in WATCHED_KINDS if each.name == kind)
    return manifest(kind, "a", spec, api=api, namespace="default", **metadata)


def with_module(kind, url):
    code = {"vm_config": {"code": {"remote": {"http_uri": {"uri": url}}}}}
    wasm = {"@type": "type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm", "config": code}
    patch = {"operation": "INSERT_FIRST", "value": {"name": "a", "typed_config": wasm}}
    specs = {
        "WasmPlugin": {"url": url},
        "TrafficExtension": {"wasm": {"url": url}},
        "EnvoyFilter": {"configPatches": [{"applyTo": "HTTP_FILTER", "patch": patch}]},
    }
    return resource(kind, specs[kind])


def warnings(value, cluster=""):
    request = AdmissionRequest("1", "CREATE", "default", value, {})
    response = json.loads(validate(request, analysis=partial(unsupported_findings, cluster=documents(cluster))))[
        "response"
    ]
    assert response["allowed"], response
    return " ".join(response.get("warnings", ()))


def test_the_webhooks_get_every_kind_that_can_fail_closed():
    texts = (ROOT / "deploy/meshd.yaml").read_text().split("\n---\n")
    [text] = [each for each in texts if "\nkind: ValidatingWebhookConfiguration" in each]
    rules = [rule for hook in yaml.safe_load(text)["webhooks"] for rule in hook["rules"]]
    sent = {(group, name) for rule in rules for group in rule["apiGroups"] for name in rule["resources"]}
    closing = {*_SUBSTITUTES, *_UNTYPED_KINDS, *_FINDERS_BY_KIND, *ENVOY_KINDS}
    for kind in WATCHED_KINDS:
        if (kind.group, kind.name) in closing:
            assert sent & {(kind.group, "*"), (kind.group, plural(kind.name))}, kind.name


@pytest.mark.parametrize("kind", [name for _, name in ENVOY_KINDS])
@pytest.mark.parametrize(("url", "status"), [(MODULE, 200), ("oci://a.test/attributegen:1.2", 200), (LOGIN, 403)])
async def test_a_module_has_one_verdict_in_all_kinds_and_in_the_webhook(nursery, kind, url, status):
    value = with_module(kind, url)
    proxy = await start_proxy(nursery, json.dumps(value))
    assert await proxy.status() == status
    assert ("MD0160" in warnings(value)) == (status == 403)


def test_the_warning_depends_on_the_cluster():
    backend = {"defaultBackend": {"service": {"name": "a", "port": {"number": 80}}}}
    for name in ("istio", "other"):
        annotations = {"kubernetes.io/ingress.class": name, "nginx.ingress.kubernetes.io/auth-url": "http://a.test"}
        assert ("MD0160" in warnings(resource("Ingress", backend, annotations=annotations))) == (name == "istio")
        filters = [{"type": "ExtensionRef", "extensionRef": {"group": "a.test", "kind": "Login", "name": "a"}}]
        route = resource("HTTPRoute", {"parentRefs": [{"name": "g"}], "rules": [{"filters": filters}]})
        other = json.dumps(manifest("GatewayClass", "other", {"controllerName": "a.test/other"}))
        assert ("MD0160" in warnings(route, kubernetes_gateway("g", class_name=name) + other)) == (name == "istio")
    pod = resource("Pod", {}, annotations={"meshd.dev/envoy": "true"})
    assert warnings(with_module("WasmPlugin", LOGIN), json.dumps(pod)) == ""
    [settings] = filter(None, yaml.safe_load_all(mesh_config("connectTimeout: soon")))
    assert "cannot use" in warnings(settings)


@pytest.mark.parametrize(("mode", "label"), [("SERVER", "Show"), ("CLIENT", "unknown")])
async def test_attributegen_classifies_requests_for_metrics(nursery, mode, label):
    matches = [
        *({"value": "Other", "condition": f"response.code == {code}"} for code in range(38)),
        {"value": "Show", "condition": "request.url_path.matches('^/carts/[[:alnum:]]*$') && response.code <= 299"},
        {"value": "Hidden", "condition": "request.url_path == '/carts/7'"},
    ]
    config = {"attributes": [{"output_attribute": "operation", "match": matches}]}
    plugin = resource("WasmPlugin", {"url": MODULE, "match": [{"mode": mode}], "pluginConfig": config})
    override = {"tagOverrides": {"operation": {"value": "filter_state['wasm.operation']"}}}
    telemetry = resource("Telemetry", {"metrics": [{"providers": [{"name": "prometheus"}], "overrides": [override]}]})
    assert warnings(plugin) == warnings(telemetry) == ""
    proxy = await start_proxy(nursery, yaml.safe_dump_all([plugin, telemetry]))
    for path, expected in (("/carts/7", label), ("/", "unknown")):
        assert await proxy.status(path) == 200
        assert f'operation="{expected}"' in proxy.running.metrics()
    matches.append({"value": "Invalid", "condition": "true) || (true"})
    assert "the attribute operation" in warnings(resource("WasmPlugin", {"url": MODULE, "pluginConfig": config}))


def without_one_field(value):
    """The value, and each variant that lacks one field at any depth."""
    yield value
    if isinstance(value, dict):
        for name, member in value.items():
            yield {key: each for key, each in value.items() if key != name}
            yield from ({**value, name: each} for each in without_one_field(member) if each is not member)
    elif isinstance(value, list) and value:
        yield from ([each, *value[1:]] for each in without_one_field(value[0]) if each is not value[0])


@pytest.fixture(scope="module")
def examples():
    """The resources of the golden files, as texts."""
    return [
        text for path in sorted((ROOT / "tests/golden").rglob("*.yaml")) for text in path.read_text().split("\n---")
    ]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [each for each in WATCHED_KINDS if len(each.versions) > 1], ids=lambda each: each.name)
def test_validation_is_the_same_in_all_versions(kind, examples):
    texts = [each for each in examples if f"\nkind: {kind.name}\n" in each and f"apiVersion: {kind.group}/" in each]
    specs = [yaml.safe_load(each.lstrip("-")).get("spec") for each in texts[:3]]
    for spec in (variant for each in ({}, *specs) for variant in without_one_field(each)):
        results = set()
        for version in kind.versions:
            [entry] = read_entries(
                LOADER, json.dumps(manifest(kind.name, "a", spec, api=f"{kind.group}/{version}")), "a"
            )
            results.add((entry.document is None, *((each.level, each.path, each.message) for each in entry.findings)))
        assert len(results) == 1, results


def test_only_the_choice_of_a_validator_reads_the_api_version():
    paths = sources_of("config/validation", "config/extensions")
    assert [each.name for each in paths if "api_version" in each.read_text()] == ["registry.py"]
