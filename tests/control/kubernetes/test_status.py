"""Who writes statuses, and what is written, against a cluster in memory."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from random import Random
from typing import Any, cast

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.certs.tls.clients import client_tls
from meshd.config.model.gateway_api.status.conditions import Condition, ResourceStatus
from meshd.control.kubernetes.election import LEASE_DURATION, Election
from meshd.control.kubernetes.status import StatusWriter
from meshd.control.sources.kubernetes.client import ApiServer
from meshd.errors import ConfigError
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Service, ServiceError
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource

CLASS = resource("GatewayClass", "meshd", "{controllerName: meshd.dev/gateway-controller}", generation="1")
PATH = "apis/gateway.networking.k8s.io/v1/gatewayclasses/meshd"
ACCEPTED = (Condition("Accepted", "Accepted", "it is ours"),)


@attrs.define
class Cluster:
    """Objects with versions, as an API server keeps them: who writes an old one is told of a conflict."""

    objects: dict[str, dict[str, Any]] = attrs.field(factory=dict)
    version: int = 0
    refuse: dict[str, int] = attrs.field(factory=dict)
    writes: list[str] = attrs.field(factory=list)

    async def exchange(self, method: str, path: str, value: Mapping[str, Any] | None = None) -> dict[str, Any]:
        await trio.lowlevel.checkpoint()
        for part, status in self.refuse.items():
            if part in f"{method} {path}":
                raise ServiceError("the API server", "refuses", status=status)
        name = path.removesuffix("/status")
        if method == "POST":
            assert value is not None
            name = f"{path}/{value['metadata']['name']}"
        there = self.objects.get(name)
        if value is None or method == "PUT":
            if there is None:
                raise ServiceError("the API server", "has none", status=404)
            if value is None:
                return there
        if there is not None and there["metadata"]["resourceVersion"] != value["metadata"].get("resourceVersion"):
            raise ServiceError("the API server", "has a newer one", status=409)
        self.version += 1
        self.writes.append(name)
        metadata = value["metadata"] | {"resourceVersion": str(self.version)}
        self.objects[name] = {**value, "metadata": metadata}
        return self.objects[name]

    def election(self, name: str) -> Election:
        return Election(cast("ApiServer", self), "meshd-system", "meshd-status", name, trio.current_time, Random(name))


async def test_one_is_elected_until_it_ends(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    cluster = Cluster()
    first, second = cluster.election("first"), cluster.election("second")
    life = trio.CancelScope()

    async def live() -> None:
        with life:
            await first.run()

    nursery.start_soon(live)
    await trio.sleep(1)
    nursery.start_soon(second.run)
    for _ in range(60):
        await trio.sleep(1)
        assert (first.elected, second.elected) == (True, False)
    life.cancel()
    for _ in range(2 * LEASE_DURATION + 10):
        await trio.sleep(1)
        assert not (first.elected and second.elected)
    assert second.elected
    lease = cluster.objects["apis/coordination.k8s.io/v1/namespaces/meshd-system/leases/meshd-status"]
    assert (lease["spec"]["holderIdentity"], lease["spec"]["leaseTransitions"]) == ("second", 2)


async def test_who_cannot_renew_is_not_elected_for_long(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    cluster = Cluster()
    one = cluster.election("one")
    nursery.start_soon(one.run)
    await trio.sleep(1)
    assert one.elected
    cluster.refuse["leases"] = 500
    await trio.sleep(LEASE_DURATION)
    assert not one.elected, "somebody else may have it by now"


async def test_a_missing_right_is_named(
    nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = Cluster(refuse={"leases": 403})
    nursery.start_soon(cluster.election("one").run)
    await trio.sleep(60)
    (content,) = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert 'grant "get", "create" and "update" on leases' in content.__dict__["error"]


@attrs.define
class RunningWriter:
    """A writer whose objects are one class."""

    cluster: Cluster
    generation: int = 1
    features: tuple[str, ...] = ()

    async def evaluate(self) -> tuple[ResourceStatus, ...]:
        (document,) = documents(CLASS)
        return (ResourceStatus(attrs.evolve(document, generation=self.generation), ACCEPTED, features=self.features),)

    def writer(self) -> StatusWriter:
        server = cast("ApiServer", self.cluster)
        return StatusWriter(server, self.cluster.election("one"), self.evaluate, trio.sleep_forever, trio.current_time)


async def test_a_status_is_written_once(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    there = {"metadata": {"name": "meshd", "generation": 1, "resourceVersion": "x"}, "spec": {}}
    harness = RunningWriter(Cluster({PATH: there}))
    nursery.start_soon(harness.writer().run)
    await trio.sleep(60)
    assert harness.cluster.writes.count(PATH) == 1
    (condition,) = harness.cluster.objects[PATH]["status"]["conditions"]
    assert (condition["status"], condition["observedGeneration"]) == ("True", 1)


async def test_a_field_that_an_older_definition_drops_is_not_written_again(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    @attrs.define
    class Older(Cluster):
        async def exchange(self, method: str, path: str, value: Mapping[str, Any] | None = None) -> dict[str, Any]:
            if value is not None and "status" in value:
                kept = {name: each for name, each in value["status"].items() if name != "supportedFeatures"}
                value = {**value, "status": kept}
            return await super().exchange(method, path, value)

    harness = RunningWriter(
        Older({PATH: {"metadata": {"name": "meshd", "generation": 1, "resourceVersion": "x"}, "spec": {}}})
    )
    harness.features = ("Gateway",)
    nursery.start_soon(harness.writer().run)
    await trio.sleep(60)
    assert harness.cluster.writes.count(PATH) == 1


async def test_what_was_judged_of_an_older_object_is_not_written(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    there = {"metadata": {"name": "meshd", "generation": 2, "resourceVersion": "x"}, "spec": {}}
    harness = RunningWriter(Cluster({PATH: there}))
    nursery.start_soon(harness.writer().run)
    await trio.sleep(30)
    assert PATH not in harness.cluster.writes
    harness.generation = 2
    await trio.sleep(30)
    assert harness.cluster.writes.count(PATH) == 1


async def test_a_missing_right_to_write_is_named_once(
    nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    there = {"metadata": {"name": "meshd", "generation": 1, "resourceVersion": "x"}, "spec": {}}
    harness = RunningWriter(Cluster({PATH: there}, refuse={"gatewayclasses": 403}))
    nursery.start_soon(harness.writer().run)
    await trio.sleep(60)
    assert caplog.text.count('grant "get" on gatewayclasses and "update" on gatewayclasses/status') == 1


async def test_a_credential_that_cannot_be_read_ends_nothing(
    nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    def unreadable() -> Service:
        raise ConfigError("/run/token cannot be read: No such file or directory")

    context = ClientContext(MemoryNetwork(), StaticResolver({}), Timers(), Random(1), trio.current_time, client_tls)
    election = attrs.evolve(Cluster().election("one"), server=ApiServer(unreadable, context))
    nursery.start_soon(election.run)
    await trio.sleep(60)
    (content,) = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert "/run/token cannot be read" in content.__dict__["error"]
