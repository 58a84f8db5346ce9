"""Which node a pod runs on, by an API server that a test plays."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

from meshd.app.control.kubernetes.tokens import AccountReviewer, TokenReviewer
from meshd.app.kubeconfig import KubeAccess, read_kubeconfig
from meshd.control.api.requests import Refusal, ServiceAccount
from meshd.control.ca.attestation import KubernetesNode
from meshd.errors import ConfigError, IdentityError
from meshd.net.address import Address
from tests.support.builders.configurations import KUBECONFIG
from tests.support.fakes.backends import FakeUpstream, answer
from tests.support.fakes.services import serve_at

GOOD = {
    "authenticated": True,
    "audiences": ["meshd"],
    "user": {
        "username": "system:serviceaccount:meshd-system:agent",
        "uid": "1",
        "groups": ["system:serviceaccounts"],
        "extra": {
            "authentication.kubernetes.io/pod-name": ["agent-x"],
            "authentication.kubernetes.io/node-name": ["worker-7"],
        },
    },
}


@attrs.frozen(eq=False)
class Cluster:
    """An API server in memory, and who asks it."""

    server: FakeUpstream
    reviewer: TokenReviewer

    def says(self, *bodies: object) -> None:
        self.server.script(*(answer(201, json.dumps(body).encode()) for body in bodies))


@pytest.fixture
async def cluster(nursery: trio.Nursery, tmp_path: Path) -> Cluster:
    server = FakeUpstream()
    context = await serve_at(nursery, server, Address("10.0.0.1", 6443))
    (tmp_path / "token").write_text("ours\n")
    access = KubeAccess("http://10.0.0.1:6443", token=tmp_path / "token")
    return Cluster(server, TokenReviewer(access, frozenset({"meshd-system/agent"}), context))


async def test_a_token_names_its_node(cluster: Cluster) -> None:
    cluster.says({"status": GOOD})
    assert await cluster.reviewer("projected") == KubernetesNode("worker-7", "meshd-system/agent-x")
    (asked,) = cluster.server.requests
    assert (asked.method, asked.target) == (b"POST", b"/apis/authentication.k8s.io/v1/tokenreviews")
    assert json.loads(asked.body)["spec"] == {"token": "projected", "audiences": ["meshd"]}
    assert asked.headers.get(b"authorization") == b"Bearer ours"


async def test_an_older_server_names_the_pod_only(cluster: Cluster) -> None:
    user = {**GOOD["user"], "extra": {"authentication.kubernetes.io/pod-name": ["agent-x"]}}  # type: ignore[dict-item]
    cluster.says({"status": {**GOOD, "user": user}}, {"spec": {"nodeName": "worker-8", "containers": []}})
    assert await cluster.reviewer("projected") == KubernetesNode("worker-8", "meshd-system/agent-x")
    assert cluster.server.requests[1].target == b"/api/v1/namespaces/meshd-system/pods/agent-x"


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"authenticated": False, "error": "it has expired"}, "rejects this token.*it has expired"),
        # A server that does not look at audiences says none.
        ({"audiences": []}, "for the audience 'meshd'"),
        ({"user": {"username": "system:serviceaccount:default:agent"}}, "is not the agents' service account"),
        ({"user": {"username": "meshd-system:agent"}}, "is not the agents' service account"),
        ({"user": {"username": "system:serviceaccount:meshd-system:agent"}}, "does not belong to a pod"),
    ],
)
async def test_other_tokens_are_good_for_nothing(cluster: Cluster, changes: dict[str, Any], words: str) -> None:
    cluster.says({"status": {**GOOD, **changes}})
    with pytest.raises(IdentityError, match=words):
        await cluster.reviewer("projected")


async def test_accounts_are_those_of_any_cluster(cluster: Cluster) -> None:
    reviewer = AccountReviewer(lambda: (lambda: cluster.reviewer.access,) * 2, cluster.reviewer.context)
    cluster.says({"status": {**GOOD, "authenticated": False}}, {"status": GOOD})
    assert await reviewer("projected") == ServiceAccount("meshd-system", "agent", "agent-x")
    cluster.says({"status": {**GOOD, "user": {"username": "administrator"}}}, {"status": {**GOOD, "audiences": []}})
    with pytest.raises(IdentityError, match="for the audience 'meshd'"):
        await reviewer("projected")
    cluster.server.script(answer(403, b"{}"), answer(201, json.dumps({"status": {}}).encode()))
    with pytest.raises(Refusal, match="the request to Kubernetes failed"):
        await reviewer("projected")


async def test_a_server_that_does_not_answer_proves_nothing_either_way(cluster: Cluster) -> None:
    cluster.server.script(answer(403, b'{"message": "tokenreviews is forbidden"}'))
    with pytest.raises(Refusal, match="tokenreviews is forbidden") as caught:
        await cluster.reviewer("projected")
    assert caught.value.status == 503


def test_a_kubeconfig(tmp_path: Path) -> None:
    found = read_kubeconfig(KUBECONFIG, tmp_path)
    assert found == KubeAccess("https://10.0.0.1:6443", tmp_path / "ca.pem", Path("/run/token"))
    inline = KUBECONFIG.replace("tokenFile: /run/token", "token: t").replace(
        "authority: ca.pem", "authority-data: YWI="
    )
    assert read_kubeconfig(inline, tmp_path) == KubeAccess("https://10.0.0.1:6443", "ab", "t")


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("current-context: here", "current-context: there", "there is no context 'there'"),
        ("cluster: c,", "cluster: d,", "there is no cluster 'd'"),
        ("tokenFile: /run/token", "exec: {command: x}", "exec: exec credential plugins are not supported"),
        ("certificate-authority: ca.pem", "insecure-skip-tls-verify: true", "give its certificate-authority"),
        ("https:", "http:", "expected https://HOST:PORT"),
        ("authority: ca.pem", "authority-data: '?'", "is not base64"),
        (KUBECONFIG, "- 1", "is not a kubeconfig"),
        (KUBECONFIG, "{", "is not a kubeconfig"),
    ],
)
def test_what_a_kubeconfig_cannot_say(old: str, new: str, words: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=words):
        read_kubeconfig(KUBECONFIG.replace(old, new), tmp_path)
