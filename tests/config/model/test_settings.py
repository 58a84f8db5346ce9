"""Which ProxyConfigs hold for a proxy."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.kinds.fields import Map, WorkloadSelector
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.proxy_config import ProxyConfig as MeshProxyConfig
from meshd.config.kinds.networking.proxies import ProxyConfig
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.settings import settings_for
from meshd.config.yaml.document import Document

CONFIG = MeshConfig(defaultConfig=MeshProxyConfig(proxyMetadata=Map({"a": "default", "b": "default"})))


def says(name: str, namespace: str, value: str, *, selected: str = "", created: str = "") -> Document:
    selector = WorkloadSelector(Map({"app": selected})) if selected else None
    resource = ProxyConfig(selector, environmentVariables=Map({"a": value}))
    return Document.of(resource, name, namespace=namespace, creation_timestamp=created)


@pytest.mark.parametrize(
    ("documents", "value"),
    [
        ((), "default"),
        ((says("x", "other", "no"),), "default"),
        ((says("x", "istio-system", "mesh"),), "mesh"),
        ((says("x", "istio-system", "mesh"), says("y", "default", "namespace")), "namespace"),
        ((says("y", "default", "namespace"), says("z", "default", "workload", selected="reviews")), "workload"),
        ((says("y", "default", "namespace"), says("z", "default", "no", selected="ratings")), "namespace"),
        ((says("a", "default", "later"), says("b", "default", "older", created="2020-01-01T00:00:00Z")), "older"),
        ((says("x", "istio-system", "no", selected="ratings"),), "default"),
        ((says("x", "istio-system", "root", selected="reviews"), says("y", "default", "namespace")), "root"),
        (
            (says("a", "istio-system", "root", selected="reviews"), says("z", "default", "own", selected="reviews")),
            "own",
        ),
    ],
)
def test_what_is_nearest_counts(documents: tuple[Document, ...], value: str) -> None:
    scope = ProxyAttributes(labels=(("app", "reviews"),))
    found = settings_for(scope, CONFIG, Mesh.of(documents).proxy_configs)
    assert dict(found.defaultConfig.proxyMetadata) == {"a": value, "b": "default"}


def test_the_nearest_number_of_workers_counts() -> None:
    def mesh(*given: int | None) -> Mesh:
        return Mesh.of(
            Document.of(ProxyConfig(concurrency=number), "c", namespace=namespace)
            for number, namespace in zip(given, ("istio-system", "default"), strict=True)
        )

    assert [
        compile_snapshot(mesh(*given), ProxyAttributes()).concurrency
        for given in ((None, None), (2, None), (2, 3), (2, 0))
    ] == [0, 2, 3, 0]


def test_a_proxy_reads_its_own() -> None:
    resource = ProxyConfig(WorkloadSelector(Map({"app": "old"})), environmentVariables=Map({"ISTIO_META_HTTP10": "1"}))
    mesh = Mesh.of((Document.of(resource, "old"),))

    def takes_http_10(app: str) -> bool:
        scope = ProxyAttributes(labels=(("app", app),), app_ports=(9080,))
        return "accept_http_10=True" in repr(compile_snapshot(mesh, scope).listeners)

    assert (takes_http_10("old"), takes_http_10("new")) == (True, False)
