"""A real Kubernetes API server on loopback, for tests that ask one.

It is found on PATH, or where ``MESHD_KUBE_APISERVER`` says, with ``etcd`` beside it; tests skip without them. There is
no controller, scheduler or kubelet: what those would write, a test writes.
"""

from __future__ import annotations

import json
import os
import shutil
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import attrs
import pytest
import yaml

from meshd.control.kubernetes.definitions.resources import DEFINED_KINDS, definition
from tests.support.servers.etcd import ETCD, Etcd
from tests.support.system.http import get
from tests.support.system.paths import ROOT
from tests.support.system.ports import free_port
from tests.support.system.programs import ServerProcess, output_of, until

API_SERVER = os.environ.get("MESHD_KUBE_APISERVER") or shutil.which("kube-apiserver") or ""
needs_kubernetes = pytest.mark.skipif(not API_SERVER or not ETCD, reason="needs kube-apiserver and etcd")

ADMIN = "administrator"
PODS = "/api/v1/namespaces/default/pods"

_PLURALS = {"PeerAuthentication": "peerauthentications", "GatewayClass": "gatewayclasses"}
_GLOBAL = frozenset(
    {
        "ClusterRole",
        "ClusterRoleBinding",
        "CustomResourceDefinition",
        "GatewayClass",
        "MutatingWebhookConfiguration",
        "Namespace",
        "ValidatingWebhookConfiguration",
    }
)


@attrs.frozen
class Cluster:
    """An API server, and its administrator's access."""

    server: str
    directory: Path
    process: ServerProcess

    @property
    def authority(self) -> Path:
        return self.directory / "certs" / "apiserver.crt"

    def kubeconfig(self, token: str = ADMIN) -> Path:
        """A file for whoever has this token."""
        path = self.directory / f"kubeconfig-{token[:24]}"
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "c",
            "clusters": [
                {"name": "c", "cluster": {"server": self.server, "certificate-authority": str(self.authority)}}
            ],
            "users": [{"name": "u", "user": {"token": token}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        }
        path.write_text(json.dumps(config))
        return path

    def ask(self, method: str, path: str, body: object = None, token: str = ADMIN) -> Any:
        """What the server answers; its errors are raised."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": f"Bearer {token}", "content-type": content_type}
        tls = ssl.create_default_context(cafile=str(self.authority))
        return json.loads(get(f"{self.server}{path}", method, body, tls=tls, **headers))

    def create(self, path: str, name: str, **fields: object) -> Any:
        """Make an object, its namespace being in the path."""
        return self.ask("POST", path, {"metadata": {"name": name}, **fields})

    def apply(self, value: dict[str, Any]) -> Any:
        """Make an object of any kind where it belongs; a Namespace may be there."""
        version, plural = value["apiVersion"], _PLURALS.get(value["kind"], f"{value['kind'].lower()}s")
        namespace = value["metadata"].get("namespace", "default")
        within = "" if value["kind"] in _GLOBAL else f"namespaces/{namespace}/"
        base = f"apis/{version}" if "/" in version else f"api/{version}"
        return self.ask("POST", f"/{base}/{within}{plural}", value)

    def token(self, account: str, namespace: str = "meshd-system", **spec: object) -> str:
        """What the kubelet would project into a pod."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
        return self.ask("POST", path, {"spec": spec})["status"]["token"]

    def set_load_balancer(self, service_path: str, *entries: dict[str, str]) -> None:
        """What a cloud writes."""
        self.ask("PATCH", f"{service_path}/status", {"status": {"loadBalancer": {"ingress": entries}}})

    def define_kinds(self, *groups: str) -> None:
        """Install the chart's resource definitions of the groups with these endings, and wait until they are served."""
        made = [self.apply(definition(kind)) for kind in DEFINED_KINDS if kind.group.endswith(groups)]
        for each in made:
            path = f"/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{each['metadata']['name']}"
            until(partial(self._is_established, path))

    def _is_established(self, path: str) -> bool:
        conditions = self.ask("GET", path)["status"]["conditions"] or ()
        return any((each["type"], each["status"]) == ("Established", "True") for each in conditions)

    def run_pod(self, name: str, address: str, *, node: str = "", account: str = "default", **labels: str) -> None:
        """A pod of the namespace ``default`` as scheduler and kubelet would have written it: it runs, and is ready."""
        spec = {"nodeName": node, "serviceAccountName": account, "containers": [{"name": "app", "image": "app"}]}
        self.ask("POST", PODS, {"metadata": {"name": name, "labels": labels}, "spec": spec})
        self.set_running(name, address)

    def set_running(self, name: str, address: str) -> None:
        """The status of a pod that runs and is ready."""
        ready = [{"type": "Ready", "status": "True"}]
        status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": ready}
        self.ask("PUT", f"{PODS}/{name}/status", self.ask("GET", f"{PODS}/{name}") | {"status": status})

    def list_endpoints(self, service: str, port: int, **pods: str) -> None:
        """The EndpointSlice of a Service of ``default`` with these pods at their addresses, instead of the one before."""
        slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
        endpoints = [
            {
                "addresses": [address],
                "conditions": {"ready": True},
                "targetRef": {"kind": "Pod", "namespace": "default", "name": name},
            }
            for name, address in pods.items()
        ]
        value = {
            "metadata": {"name": service, "labels": {"kubernetes.io/service-name": service}},
            "addressType": "IPv4",
            "endpoints": endpoints,
            "ports": [{"name": "http", "port": port, "protocol": "TCP"}],
        }
        try:
            self.ask("PUT", f"{slices}/{service}", value)
        except HTTPError as error:
            if error.code != 404:
                raise
            self.ask("POST", slices, value)


@contextmanager
def kubernetes(directory: Path, *options: str, address: str = "127.0.0.1") -> Iterator[Cluster]:
    """A cluster without anything in it, gone when the block ends.

    Args:
        directory: For its data, its logs and its certificates.
        options: More flags for the API server.
        address: Where the API server listens.
    """
    directory.mkdir(exist_ok=True)
    store, port = Etcd(directory / "etcd"), free_port()
    output_of(["openssl", "genrsa", "-out", "sa.key", "2048"], cwd=directory)
    output_of(["openssl", "rsa", "-in", "sa.key", "-pubout", "-out", "sa.pub"], cwd=directory)
    (directory / "tokens.csv").write_text(f'{ADMIN},{ADMIN},1,"system:masters"\n')
    server = [
        *(API_SERVER, f"--etcd-servers={store.url}", f"--secure-port={port}", f"--bind-address={address}"),
        *("--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=sa.pub"),
        *("--service-account-signing-key-file=sa.key", "--cert-dir=certs", "--token-auth-file=tokens.csv"),
        *(
            "--authorization-mode=RBAC",
            "--allow-privileged",
            "--disable-admission-plugins=ServiceAccount",
            "--service-cluster-ip-range=10.96.0.0/16",
        ),
        *options,
    ]
    process = ServerProcess(
        server, directory / "api-server.log", lambda: cluster.ask("GET", "/api/v1/namespaces/default")
    )
    cluster = Cluster(f"https://{address}:{port}", directory, process)
    with store, process:
        yield cluster


MANIFESTS = ROOT / "examples" / "kubernetes"

SERVICES = "/api/v1/namespaces/default/services"


def apply_file(cluster: Cluster, file: Path, *kinds: str) -> None:
    """As ``kubectl apply`` does it in an empty cluster. ``kinds`` selects objects."""
    for value in filter(None, yaml.load_all(file.read_text(encoding="utf-8"), yaml.CSafeLoader)):
        if not kinds or value["kind"] in kinds:
            cluster.apply(value)


def control_account(cluster: Cluster) -> Path:
    """A kubeconfig with no more rights than the manual gives a control plane."""
    apply_file(cluster, MANIFESTS / "access.yaml")
    return cluster.kubeconfig(cluster.token("control"))


def chart_account(cluster: Cluster, *kinds: str) -> Path:
    """A kubeconfig with the rights of the chart's control plane. The chart's objects of ``kinds`` are created, too."""
    rights = ("Namespace", "ServiceAccount", "ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding")
    apply_file(cluster, ROOT / "deploy/meshd.yaml", *rights, *kinds)
    return cluster.kubeconfig(cluster.token("meshd-control"))


GATEWAY_API = "/apis/gateway.networking.k8s.io/v1"
GATEWAY_API_DEFAULT = f"{GATEWAY_API}/namespaces/default"


def conditions(said: Any) -> dict[str, str]:
    return {each["type"]: f"{each['status']} {each['reason']}" for each in said.get("conditions", ())}


def gateway_api_object(kind: str, name: str, **spec: Any) -> dict[str, Any]:
    """An object of the Gateway API."""
    return {"apiVersion": "gateway.networking.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def status(cluster: Cluster, path: str) -> Any:
    return cluster.ask("GET", path).get("status", {})
