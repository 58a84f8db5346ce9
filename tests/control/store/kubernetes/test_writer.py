"""Operators change a cluster: a story told to a real API server, and to what it has answered."""

from __future__ import annotations

import os
from pathlib import Path

import attrs
import pytest
import trio
import yaml
from trio.testing import MockClock

from meshd.app.control.kubernetes.store import read_service
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.config.documents.text import read_written
from meshd.config.kinds.aliases import plural
from meshd.config.yaml.document import Key
from meshd.config.yaml.loader import Loader
from meshd.control.sources.kubernetes.conversion import address_of
from meshd.control.store.apply import ApplyOptions, DryRunResult
from meshd.control.store.kubernetes.writer import ClusterStore
from meshd.control.store.plan import (
    Action,
    ChangeNotPossible,
    ConcurrentChange,
    NotWritable,
    plan_apply,
    plan_delete,
    plan_texts,
)
from tests.control.store.cluster import Cluster, keep, play
from tests.support.builders.corpus import corpus_path
from tests.support.servers.kubernetes import Cluster as RealCluster
from tests.support.servers.kubernetes import apply_file, kubernetes, needs_kubernetes

GROUP = "apis/networking.istio.io/v1/namespaces/default/virtualservices"
ROUTES = "apis/gateway.networking.k8s.io/v1/namespaces/default/httproutes"
KUBECTL, HELM = "?fieldManager=kubectl-client-side-apply", "?fieldManager=helm"
ROUTE = """\
apiVersion: networking.istio.io/v1beta1
kind: VirtualService
metadata: {name: shop, labels: {team: a}}
spec:
  hosts: [shop.example.com]
  exportTo: ["."]
  http:
  - directResponse: {status: 200}
"""
SHORTER = ROUTE.replace('  exportTo: ["."]\n', "").replace("200", "404")
OTHER = """\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: door}]
  rules:
  - backendRefs: [{name: shop, port: 80}]
"""
POLICY = """\
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: teams}
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: [networking.istio.io], apiVersions: ["*"], operations: [CREATE], resources: [virtualservices]}
  validations:
  - expression: object.metadata.name != 'nobody'
    messageExpression: "'who looks after \\"' + object.metadata.name + '\\"?'"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: teams}
spec: {policyName: teams, validationActions: [Warn]}
"""
KEY = Key("networking.istio.io", "VirtualService", "default", "shop")


async def apply(store: ClusterStore, text: str, *, dry_run: bool = False, force: bool = False) -> DryRunResult:
    wanted, _ = read_written(Loader(), text, "sent.yaml")
    present = await store.present([each.key for each in wanted])
    return await store.validate(plan_apply(wanted, present, dry_run=dry_run), ApplyOptions(dry_run, force))


def content(rehearsal: DryRunResult) -> list[str]:
    """Findings by line."""
    found = (*rehearsal.refused, *rehearsal.found)
    return [f"{each.code} {each.origin.line} {each.path}: {each.message}" for each in found]


def actions(rehearsal: DryRunResult) -> list[Action]:
    return [step.action for step in rehearsal.plan.steps]


async def tell_who_may_not(store: ClusterStore) -> None:
    """By default a control plane may only look, and whoever may only look has it try nothing."""
    wanted, _ = read_written(Loader(), ROUTE, "sent.yaml")
    plan = plan_apply(wanted, await store.present([KEY]), dry_run=True)
    skip_validation = await store.validate(plan, ApplyOptions(dry_run=True, skip_validation=True))
    assert (actions(skip_validation), "only editors can do this" in skip_validation.found[0].message) == (
        [Action.CREATED],
        True,
    )
    looked = await apply(store, ROUTE, dry_run=True)
    assert actions(looked) == [Action.CREATED]
    (finding,) = looked.found
    assert (
        "meshd has no permission to patch virtualservices of networking.istio.io in the namespace default"
        in finding.message
    )
    with pytest.raises(
        NotWritable, match=r"at sent\.yaml:1:1: .* has no permission to patch .* deploy/editing\.yaml.* or use kubectl"
    ):
        await apply(store, ROUTE)


async def tell(cluster: Cluster, store: ClusterStore) -> None:
    """The story."""
    await _alone(store)
    await _with_others(cluster, store)
    await _labels(cluster, store)
    await _warnings(store)
    await _mistakes(cluster, store)


async def _alone(store: ClusterStore) -> None:
    created = await apply(store, ROUTE)
    assert (actions(created), content(created)) == ([Action.CREATED], [])
    await created.write()
    assert actions(await apply(store, ROUTE)) == [Action.UNCHANGED], "in whatever version it was written"
    # What meshd has written alone goes when it is left out.
    changed = await apply(store, SHORTER)
    assert (actions(changed), content(changed)) == ([Action.CONFIGURED], [])
    await changed.write()
    (step,) = (await apply(store, ROUTE, dry_run=True)).plan.steps
    assert step.before is not None
    assert "exportTo" not in step.before.value["spec"]
    gone = await store.validate(plan_delete([KEY], await store.present([KEY])), ApplyOptions())
    assert len((await store.present([KEY])).objects(address_of(KEY))) == 1, "it was a rehearsal"
    await gone.write()
    with pytest.raises(ChangeNotPossible, match="there is no VirtualService default/shop"):
        plan_delete([KEY], await store.present([KEY]))


async def _with_others(cluster: Cluster, store: ClusterStore) -> None:
    theirs = {**yaml.safe_load(ROUTE), "apiVersion": "networking.istio.io/v1"}
    cluster.do("POST", f"{GROUP}{HELM}", theirs)
    cluster.do("POST", f"{GROUP}{KUBECTL}", {**theirs, "metadata": {"name": "by-hand"}})
    cluster.do("POST", f"{ROUTES}{KUBECTL}", yaml.safe_load(OTHER))
    # The server fills in a dozen fields of it.
    assert [(actions(each), content(each)) for each in [await apply(store, OTHER)]] == [([Action.UNCHANGED], [])]
    refused = await apply(store, SHORTER)
    assert content(refused) == [
        "MD0131 6 spec.http: helm also writes this field, with another value",
        "MD0131 4 spec.exportTo: helm has written this field, and your resource does not contain it",
    ]
    replaced = await apply(store, SHORTER.replace("name: shop, labels: {team: a}", "name: by-hand"))
    assert content(replaced) == []
    await replaced.write()
    key = attrs.evolve(KEY, name="by-hand")
    (now,) = (await store.present([key])).objects(address_of(key))
    assert sorted(now.value["spec"]) == ["hosts", "http"]
    forced = await apply(store, SHORTER.replace("team: a", "team: b"), force=True)
    assert content(forced) == []
    before = forced.plan.steps[0].before
    await forced.write()
    (now,) = (await store.present([KEY])).objects(address_of(KEY))
    assert (now.value["metadata"]["labels"], "exportTo" in now.value["spec"]) == ({"team": "b"}, False)
    # What it was is had back whole.
    assert before is not None
    then = {address_of(KEY): before.text.encode()}
    back = await store.validate(plan_texts(then, await store.present(store.keys_of(then))), ApplyOptions(whole=True))
    await back.write()
    (now,) = (await store.present([KEY])).objects(address_of(KEY))
    assert now.stamp == before.stamp


async def _labels(cluster: Cluster, store: ClusterStore) -> None:
    """Everybody has his own."""
    cluster.do("PATCH", f"{GROUP}/shop{HELM}", {"metadata": {"labels": {"chart": "shop"}}, "spec": {"exportTo": ["*"]}})
    changed = await apply(store, SHORTER.replace("team: a", "owner: anna"), force=True)
    (step,) = changed.plan.steps
    assert step.becomes is not None
    await changed.write()
    (now,) = (await store.present([KEY])).objects(address_of(KEY))
    assert now.stamp == step.becomes.stamp, "as the rehearsal said"
    assert now.value["metadata"]["labels"] == {"chart": "shop", "owner": "anna"}


async def _warnings(store: ClusterStore) -> None:
    """A policy of the cluster's own."""
    with trio.fail_after(30):
        while True:
            found = content(await apply(store, ROUTE.replace("name: shop", "name: nobody")))
            if found:
                break
            # It is heeded some time after it was made.
            await trio.sleep(0.1)
    (warning,) = found
    assert warning.startswith("MD0133 1 : the cluster warns: Validation failed")
    assert warning.endswith('who looks after "nobody"?')


async def _mistakes(cluster: Cluster, store: ClusterStore) -> None:
    nowhere = ROUTE.replace("name: shop", "name: shop, namespace: nope")
    assert content(await apply(store, nowhere)) == [
        'MD0130 1 : the cluster rejects the resource: namespaces "nope" not found'
    ]
    wrong = ROUTE.replace("directResponse: {status: 200}", "route: [{weight: 1}]")
    (finding,) = content(await apply(store, wrong, force=True))
    assert finding.startswith(
        "MD0130 1 spec.http[0].route[0].destination: the cluster rejects the resource: Required value"
    )
    unknown = ROUTE.replace("- directResponse", "- nonsense: 1\n    directResponse")
    assert content(await apply(store, unknown)) == [
        "MD0130 1 spec.http[0].nonsense: the cluster rejects the resource: field not declared in schema"
    ]
    with pytest.raises(ConcurrentChange, match="has changed since you read it"):
        await apply(store, SHORTER.replace("name: shop", 'name: shop, resourceVersion: "1"'))
    # A controller that writes how an object stands is in nobody's way; whoever changes it is.
    late = await apply(store, SHORTER, force=True)
    cluster.do("PATCH", f"{GROUP}/shop/status", {"status": {"observedGeneration": "1"}})
    await late.write()
    late = await apply(store, ROUTE, force=True)
    cluster.do("PATCH", f"{GROUP}/shop", {"spec": {"hosts": ["other.example.com"]}})
    with pytest.raises(ConcurrentChange, match="changed at the same time"):
        await late.write()
    # A cluster writes one object at a time, so the first one is put back.
    late = await apply(store, f"{ROUTE.replace('name: shop', 'name: other')}---\n{ROUTE}", force=True)
    cluster.do("PATCH", f"{GROUP}/shop", {"spec": {"hosts": ["another.example.com"]}})
    with pytest.raises(ConcurrentChange, match="changed at the same time"):
        await late.write()
    assert [status for method, path, status, *_ in cluster.said if (method, path) == ("DELETE", f"{GROUP}/other")] == [
        200
    ]


async def test_what_a_server_has_really_said(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    cluster, store = await play(nursery)
    await tell_who_may_not(store)
    await tell(cluster, store)


@pytest.mark.corpus
@pytest.mark.long
@needs_kubernetes
async def test_a_real_server(deps: ProcessDependencies, tmp_path: Path) -> None:
    with kubernetes(tmp_path) as real:
        _define(real)
        outside = client_context(deps)
        cluster = Cluster(lambda method, path, value: real.ask(method, f"/{path}", value))
        access = str(real.kubeconfig(real.token("control")))
        await tell_who_may_not(cluster.open(lambda: read_service(access, os.environ), outside))
        await tell(cluster, cluster.open(lambda: read_service(str(real.kubeconfig()), os.environ), outside))
        keep(cluster)
        await _with_finalizer(cluster, cluster.open(lambda: read_service(str(real.kubeconfig()), os.environ), outside))
        await _created_twice(cluster.open(lambda: read_service(str(real.kubeconfig()), os.environ), outside))


async def _created_twice(store: ClusterStore) -> None:
    first, second = [await apply(store, text.replace("name: shop", "name: twice")) for text in (ROUTE, SHORTER)]
    await first.write()
    with pytest.raises(ConcurrentChange, match="changed at the same time"):
        await second.write()


async def _with_finalizer(cluster: Cluster, store: ClusterStore) -> None:
    cluster.do("PATCH", f"{GROUP}/shop", {"metadata": {"finalizers": ["example.com/dns"]}})
    deletion = await store.validate(plan_delete([KEY], await store.present([KEY])), ApplyOptions())
    await deletion.write()
    assert cluster.do("GET", f"{GROUP}/shop", None)["metadata"]["deletionTimestamp"]
    (error,) = content(deletion)
    assert deletion.found[0].level.name == "ERROR", "only --force deletes it"
    assert error.endswith("stays active until its finalizers are removed: example.com/dns")


def _define(real: RealCluster) -> None:
    """Kinds, and the account of the manual."""
    for file in (
        corpus_path("api/kubernetes/customresourcedefinitions.gen.yaml"),
        corpus_path("gateway-api/config/crd/standard/gateway.networking.k8s.io_httproutes.yaml"),
        Path(__file__).parents[4] / "examples" / "kubernetes" / "access.yaml",
    ):
        apply_file(real, file)
    for value in yaml.safe_load_all(POLICY):
        real.ask("POST", f"/apis/{value['apiVersion']}/{plural(value['kind'])}", value)
