"""The resource definitions in the Helm chart are current, agree with upstream, and work in a real API server."""

from __future__ import annotations

import base64
import json
import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest
import trio
import yaml

from meshd.app.control.kubernetes.store import server_for_url
from meshd.app.process.runtime import open_dependencies
from meshd.config.kinds.conversion import Converter
from meshd.config.kinds.fields import freeze
from meshd.config.kinds.registry import GATEWAY_API, MESHD, MIXER, NETWORKING, SECURITY, Kind
from meshd.config.validation.shapes import check_shape
from meshd.config.yaml.parser import parse
from meshd.control.kubernetes.definitions.renewal import PATH, renew_definitions
from meshd.control.kubernetes.definitions.resources import DEFINED_KINDS, SHAPES, definition, is_of_meshd, name_of
from meshd.control.kubernetes.definitions.schema import OPEN_OBJECT
from tests.support.builders.corpus import corpus_cache, corpus_path
from tests.support.features import needs_all_features
from tests.support.servers.kubernetes import Cluster, kubernetes, needs_kubernetes
from tests.support.system.pages import USER_PAGES, yaml_blocks
from tests.support.system.paths import ROOT
from tests.support.system.programs import output_of, until
from tools.chart import CHART
from tools.crds import DIRECTORY, files

ISTIO = "api/kubernetes/customresourcedefinitions.gen.yaml"
STANDARD = "gateway-api/config/crd/standard"
CHANNEL = "gateway.networking.k8s.io/channel"
KINDS = {(kind.group, kind.name): kind for kind in DEFINED_KINDS}
POLICY = KINDS[SECURITY, "AuthorizationPolicy"]
POLICIES = f"/apis/{SECURITY}/v1/namespaces/default/authorizationpolicies"
INVALID = {
    "action": "DENNY",
    "rules": {"to": [{"a": 1}]},
    "provider": {"name": {"a": 1}},
    "targetRef": [{"a": 1}],
    "selector": {"matchLabels": {"app": None}, "later": {"a": 1}},
    "targetRefs": None,
}
WRONG = (
    (
        f"{SECURITY}/v1beta1",
        "PeerAuthentication",
        "portLevelMtls: {'80': {mode: strict}}",
        "spec.portLevelMtls.80.mode",
    ),
    (f"{NETWORKING}/v1", "VirtualService", "hosts: web", "spec.hosts"),
    (f"{NETWORKING}/v1", "VirtualService", "http: [{timeout: '5'}]", "spec.http[0].timeout"),
    (
        f"{GATEWAY_API}/v1",
        "HTTPRoute",
        "rules: [{matches: [{path: {type: Prefix}}]}]",
        "spec.rules[0].matches[0].path.type",
    ),
    (f"{NETWORKING}/v1alpha3", "EnvoyFilter", "configPatches: [{applyTo: HTTP}]", "spec.configPatches[0].applyTo"),
    (f"{MESHD}/v1", "Quota", "{amount: -1, per: day}", "spec.amount"),
    (f"{MESHD}/v1", "Quota", "{amount: 1}", "spec.per"),
)
OPENSHIFT = f"""
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{name: openshift-ingress-operator-gatewayapi-crd-admission}}
spec:
  matchConstraints:
    resourceRules: [{{apiGroups: [apiextensions.k8s.io], apiVersions: [v1], resources: ["*"], operations: [CREATE]}}]
  validations: [{{expression: "object.spec.group != '{GATEWAY_API}'"}}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{name: openshift}}
spec: {{policyName: openshift-ingress-operator-gatewayapi-crd-admission, validationActions: [Deny]}}
"""
OBJECTS = """
apiVersion: networking.istio.io/v1alpha3
kind: VirtualService
metadata: {name: web}
spec: {hosts: [web], later: {field: 1}}
misplaced: 1
---
apiVersion: gateway.networking.k8s.io/v1beta1
kind: HTTPRoute
metadata: {name: web}
spec: {rules: [{backendRefs: [{name: web, port: 80, later: 1}]}]}
---
apiVersion: meshd.dev/v1
kind: Quota
metadata: {name: of-meshd}
spec: {amount: 1, per: day}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: of-kubernetes}
"""


@corpus_cache
def upstream(path: str) -> dict[str, Any]:
    documents = yaml.load_all(corpus_path(path).read_text(encoding="utf-8"), yaml.CSafeLoader)
    return {each["metadata"]["name"]: each["spec"] for each in documents if each}


def defaults(schema: dict[str, Any], path: str = "spec") -> Iterator[tuple[str, Any]]:
    if "default" in schema:
        yield path, schema["default"]
    for name, inner in schema.get("properties", {}).items():
        yield from defaults(inner, f"{path}.{name}")
    if "items" in schema:
        yield from defaults(schema["items"], f"{path}[]")


def stricter_parts(ours: dict[str, Any], theirs: dict[str, Any], path: str = "spec") -> Iterator[str]:
    """The places where our schema refuses a type or a value that upstream accepts."""
    if "type" in ours and "type" in theirs and ours["type"] != theirs["type"]:
        yield f"{path}: type"
    if "enum" in ours and not ("enum" in theirs and set(theirs["enum"]) - {"INVALID"} <= set(ours["enum"])):
        yield f"{path}: {theirs.get('enum')}"
    for name in ours.get("required", ()):
        if name not in theirs.get("required", ()) and "default" not in ours["properties"][name]:
            yield f"{path}.{name}: required"
    for name in ours.get("properties", {}).keys() & theirs.get("properties", {}).keys():
        yield from stricter_parts(ours["properties"][name], theirs["properties"][name], f"{path}.{name}")
    for name in {"items", "additionalProperties"} & ours.keys() & theirs.keys():
        yield from stricter_parts(ours[name], theirs[name], f"{path}[]")


@needs_all_features
def test_the_files_are_current() -> None:
    found = {path.name: path.read_text(encoding="utf-8") for path in DIRECTORY.iterdir()}
    assert found == files(), "run python -m tools.crds"


def test_no_two_kinds_have_one_name() -> None:
    names = [definition(kind)["spec"]["names"] for kind in DEFINED_KINDS]
    words = [word for each in names for word in {each["plural"], each["singular"], *each.get("shortNames", ())}]
    # Istio and the Gateway API chose these.
    assert {word for word in words if words.count(word) > 1} == {"gateway", "gateways"}


@pytest.mark.slow
@pytest.mark.corpus
@pytest.mark.parametrize(
    "kind",
    [kind for kind in DEFINED_KINDS if kind.group not in {MESHD, MIXER}],
    ids=lambda kind: f"{kind.group}/{kind.name}",
)
def test_a_definition_agrees_with_upstream(kind: Kind) -> None:
    ours = definition(kind)["spec"]
    plural = ours["names"]["plural"]
    path = f"{STANDARD}/{GATEWAY_API}_{plural}.yaml" if kind.group == GATEWAY_API else ISTIO
    theirs = upstream(path)[f"{plural}.{kind.group}"]
    assert ours["names"] | {"listKind": f"{kind.name}List"} == theirs["names"]
    assert ours["scope"] == theirs["scope"]

    def versions(spec: dict[str, Any]) -> dict[str, Any]:
        return {each["name"]: (each["storage"], each["subresources"]) for each in spec["versions"]}

    def schema(spec: dict[str, Any]) -> dict[str, Any]:
        return dict(spec["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"])

    assert versions(ours) == versions(theirs)
    # Only the experimental definition has this filter. Its reference has the usual defaults.
    standard = {path: value for path, value in defaults(schema(ours)) if ".externalAuth.backendRef." not in path}
    # Retries became standard after the pinned commit.
    assert standard.pop("spec.rules[].retry.attempts", 1) == 1
    assert standard == dict(defaults(schema(theirs)))
    # Istio's webhook requires these fields, but its schema does not.
    patches = {f"spec.configPatches[].{name}: required" for name in ("applyTo", "patch", "patch.operation")}
    assert not set(stricter_parts(schema(ours), schema(theirs))) - patches


def run(cluster: Cluster, *command: str | Path, text: str = "") -> str:
    """Run kubectl or helm with a home directory of its own."""
    program = shutil.which(command[0]) or pytest.skip(f"needs {command[0]}")
    environment = {"HOME": str(cluster.directory), "KUBECONFIG": str(cluster.kubeconfig())}
    return output_of([program, *command[1:]], input=text, env=environment)


def names_in(cluster: Cluster) -> set[str]:
    """All words that kubectl accepts for the kinds of a cluster."""
    groups = [each["groupVersion"] for group in cluster.ask("GET", "/apis")["groups"] for each in group["versions"]]
    return {
        word
        for path in ("/api/v1", *(f"/apis/{each}" for each in groups))
        for each in cluster.ask("GET", path)["resources"]
        for word in (each["name"], each["singularName"], *each.get("shortNames", ()), *each.get("categories", ()))
    }


def published_objects(*roots: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    """The resources of these directories and the manual in which meshd finds no error."""
    paths = [path for root in roots for path in sorted(root.rglob("*.yaml"))]
    texts = [(path, path.read_text(encoding="utf-8", errors="replace")) for path in paths]
    texts += [(page, block.text) for page in USER_PAGES for block in yaml_blocks(page)]
    seen, converter = set(), Converter()
    for path, text in texts:
        if "CustomResourceDefinition" in text or not re.search(
            r"apiVersion: \S+(istio\.io|meshd\.dev|ing\.k8s\.io)/", text
        ):
            continue
        for value in (tree.value for tree in parse(text).trees if isinstance(tree.value, dict)):
            group, _, version = str(value.get("apiVersion")).partition("/")
            kind = KINDS.get((group, str(value.get("kind"))))
            plain = {"apiVersion": f"{group}/{version}", "kind": value.get("kind"), "spec": value.get("spec")}
            if kind is None or version not in kind.versions or not plain["spec"] or (key := json.dumps(plain)) in seen:
                continue
            seen.add(key)
            if kind.name in SHAPES:
                is_valid = not any(check_shape(freeze(plain["spec"]), SHAPES[kind.name], ()))
            else:
                is_valid = kind.name == "UDPRoute" or converter.structure(plain["spec"], kind.resource)[0] is not None
            if is_valid:
                yield str(path), plain | {"metadata": {"name": "example"}}


def contains(stored: Any, given: Any) -> bool:
    """Whether the API server has at most added defaults."""
    if isinstance(given, dict):
        return all(each is None or contains(stored.get(name), each) for name, each in given.items())
    if isinstance(given, list):
        return len(stored) == len(given) and all(map(contains, stored, given))
    return bool(stored == given)


def try_create(cluster: Cluster, value: dict[str, Any]) -> Any:
    """The object as the API server would store it, or its message."""
    kind = KINDS[value["apiVersion"].partition("/")[0], value["kind"]]
    within = "namespaces/default/" if kind.namespaced else ""
    try:
        return cluster.ask(
            "POST", f"/apis/{value['apiVersion']}/{within}{name_of(kind).partition('.')[0]}?dryRun=All", value
        )
    except HTTPError as error:
        with error:
            return json.load(error)["message"]


def helm(cluster: Cluster, action: str, chart: Path, *options: str) -> None:
    run(cluster, "helm", action, "meshd", chart, "--namespace=default", *options)


def first_chart(directory: Path) -> Path:
    """A chart with two definitions as the first releases had them: without a schema."""
    (directory / "templates").mkdir(parents=True)
    (directory / "Chart.yaml").write_text("{apiVersion: v2, name: meshd, version: 0.0.1}")
    for kind in (POLICY, KINDS[GATEWAY_API, "GatewayClass"]):
        old = definition(kind)
        for version in old["spec"]["versions"]:
            version["schema"] = {
                "openAPIV3Schema": OPEN_OBJECT | {"properties": {"spec": OPEN_OBJECT, "status": OPEN_OBJECT}}
            }
        marks = {"helm.sh/hook": "pre-install"} | ({CHANNEL: "experimental"} if kind.group == GATEWAY_API else {})
        old["metadata"]["annotations"] = old["metadata"].get("annotations", {}) | marks
        (directory / "templates" / f"{kind.name}.yaml").write_text(json.dumps(old))
    return directory


def renew_as_control_plane(cluster: Cluster) -> None:
    token = cluster.ask("POST", "/api/v1/namespaces/default/serviceaccounts/meshd-control/token", {})["status"]["token"]

    async def renew() -> None:
        async with open_dependencies() as deps:
            with closing(server_for_url(str(cluster.kubeconfig(token)), deps)) as server:
                await renew_definitions(server)

    trio.run(renew)


def check_published(cluster: Cluster, *roots: Path) -> None:
    for path, value in published_objects(*roots):
        stored = try_create(cluster, value)
        assert isinstance(stored, dict), f"{path}: {stored}"
        assert contains(stored["spec"], value["spec"]), path
        assert GATEWAY_API in value["apiVersion"] or contains(value["spec"], stored["spec"]), path


def check_objects(cluster: Cluster) -> None:
    check_published(cluster)
    for api_version, kind, spec, field in WRONG:
        value = {"apiVersion": api_version, "kind": kind, "metadata": {"name": "x"}, "spec": yaml.safe_load(spec)}
        assert f"{field}: " in try_create(cluster, value)
    assert "DENY" in run(cluster, "kubectl", "explain", "authorizationpolicy.spec.action")

    run(cluster, "kubectl", "apply", "-f", "-", text=OBJECTS)
    assert run(cluster, "kubectl", "get", "quota", "of-kubernetes", "-o", "name") == "resourcequota/of-kubernetes\n"
    assert run(cluster, "kubectl", "get", "meshd", "-o", "name") == "quota.meshd.dev/of-meshd\n"
    service = json.loads(run(cluster, "kubectl", "get", "vs", "web", "-o", "json"))
    assert (service["spec"]["later"], service["misplaced"]) == ({"field": 1}, 1)
    (rule,) = json.loads(run(cluster, "kubectl", "get", "httproute", "web", "-o", "json"))["spec"]["rules"]
    assert rule == {
        "matches": [{"path": {"type": "PathPrefix", "value": "/"}}],
        "backendRefs": [{"group": "", "kind": "Service", "name": "web", "port": 80, "weight": 1, "later": 1}],
    }


@pytest.mark.slow
@pytest.mark.corpus
@needs_kubernetes
@pytest.mark.timeout(900)
def test_an_upgrade_renews_only_the_definitions_of_meshd_and_keeps_all_objects(tmp_path: Path) -> None:
    replace = ("kubectl", "apply", "--server-side", "--force-conflicts", "-f")
    with kubernetes(tmp_path) as cluster:

        def stored(kind: Kind) -> dict[str, Any]:
            return dict(cluster.ask("GET", f"/{PATH}/{name_of(kind)}"))

        built_in = names_in(cluster)
        for names in (definition(kind)["spec"]["names"] for kind in DEFINED_KINDS):
            assert not built_in & {
                names["plural"],
                names["singular"],
                *names.get("shortNames", ()),
                *names["categories"],
            }

        # Helm has installed two old definitions, kubectl a third one, and upstream has replaced a fourth one.
        old = first_chart(tmp_path / "old")
        helm(cluster, "install", old)
        by_kubectl, foreign = KINDS[SECURITY, "PeerAuthentication"], KINDS[GATEWAY_API, "ReferenceGrant"]
        outdated = definition(by_kubectl)
        del outdated["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]
        cluster.apply(outdated)
        cluster.apply(definition(foreign))
        run(cluster, *replace, corpus_path(f"{STANDARD}/{GATEWAY_API}_referencegrants.yaml"))
        before = stored(foreign)
        policy = {"apiVersion": f"{SECURITY}/v1", "kind": POLICY.name, "metadata": {"name": "old"}, "spec": INVALID}
        cluster.ask("POST", POLICIES, policy)

        helm(cluster, "upgrade", CHART)
        if "--server-side" in run(cluster, "helm", "install", "--help"):
            assert stored(POLICY)["spec"]["versions"] == definition(POLICY)["spec"]["versions"]
        renew_as_control_plane(cluster)
        for kind in set(DEFINED_KINDS) - {foreign}:
            assert stored(kind)["spec"]["versions"] == definition(kind)["spec"]["versions"]
            assert stored(kind)["metadata"].get("annotations", {}).get(CHANNEL, "standard") == "standard", kind
        # The API server may still be writing the status.
        after = stored(foreign)
        assert after["spec"] == before["spec"]
        assert all(after["metadata"][key] == before["metadata"][key] for key in ("generation", "annotations"))
        until(
            lambda: "DENNY" in str(try_create(cluster, policy | {"metadata": {"name": "new"}})).partition("invalid")[2]
        )
        assert cluster.ask("GET", f"{POLICIES}/old")["spec"] == INVALID
        check_objects(cluster)

        release = cluster.ask("GET", "/api/v1/namespaces/default/secrets/sh.helm.release.v1.meshd.v2")
        assert len(base64.b64decode(release["data"]["release"])) < 2**20 / 2, "a Secret holds at most 1 MiB"
        run(cluster, "helm", "uninstall", "meshd", "--namespace=default")
        run(cluster, *replace, corpus_path(ISTIO), "-f", corpus_path(f"{STANDARD}/{GATEWAY_API}_httproutes.yaml"))
        assert len(run(cluster, "kubectl", "get", "vs,httproute,ap", "-o", "name").split()) == 3
        assert not any(is_of_meshd(stored(kind)) for kind in DEFINED_KINDS if kind.group == SECURITY)


@pytest.mark.corpus
@needs_kubernetes
@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_valid_resources_of_istio_and_the_gateway_api_are_accepted_unchanged(tmp_path: Path) -> None:
    with kubernetes(tmp_path) as cluster:
        cluster.define_kinds("")
        check_published(cluster, corpus_path(""), ROOT / "examples")


@needs_kubernetes
@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_chart_leaves_the_gateway_api_to_openshift(tmp_path: Path) -> None:
    with kubernetes(tmp_path) as cluster:
        run(cluster, "kubectl", "create", "-f", "-", text=OPENSHIFT)
        helm(cluster, "install", CHART)
        groups = {each["spec"]["group"] for each in cluster.ask("GET", f"/{PATH}")["items"]}
        assert groups == {kind.group for kind in DEFINED_KINDS} - {GATEWAY_API}
