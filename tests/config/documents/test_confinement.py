"""The files of a namespace directory get its namespace, and affect no other one, whichever program reads them."""

from pathlib import Path

import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.coverage import Coverage
from meshd.analysis.protections.findings import running_findings
from meshd.analysis.repository.listing import list_files
from meshd.app.control.settings import ControlSettings
from meshd.app.control.stores import open_store
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.offline import load
from meshd.config.documents.source import read_entries
from meshd.config.documents.text import read_written
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.registry import FOREIGN_KINDS
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.namespaces import directory_namespace, placement_problem
from meshd.control.api.requests import Refusal
from meshd.errors import StartError
from meshd.protocol.messages.operator import ChangeRequest, ObjectsRequest, RollbackRequest, SentText
from meshd.testing import Mesh
from meshd.testing.cases.reader import read_suites
from meshd.testing.cases.runner import Options, run_suite
from meshd.testing.config import yaml_files
from tests.support.builders.resources import deployment, resource
from tests.support.mesh.proxies import GATEWAY
from tests.support.mesh.shop import Open, open_shop

__all__ = ["open_shop"]

FILE = "mesh/namespace=shop/a.yaml"
LOADER = Loader()
ONLY_WEB = "{selector: {matchLabels: {app: api}}, rules: [{from: [{source: {serviceAccounts: [web]}}]}]}"
POLICY = resource("AuthorizationPolicy", "api", ONLY_WEB)
BLOG = "web.blog.svc.cluster.local"
REFUSAL = "http: [{directResponse: {status: 403}}]"


def entry_of(kind, spec, file=FILE, **metadata):
    (entry,) = read_entries(LOADER, resource(kind, "x", spec, **metadata), file)
    return entry


def errors_of(entry):
    return [each.message for each in entry.findings if each.level == "Error"]


def to(host, field="route"):
    return f"http: [{{{field}: [{{destination: {{host: {host}}}}}]}}]"


@pytest.mark.parametrize(
    ("file", "namespace"),
    [
        ("namespace=shop/a.yaml", "shop"),
        ("/mesh/teams/namespace=shop/more/a.yaml", "shop"),
        ("namespace=shop/namespace=blog/a.yaml", "shop"),
        ("namespace=shop/../a.yaml", None),
        ("shop/a.yaml", None),
        ("my-namespace=shop/a.yaml", None),
        ("mesh/namespace=shop.yaml", None),
    ],
)
def test_the_path_decides(file, namespace):
    assert directory_namespace(file) == namespace
    assert entry_of("AuthorizationPolicy", "{}", file).document.namespace == (namespace or "default")


@pytest.mark.parametrize("name", ["istio-system", "meshd-system", "My_Shop", ""])
def test_some_names_get_no_directory(name):
    entry = entry_of("AuthorizationPolicy", "{}", f"namespace={name}/a.yaml")
    assert (entry.key, entry.stand_in, entry.may_protect) == (None, None, True)
    assert f"namespace={name}" in errors_of(entry)[0]


def test_the_own_namespace_may_be_written():
    assert entry_of("AuthorizationPolicy", "{}", namespace="shop").document.namespace == "shop"


@pytest.mark.parametrize("namespace", ["blog", "default", "istio-system"])
def test_another_namespace_is_an_error_and_allows_nothing(namespace):
    entry = entry_of("AuthorizationPolicy", "{rules: [{}]}", namespace=namespace)
    assert entry.document is None
    assert f'cannot have resources of the namespace "{namespace}"' in errors_of(entry)[0]
    assert (entry.key.namespace, entry.stand_in.namespace, entry.stand_in.resource.rules) == ("shop", "shop", ())


def test_a_denial_for_another_namespace_stays_in_the_directory():
    spec = "{action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]}"
    substitute = entry_of("AuthorizationPolicy", spec, namespace="default").stand_in
    assert (substitute.namespace, substitute.resource) == (
        "shop",
        entry_of("AuthorizationPolicy", spec).document.resource,
    )


def test_no_kind_gets_a_key_outside_the_namespace():
    for kind in (*KINDS, *FOREIGN_KINDS):
        text = (
            f"{{apiVersion: {kind.api_version}, kind: {kind.name}, metadata: {{name: istio, namespace: istio-system}}}}"
        )
        (entry,) = read_entries(LOADER, text, FILE)
        assert errors_of(entry), kind
        assert entry.document is None
        assert {each.namespace for each in (entry.key, entry.stand_in) if each} <= {"shop"}, kind


def test_kinds_that_reach_beyond_a_namespace_are_rejected():
    rejected = {kind.name for kind in (*KINDS, *FOREIGN_KINDS) if placement_problem(FILE, kind.group, kind.name)}
    assert rejected >= {"Gateway", "HTTPRoute", "Ingress", "ConfigMap", "Namespace", "WorkloadIdentity", "Pod"}
    entry = entry_of("Gateway", "{selector: {istio: ingressgateway}}")
    assert (entry.key, entry.stand_in) == (None, None)
    assert errors_of(entry) == [
        "the kind Gateway can affect other namespaces: move this resource out of namespace=shop"
    ]


OWN_RULES = [
    ("VirtualService", f"hosts: [api], {to('api.shop.svc.cluster.local')}"),
    ("DestinationRule", "host: '*.shop.svc.cluster.local'"),
]
FOREIGN_RULES = [
    ("VirtualService", f"hosts: [{BLOG}], {to('api')}"),
    ("VirtualService", f"hosts: [api, web.blog], {to('api')}"),
    ("VirtualService", f"hosts: [api], {to(BLOG)}"),
    ("VirtualService", f"hosts: [api], http: [{{route: [{{destination: {{host: api}}}}], mirror: {{host: {BLOG}}}}}]"),
    ("DestinationRule", f"host: {BLOG}"),
    ("DestinationRule", "host: '*.local'"),
    ("ServiceEntry", f"hosts: [{BLOG}], resolution: DNS, ports: [{{number: 80, name: http, protocol: HTTP}}]"),
]


@pytest.mark.parametrize(("kind", "fields"), OWN_RULES)
def test_rules_for_own_services_apply_to_all_callers(kind, fields):
    assert entry_of(kind, f"{{{fields}}}").document.resource.exportTo == ()


@pytest.mark.parametrize(("kind", "fields"), FOREIGN_RULES)
def test_rules_for_other_hosts_are_private(kind, fields):
    assert entry_of(kind, f"{{{fields}}}", "mesh/a.yaml").document.resource.exportTo == ()
    assert entry_of(kind, f"{{{fields}}}").document.resource.exportTo == (".",)
    assert entry_of(kind, f"{{{fields}, exportTo: [shop]}}").document is not None
    exported = entry_of(kind, f"{{{fields}, exportTo: ['.', blog]}}")
    assert "remove exportTo" in errors_of(exported)[0]
    assert (exported.document, exported.stand_in.resource.exportTo) == (None, (".",))


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        ("VirtualService", f"{{hosts: [blog.example.com], gateways: [istio-system/docker], {REFUSAL}}}"),
        ("VirtualService", f"{{hosts: [blog.example.com], gateways: [istio-system/docker], {REFUSAL}, typo: 1}}"),
        ("VirtualService", "{hosts: [api], http: [{match: [{gateways: [a/b]}], directResponse: {status: 403}}]}"),
        ("Service", "{clusterIP: 10.0.0.1, ports: [{port: 80}]}"),
        ("Service", "{externalIPs: [10.0.0.1], ports: [{port: 80}]}"),
    ],
)
def test_gateways_and_addresses_are_not_taken(kind, spec):
    entry = entry_of(kind, spec)
    assert errors_of(entry)
    assert (entry.document, entry.stand_in) == (None, None)


def test_the_substitute_of_an_invalid_route_is_private():
    route = f"{{hosts: [{BLOG}], http: [{{directResponse: {{status: 403}}, typo: 1}}]}}"
    assert entry_of("VirtualService", route).stand_in.resource.exportTo == (".",)


@pytest.mark.parametrize(("kind", "fields"), [*OWN_RULES, *FOREIGN_RULES])
def test_the_shown_text_has_the_same_meaning_elsewhere(kind, fields):
    (inside,), _ = read_written(LOADER, resource(kind, "x", f"{{{fields}}}"), FILE)
    (outside,), _ = read_written(LOADER, inside.text, "a.yaml")
    assert (outside.key, outside.stamp) == (inside.key, inside.stamp)
    assert outside.entry.document.resource == inside.entry.document.resource


@pytest.fixture
def linked(tmp_path: Path) -> Path:
    """A store in which two namespaces have the same directory, which also has a link to itself."""
    (tmp_path / "own").mkdir()
    (tmp_path / "own/a.yaml").write_text(POLICY)
    (tmp_path / "own/loop").symlink_to(".")
    (tmp_path / "mesh").mkdir()
    for name in ("shop", "staging"):
        (tmp_path / f"mesh/namespace={name}").symlink_to("../own")
    return tmp_path / "mesh"


def test_every_reader_reads_one_directory_for_each_namespace(linked):
    assert [each.qualified_name for each in load([linked]).documents] == ["shop/api", "staging/api"]
    expected = [linked / f"namespace={name}/a.yaml" for name in ("shop", "staging")]
    assert [Path(each.path) for each in list_files([linked], (), recursive=True).files] == expected
    assert yaml_files(linked) == expected


def test_a_notification_for_one_path_changes_both_namespaces(linked):
    store = DirectoryStore([linked], LOADER, wall_clock=lambda: 0)
    store.read()
    file = linked / "namespace=shop/a.yaml"
    file.write_text(POLICY.replace("name: api", "name: new"))
    store.expect([str(file)])
    assert [each.document.qualified_name for each in store.read().entries] == ["shop/new", "staging/new"]


@pytest.mark.slow
def test_a_mesh_test_moves_with_its_policies(linked):
    (linked / "namespace=shop/route.yaml").write_text(
        resource("VirtualService", "api", f"{{{OWN_RULES[0][1]}}}".replace(".shop.svc.cluster.local", ""))
    )
    (linked / "namespace=shop/test.yaml").write_text(
        """
apiVersion: meshd.dev/v1
kind: MeshTest
services: {web: {}, worker: {}, api: {}}
cases:
- {name: web, from: web, call: GET http://api/, expect: {status: 200, route: VirtualService api}}
- {name: worker, from: worker, call: GET http://api/, expect: {status: 403}}
"""
    )
    suites = read_suites([linked]).suites
    assert [each.namespace for each in suites] == ["shop", "staging"]
    for suite in suites:
        outcomes = run_suite(suite, suite.test.cases, Options()).outcomes
        assert [(each.failures, each.error) for each in outcomes] == [((), "")] * 2


@pytest.mark.slow
async def test_changes_history_and_restarts_keep_the_namespace(mesh: Mesh, open_shop: Open) -> None:
    shop = await open_shop(mesh)
    file = shop.store / "namespace=staging/a.yaml"

    async def policies():
        await mesh.sleep(30)
        rows = (await shop.ask("objects", ObjectsRequest("authorizationpolicies", texts=True)))["objects"]
        return [f"{row['namespace']}/{row['name']}" for row in rows if f"namespace: {row['namespace']}" in row["text"]]

    file.parent.mkdir()
    file.write_text(POLICY)
    assert await policies() == ["staging/api"]
    version = (await shop.ask("objects", ObjectsRequest("authorizationpolicies")))["version"]
    sent = ChangeRequest((SentText("namespace=staging/a.yaml", POLICY),))
    assert [(each["action"], each["object"]) for each in (await shop.ask("apply", sent))["changes"]] == [
        ("unchanged", "AuthorizationPolicy staging/api")
    ]
    with pytest.raises(Refusal, match="staging/api is written by hand at namespace=staging/a"):
        await shop.ask("delete", sent)
    file.write_text("{")
    await mesh.control.restart()
    await mesh.sleep(30)
    assert "AuthorizationPolicy staging/api" in map(
        str, mesh.control.components.api.operator_handlers.changes.changer.deps.documents()
    )
    file.write_text(POLICY.replace("name: api", "name: new"))
    assert await policies() == ["staging/new"]
    assert "staging/new" in str(await shop.ask("history"))
    await shop.ask("rollback", RollbackRequest(version))
    assert await policies() == ["staging/api"]
    assert file.read_text() == POLICY


def test_a_store_cannot_be_in_a_namespace_directory(tmp_path):
    settings = ControlSettings(store=tmp_path / "namespace=shop/mesh", state=tmp_path)
    with pytest.raises(StartError, match="name the directory that contains namespace=shop"):
        open_store(None, settings, tmp_path, None, None)


LIMIT = (
    "configPatches: [{applyTo: HTTP_FILTER, patch: {operation: INSERT_BEFORE, value: {name: envoy.filters.http.local_ratelimit,"
    " typed_config: {'@type': type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit,"
    " stat_prefix: a}}}}]"
)


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        ("AuthorizationPolicy", "{selector: {matchLabels: {LABEL}}}"),
        ("EnvoyFilter", f"{{workloadSelector: {{labels: {{LABEL}}}}, {LIMIT}}}"),
    ],
)
def test_no_advice_to_change_the_namespace(kind, spec):
    def messages(label, *namespaces):
        entries = read_entries(LOADER, deployment("api", "app: api"), "mesh/namespace=staging/a.yaml")
        copies = (entry_of(kind, spec.replace("LABEL", label), f"namespace={each}/a.yaml") for each in namespaces)
        config = MeshConfiguration.of(tuple(entry.document for entry in (*entries, *copies)))
        config.proxies = (GATEWAY,)
        return [each.message for each in running_findings(Coverage(config)) if " shop/" in each.resource]

    assert messages("app: api", "shop", "staging") == []
    for label, namespace in ("app: api", "staging"), ("istio: ingressgateway", "istio-system"):
        (message,) = messages(label, "shop")
        assert message.endswith(f"move it to a file for {namespace}")
