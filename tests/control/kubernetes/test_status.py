"""Who writes statuses, and what is written, against a cluster in memory."""

from __future__ import annotations

import logging
from random import Random
from typing import Any

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.config.model.gateway_api.status.conditions import Condition, ResourceStatus
from meshd.control.kubernetes.election import LEASE_DURATION, Election
from meshd.control.kubernetes.status import StatusWriter
from meshd.control.sources.kubernetes.client import ApiServer
from meshd.errors import ConfigError
from meshd.net.clients.service import Service
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.fakes.objects import FakeCluster
from tests.support.fakes.services import client_context

CLASS = resource("GatewayClass", "meshd", "{controllerName: meshd.dev/gateway-controller}", generation="1")
PATH = "apis/gateway.networking.k8s.io/v1/gatewayclasses/meshd"
ACCEPTED = (Condition("Accepted", "Accepted", "it is ours"),)


@pytest.fixture
def cluster() -> FakeCluster:
    cluster = FakeCluster()
    cluster.put(PATH, {"spec": {}}, generation=1)
    return cluster


def election(server: FakeCluster | ApiServer, name: str = "one") -> Election:
    return Election(server, "meshd-system", "meshd-status", name, trio.current_time, Random(name))


async def test_one_is_elected_until_it_ends(
    cluster: FakeCluster, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    first, second = election(cluster, "first"), election(cluster, "second")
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


async def test_who_cannot_renew_is_not_elected_for_long(
    cluster: FakeCluster, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    one = election(cluster)
    nursery.start_soon(one.run)
    await trio.sleep(1)
    assert one.elected
    cluster.refuse["leases"] = (500, {})
    await trio.sleep(LEASE_DURATION)
    assert not one.elected, "somebody else may have it by now"


async def test_a_missing_right_is_named(
    cluster: FakeCluster, nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.refuse["leases"] = (403, {})
    nursery.start_soon(election(cluster).run)
    await trio.sleep(60)
    (content,) = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert 'grant "get", "create" and "update" on leases' in content.__dict__["error"]


def writer(cluster: FakeCluster, generation=lambda: 1, features: tuple[str, ...] = ()) -> StatusWriter:
    """Its only object is the class."""

    async def evaluate() -> tuple[ResourceStatus, ...]:
        (document,) = documents(CLASS)
        return (ResourceStatus(attrs.evolve(document, generation=generation()), ACCEPTED, features=features),)

    return StatusWriter(cluster, election(cluster), evaluate, trio.sleep_forever, trio.current_time)


async def test_a_status_is_written_once(cluster: FakeCluster, nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    nursery.start_soon(writer(cluster).run)
    await trio.sleep(60)
    assert cluster.served.count(f"PUT {PATH}") == 1
    (condition,) = cluster.objects[PATH]["status"]["conditions"]
    assert (condition["status"], condition["observedGeneration"]) == ("True", 1)


async def test_a_field_that_an_older_definition_drops_is_not_written_again(
    cluster: FakeCluster, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    def drop_features(value: dict[str, Any]) -> dict[str, Any]:
        status = {name: each for name, each in value.get("status", {}).items() if name != "supportedFeatures"}
        return value | {"status": status}

    cluster.admit = drop_features
    nursery.start_soon(writer(cluster, features=("Gateway",)).run)
    await trio.sleep(60)
    assert cluster.served.count(f"PUT {PATH}") == 1


async def test_what_was_judged_of_an_older_object_is_not_written(
    cluster: FakeCluster, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    cluster.put(PATH, {"spec": {}}, generation=2)
    generation = 1
    nursery.start_soon(writer(cluster, lambda: generation).run)
    await trio.sleep(30)
    assert f"PUT {PATH}" not in cluster.served
    generation = 2
    await trio.sleep(30)
    assert cluster.served.count(f"PUT {PATH}") == 1


async def test_a_missing_right_to_write_is_named_once(
    cluster: FakeCluster, nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.refuse["gatewayclasses"] = (403, {})
    nursery.start_soon(writer(cluster).run)
    await trio.sleep(60)
    assert caplog.text.count('grant "get" on gatewayclasses and "update" on gatewayclasses/status') == 1


async def test_a_credential_that_cannot_be_read_ends_nothing(
    nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    def unreadable() -> Service:
        raise ConfigError("/run/token cannot be read: No such file or directory")

    nursery.start_soon(election(ApiServer(unreadable, client_context(nursery))).run)
    await trio.sleep(60)
    (content,) = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert "/run/token cannot be read" in content.__dict__["error"]
