"""The download of a large configuration ends, whatever interrupts it, and asks for nothing twice."""

from __future__ import annotations

import itertools

import attrs
import pytest
import trio

from meshd.agent import parts, poller
from meshd.control.api.requests import Refusal
from meshd.control.api.server import refusal_response, respond
from meshd.protocol.messages.proxy import MAX_PEM_SIZE, SecretResponse
from meshd.protocol.snapshot.root import SecretRef
from tests.support.mesh.control import mark_of, snapshot

pytestmark = pytest.mark.slow

DOWNLOADS = ("/v1/parts", "/v1/secrets")


def with_secrets(count, mark="many", version="v1"):
    return snapshot(mark, secrets=tuple(SecretRef(f"kubernetes://s{number:04}", version) for number in range(count)))


@pytest.fixture
def small_batches(monkeypatch):
    for module in (parts, poller):
        monkeypatch.setattr(module, "MAX_BATCH_PARTS", 4)


@pytest.fixture
def asked():
    return []


@pytest.fixture
def start(start_control, asked):
    async def start(key="", **options):
        def secret(_scope, name):
            asked.append(name)
            return SecretResponse(name, "v1", f"certificate of {name}", key)

        return await start_control(secrets=secret, **options)

    return start


def assert_complete(gateway, count):
    assert {name: each.certificate_pem for name, each in gateway.credentials.secrets.current.items()} == {
        each.name: f"certificate of {each.name}" for each in with_secrets(count).secrets
    }


async def test_many_secrets_need_few_requests(start, launch, autojump_clock):
    control = await start()
    control.publish(reviews=with_secrets(700))
    gateway = launch(control)
    await trio.sleep(1)
    assert_complete(gateway, 700)
    assert [path for _, path in control.requests].count("/v1/secrets") == 2


async def test_large_secrets_are_divided_among_responses(start, launch, autojump_clock):
    control = await start(key="k" * MAX_PEM_SIZE)
    control.publish(reviews=with_secrets(10))
    gateway = launch(control)
    await trio.sleep(1)
    assert_complete(gateway, 10)
    assert [path for _, path in control.requests].count("/v1/secrets") == 2


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("fault", ["status", "abort", "hang"])
async def test_a_download_keeps_its_progress(start, launch, asked, fault, autojump_clock):
    control, count = await start(), itertools.count(1)

    async def fail_each_third(stream):
        if stream.request.path.decode() not in DOWNLOADS or next(count) % 3:
            return False
        if fault == "status":
            await respond(stream, refusal_response(Refusal(503, "not_ready", "not now")))
        else:
            await trio.sleep(70 if fault == "hang" else 0)
            stream.abort(OSError())
        return True

    control.interfere = fail_each_third
    control.publish(reviews=with_secrets(20))
    gateway = launch(control)
    await trio.sleep(600 if fault == "hang" else 40)
    assert_complete(gateway, 20)
    assert len(asked) == 20


@pytest.mark.usefixtures("small_batches")
async def test_a_version_whose_download_was_interrupted_can_return(start, launch, autojump_clock):
    control = await start()
    gateway = launch(control)
    await trio.sleep(1)
    count = itertools.count()

    async def fail_after_the_first(stream):
        if stream.request.path != b"/v1/parts" or not next(count):
            return False
        await respond(stream, refusal_response(Refusal(503, "not_ready", "not now")))
        return True

    # The poller has no reason to search for unused parts, and the large version is not part of a poll's response.
    gateway.agent._poller._max_parts = 1000
    control.publisher.new_parts = lambda *_: ()
    for mark, interfere, applied in (
        ("many", fail_after_the_first, "one"),
        ("two", None, "two"),
        ("many", None, "many"),
    ):
        control.interfere = interfere
        control.publish(reviews=with_secrets(20 if mark == "many" else 0, mark))
        await trio.sleep(10)
        assert mark_of(gateway.applied[-1]) == applied


async def test_only_a_renewed_secret_is_fetched(start, launch, asked, autojump_clock):
    control, first = await start(), with_secrets(20)
    control.publish(reviews=first)
    gateway = launch(control)
    await trio.sleep(1)
    renewed = attrs.evolve(first.secrets[0], version="v2")
    control.publish(reviews=attrs.evolve(first, secrets=(renewed, *first.secrets[1:-1])))
    await trio.sleep(1)
    assert_complete(gateway, 19)
    assert asked[20:] == [renewed.name]


async def test_a_secret_that_changes_only_during_its_download_is_fetched_again(start_control, launch, autojump_clock):
    versions = iter(["v2"])
    control = await start_control(secrets=lambda _scope, name: SecretResponse(name, next(versions, "v1")))
    control.publish(reviews=with_secrets(1))
    gateway = launch(control)
    await trio.sleep(120)
    assert [secret.version for secret in gateway.credentials.secrets.current.values()] == ["v1"]
