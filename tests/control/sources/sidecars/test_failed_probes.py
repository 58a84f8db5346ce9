"""The probe of a captured machine decides whether callers use its written WorkloadEntry."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.sources.sidecars import workloads
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.protocol.messages.proxy import Registration
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource

WRITTEN = documents(
    resource("Service", "forum", "{selector: {app: forum}, ports: [{name: http, port: 80}]}")
    + resource("WorkloadEntry", "one", "{address: 10.0.0.1, serviceAccount: forum, labels: {app: forum}}")
    + resource("WorkloadEntry", "two", "{address: 10.0.0.2, serviceAccount: forum, labels: {app: forum}}")
)
CAPTURED = Registration(service="forum", group="forum", address="10.0.0.1", inbound_port=15006, app_host="0.0.0.0")
BOTH = {"10.0.0.1", "10.0.0.2"}


@pytest.mark.parametrize(("account", "expected"), [("forum", {"10.0.0.2"}), ("another", BOTH)])
def test_a_failed_probe_removes_only_the_entry_of_its_sidecar(account, expected):
    cache = SidecarMergeCache()

    def endpoints(registration):
        generated = workloads.documents([workloads.Workload("default", account, "vm", registration)])
        snapshot = compile_snapshot(Mesh.of(cache.of((*WRITTEN, *generated), ())), ProxyAttributes())
        return {each.host for group in snapshot.endpoints if "forum" in group.cluster for each in group.endpoints}

    assert endpoints(CAPTURED) == BOTH
    assert endpoints(attrs.evolve(CAPTURED, healthy=False, problem="status 500")) == expected
    assert endpoints(CAPTURED) == BOTH
