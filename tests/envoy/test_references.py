"""Envoy gets every resource that another one names, for all configurations that the project has."""

import json
import re

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.proxies import expected_proxies
from meshd.app.envoy.preview import findings_of_switch, snapshot_differences
from meshd.app.envoy.translation import SecretTranslator, SnapshotTranslator
from meshd.config.model.proxy import ProxyAttributes
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.envoy.references import secret_references
from meshd.proxy.addresses import Bindings
from tests.support.builders.compiled import compiled
from tests.support.builders.configurations import GOLDEN_SNAPSHOTS, golden_snapshot
from tests.support.builders.documents import accepted_documents
from tests.support.builders.resources import app_service, dns_service, resource
from tests.support.builders.tls import CA
from tests.support.servers.envoy import translated, unserved_names
from tests.support.system.pages import USER_PAGES, yaml_blocks

API = dns_service("api", "api.example") + resource(
    "DestinationRule", "api", "{host: api.example, trafficPolicy: {tls: {mode: SIMPLE}}}"
)


def assert_complete(snapshot):
    translator = SnapshotTranslator(EnvoySockets("/run"), EnvoyLimits(), "-")
    addresses = {name: binding.address for name, binding in Bindings().plan(snapshot.listeners, {}).items()}
    resources = translator.translate(snapshot, addresses, None, isolate=True)
    assert unserved_names(resources, translator.isolation.apply(snapshot)) == set()


def test_the_roots_for_an_outside_service_are_served(tmp_path, monkeypatch):
    (tmp_path / "roots.pem").write_text(CA.pem)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "roots.pem"))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    resources = translated(compiled(API, ProxyAttributes(app_ports=(8080,))), "/run")
    (name,) = secret_references(resources.clusters["outbound|80||api.example"])
    secrets = SecretTranslator().translate(resources.secrets, None, {})
    assert CA.pem.splitlines()[1].encode() in secrets["secrets", name].body


def test_the_check_finds_each_kind():
    snapshot = compiled(app_service("shop", "{name: http, port: 80}"), ProxyAttributes(app_ports=(8080,)))
    whole = translated(snapshot, "/run")
    clusters = {name: body for name, body in whole.clusters.items() if not name.startswith("inbound|")}
    listeners = {key: resource for key, resource in whole.others.items() if key[0] == "listeners"}
    missing = unserved_names(attrs.evolve(whole, clusters=clusters, others=listeners, secrets=frozenset()), snapshot)
    assert {kind for kind, _ in missing} == {"clusters", "endpoints", "routes", "secrets"}


def test_a_field_of_an_access_log_is_no_reference():
    assert not secret_references(json.dumps({"name": "%PROTOCOL%", "sds_config": "text"}).encode())


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize("name", sorted(path.stem for path in GOLDEN_SNAPSHOTS.glob("*.yaml")))
def test_golden_snapshots(name):
    assert_complete(golden_snapshot(name))


@pytest.mark.slow
@pytest.mark.sample(12)
@pytest.mark.parametrize("page", [page for page in USER_PAGES if yaml_blocks(page)], ids=lambda page: page.stem)
def test_pages_of_the_manual(page):
    """The preview translates the halves of a sidecar's snapshot separately, which must give the same differences."""
    text = "".join(app_service(name, "{name: http, port: 9080}") for name in ("hello", "shop", "reviews", "ratings"))
    text += "".join(f"\n---\n{block.text}" for block in yaml_blocks(page) if block.mark != "wrong")
    config = MeshConfiguration.of({document.key: document for document in accepted_documents(text)}.values())
    differences = set()
    for proxy in expected_proxies(config):
        snapshot = config.snapshot(attrs.evolve(proxy, envoy=True))
        assert_complete(snapshot)
        differences.update(map(str, snapshot_differences(snapshot)))
    assert {re.sub(r" \(at [^()]*\)$", "", finding.message) for finding in findings_of_switch(config)} == differences
