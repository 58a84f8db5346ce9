"""Helm upgrades the chart in a real API server. No controller runs, so there are no pods."""

from __future__ import annotations

import pytest

from tests.support.servers.kubernetes import kubernetes, needs_kubernetes
from tests.support.system.programs import run_command
from tests.support.system.releases import LAST_COMMIT, unpack
from tools import chart

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    needs_kubernetes,
    pytest.mark.skipif(not chart.HELM, reason="needs helm"),
]

COMMIT_WITH_VOLUME = "7f30aa0e"
"""Its chart keeps the CA on the claim meshd-control."""
COMMIT_THAT_MOVES_STATE = "2952e8162"
"""Its control plane moves the state from the claim to Secrets."""
CORE = f"/api/v1/namespaces/{chart.NAMESPACE}"
CLAIM = f"{CORE}/persistentvolumeclaims/meshd-control"
CONTROL = f"/apis/apps/v1/namespaces/{chart.NAMESPACE}/deployments/meshd-control"
REFUSAL = "upgrade to 0.8.0 first"


@pytest.fixture
def cluster(tmp_path):
    with kubernetes(tmp_path / "kubernetes") as cluster:
        yield cluster


def helm(cluster, *arguments, refusal=""):
    command = [chart.HELM, *map(str, arguments), "--namespace", chart.NAMESPACE, f"--kubeconfig={cluster.kubeconfig()}"]
    result = run_command(command, timeout=120)
    assert (result.returncode != 0) == bool(refusal), result.stderr
    assert refusal in result.stderr


def upgrade(cluster, directory, refusal="", *values):
    flags = ("--install", "--create-namespace", "--set=definitions=false", *values)
    helm(cluster, "upgrade", "meshd", directory, *flags, refusal=refusal)


def released_chart(commit, directory):
    (directory / commit).mkdir()
    unpack(commit, directory / commit, "deploy/chart")
    return directory / commit / "unpacked/deploy/chart"


def is_claim_kept(cluster):
    return "deletionTimestamp" not in cluster.ask("GET", CLAIM)["metadata"]


def test_an_upgrade_is_refused_until_the_state_has_left_the_volume(cluster, tmp_path):
    upgrade(cluster, released_chart(COMMIT_WITH_VOLUME, tmp_path))
    upgrade(cluster, chart.CHART, REFUSAL)

    # The old control plane can still change its state, so the copy may be out of date.
    cluster.create(f"{CORE}/secrets", "meshd-state")
    upgrade(cluster, chart.CHART, REFUSAL)

    cluster.ask("DELETE", CONTROL)
    cluster.ask("DELETE", f"{CORE}/secrets/meshd-state")
    upgrade(cluster, chart.CHART, REFUSAL)

    cluster.create(f"{CORE}/secrets", "meshd-state")
    upgrade(cluster, chart.CHART)
    assert is_claim_kept(cluster)


def test_the_claim_of_a_moved_state_survives_an_upgrade_and_a_rollback(cluster, tmp_path):
    upgrade(cluster, released_chart(COMMIT_WITH_VOLUME, tmp_path))
    upgrade(cluster, released_chart(COMMIT_THAT_MOVES_STATE, tmp_path))
    cluster.create(f"{CORE}/secrets", "meshd-state")
    upgrade(cluster, released_chart(LAST_COMMIT, tmp_path))
    before = cluster.ask("GET", CONTROL)["spec"]

    upgrade(cluster, chart.CHART)
    assert is_claim_kept(cluster)
    assert cluster.ask("GET", CONTROL)["spec"] != before

    helm(cluster, "rollback", "meshd")
    assert is_claim_kept(cluster)
    assert cluster.ask("GET", CONTROL)["spec"] == before


def test_an_upgrade_is_refused_while_a_proxy_would_lose_its_key(cluster, tmp_path):
    def deploy(name, **annotations):
        labels = {"app": name}
        pod = {"serviceAccountName": name, "containers": [{"name": "app", "image": "auto"}]}
        template = {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        cluster.create("/apis/apps/v1/namespaces/default/deployments", name, spec=spec)

    upgrade(cluster, released_chart(LAST_COMMIT, tmp_path), "", "--set=control.secretRbac=false")
    cluster.define_kinds("networking.istio.io", "meshd.dev")
    deploy("edge", **{"inject.istio.io/templates": "gateway"})
    for name in ("client", "admin", "web"):
        deploy(name)
    cluster.create("/api/v1/namespaces/default/secrets", "site", stringData={"tls.crt": "a", "tls.key": "b"})
    tls = {"mode": "MUTUAL", "credentialName": "site"}
    rule = {"host": "a.test", "workloadSelector": {"matchLabels": {"app": "client"}}, "trafficPolicy": {"tls": tls}}
    password = {"selector": {"matchLabels": {"app": "admin"}}, "secret": "users"}
    for group, kind, spec in (("networking.istio.io", "DestinationRule", rule), ("meshd.dev", "Password", password)):
        path = f"/apis/{group}/v1/namespaces/default/{kind.lower()}s"
        cluster.create(path, "a", apiVersion=f"{group}/v1", kind=kind, spec=spec)
    upgrade(cluster, chart.CHART, "Secrets: default/admin, default/client, default/edge. ")

    rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default"
    cluster.create(f"{rbac}/roles", "list", rules=[{"apiGroups": [""], "resources": ["secrets"], "verbs": ["list"]}])
    subjects = [{"kind": "ServiceAccount", "name": name} for name in ("admin", "client")]
    cluster.create(f"{rbac}/rolebindings", "list", roleRef={"kind": "Role", "name": "list"}, subjects=subjects)
    cluster.create(f"{rbac}/roles", "apps", rules=[{"apiGroups": ["apps"], "resources": ["*"], "verbs": ["list"]}])
    edge = [{"kind": "ServiceAccount", "name": "edge"}]
    cluster.create(f"{rbac}/rolebindings", "apps", roleRef={"kind": "Role", "name": "apps"}, subjects=edge)
    upgrade(cluster, chart.CHART, "Secrets: default/edge. ")

    upgrade(cluster, chart.CHART, "", "--set=control.secretReaders={default/edge}")
    assert "--secret-reader=default/edge" in str(cluster.ask("GET", CONTROL))
