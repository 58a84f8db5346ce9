"""The copies of clusters for upgrades. ``tests/interop/modes/test_programs.py`` has their traffic."""

import json

import pytest

from meshd.envoy.patches.attempt import PatchAttempt
from meshd.envoy.patches.clusters import patch_clusters
from meshd.envoy.upgrades import http1_copy
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup, TlsMode, UpstreamTls
from meshd.protocol.snapshot.envoy import ClusterCondition, EnvoyPatch
from meshd.protocol.snapshot.matches import Direction

NAME = "outbound|80||shop.test"


@pytest.mark.parametrize(("sidecars", "is_copied"), [((True, True), False), ((True, False), True)])
def test_only_a_server_without_a_sidecar_needs_a_copy(sidecars, is_copied):
    cluster = Cluster(NAME, client_protocol=True, tls=UpstreamTls(TlsMode.AUTO))
    endpoints = tuple(Endpoint("10.0.0.1", 80 + index, mtls=mtls) for index, mtls in enumerate(sidecars))
    assert (http1_copy(cluster, EndpointGroup(NAME, endpoints)) is not None) == is_copied


@pytest.mark.parametrize("condition", [ClusterCondition(name=NAME), ClusterCondition(service="shop.test")])
def test_the_copy_gets_the_patches_of_its_original(condition):
    copy, _ = http1_copy(Cluster(NAME, client_protocol=True), None)
    value = json.dumps({"connect_timeout": "7s"})
    patch = EnvoyPatch(
        resource="EnvoyFilter default/a", path="", apply_to="CLUSTER", operation="MERGE", value=value, cluster=condition
    )
    patched = patch_clusters({copy.name: b"{}"}, (), Direction.OUTBOUND, PatchAttempt((patch,), {}))
    assert json.loads(patched[copy.name])["connect_timeout"] == "7s"
