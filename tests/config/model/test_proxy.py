"""The attributes of a proxy, with the settings of its WorkloadGroup."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.kinds.fields import Map, WorkloadSelector
from meshd.config.kinds.networking.entries import (
    ExecHealthCheckConfig,
    GrpcHealthCheckConfig,
    HTTPHeader,
    HTTPHealthCheckConfig,
    ObjectMeta,
    ReadinessProbe,
    TCPHealthCheckConfig,
    WorkloadEntry,
    WorkloadGroup,
)
from meshd.config.kinds.security import Action, AuthorizationPolicy
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes, compile_probe, peer_of
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import encode
from meshd.protocol.snapshot.root import Probe

SCOPE = ProxyAttributes(service_account="reviews", app_ports=(9080,), group="vms")


def group(account: str = "", probe: ReadinessProbe | None = None) -> Document:
    template = WorkloadEntry(serviceAccount=account)
    return Document.of(WorkloadGroup(template, ObjectMeta(Map({"tier": "back"})), probe), "vms")


def test_policies_find_it_by_the_labels_of_its_group() -> None:
    nobody = AuthorizationPolicy(selector=WorkloadSelector(Map({"tier": "back"})), action=Action.ALLOW)
    mesh = Mesh.of((group(), Document.of(nobody, "nobody")))
    assert "Authorization(" in repr(compile_snapshot(mesh, SCOPE).listeners)
    assert "Authorization(" not in repr(compile_snapshot(mesh, ProxyAttributes(service_account="reviews")).listeners)


@pytest.mark.parametrize(
    ("documents", "why"),
    [
        ((), "there is no WorkloadGroup default/vms, but the proxy names it"),
        ((group("bank"),), "WorkloadGroup default/vms is for the service account bank, but the proxy runs as reviews"),
    ],
)
def test_who_cannot_be_of_its_group_gets_nothing_new(documents: tuple[Document, ...], why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        compile_snapshot(Mesh.of(documents), SCOPE)


def test_its_probe_travels() -> None:
    mesh = Mesh.of((group("reviews", ReadinessProbe(tcpSocket=TCPHealthCheckConfig(port=9080))),))
    encoded = encode(compile_snapshot(mesh, SCOPE))
    assert decode(encoded.manifest, encoded.parts.__getitem__).probe == Probe("tcp", port=9080)
    assert compile_snapshot(mesh, ProxyAttributes(service_account="reviews", app_ports=(9080,))).probe is None


@pytest.mark.parametrize(
    ("probe", "wanted"),
    [
        (
            ReadinessProbe(httpGet=HTTPHealthCheckConfig(80, scheme="HTTPS", httpHeaders=(HTTPHeader("a", "b"),))),
            Probe("https", port=80, path="/", headers=(("a", "b"),)),
        ),
        (
            ReadinessProbe(5, 2, 3, 4, 1, grpc=GrpcHealthCheckConfig(9, "x")),
            Probe("grpc", port=9, service="x", initial_delay=5, timeout=2, period=3, successes=4, failures=1),
        ),
        (ReadinessProbe(exec=ExecHealthCheckConfig(("true",))), Probe("exec", command=("true",))),
    ],
)
def test_probes_and_their_defaults(probe: ReadinessProbe, wanted: Probe) -> None:
    assert compile_probe(probe) == wanted


def test_labels_are_sorted_so_that_equal_scopes_are_equal() -> None:
    assert ProxyAttributes(labels=(("b", "2"), ("a", "1"))) == ProxyAttributes(labels=(("a", "1"), ("b", "2")))


def test_identity() -> None:
    assert (
        ProxyAttributes(namespace="n", service_account="s", trust_domain="t.org").identity == "spiffe://t.org/ns/n/sa/s"
    )


def test_canonical_names() -> None:
    labels = {"app": "reviews", "version": "v1"}
    peer = peer_of(labels, workload="reviews-v1", namespace="n", principal="p")
    assert (peer.workload, peer.canonical_service, peer.canonical_revision) == ("reviews-v1", "reviews", "v1")
    given = {
        **labels,
        "service.istio.io/canonical-name": "canon",
        "service.istio.io/canonical-revision": "r9",
        "service.istio.io/workload-name": "deployment",
    }
    peer = peer_of(given, workload="reviews-v1", namespace="n", principal="")
    assert (peer.workload, peer.app, peer.canonical_service, peer.canonical_revision) == (
        "deployment",
        "reviews",
        "canon",
        "r9",
    )
    kubernetes = {"app.kubernetes.io/name": "k", "app.kubernetes.io/version": "v7", **labels}
    peer = peer_of(kubernetes, workload="", namespace="n", principal="")
    assert (peer.canonical_service, peer.canonical_revision) == ("k", "v7")
    assert peer_of({}, workload="w", namespace="n", principal="").canonical_revision == "latest"
