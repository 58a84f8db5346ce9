"""Proxies ask the control plane for their share, and operators who has used how much."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.control.api.operator.roles import Role
from meshd.control.quotas.api import QuotaUsageApi
from meshd.control.quotas.counters import SharedQuotas
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, write
from meshd.protocol.messages.quota import AllowanceRequest, LeaseRequest, consumer_name
from meshd.protocol.snapshot.limits import MAX_LEASE_KEYS, LeaseReport
from tests.support.mesh.control import RunningControl
from tests.support.mesh.control_client import (
    BY,
    PLANS,
    Answer,
    Client,
    counting,
    identity_of,
    lease,
    lease_request,
    registered_client,
    start_control,
)

SECRET = "sk_live_4eC39HqLyjWDarjtT1zdp7dc"


@pytest.fixture
async def control(tmp_path: Path, nursery: trio.Nursery) -> RunningControl:
    control = await start_control(tmp_path, nursery, quotas=(PLANS,))
    control.publish(reviews=counting(PLANS), ratings=counting())
    return control


async def test_two_proxies_share_one_quota(control: RunningControl) -> None:
    one, two = await registered_client(control), await registered_client(control, node="two")
    assert (await lease(one, wanted=60, needed=60))["granted"] == 60
    # The holder has the same name, but is another proxy's.
    assert (await lease(two, "two", wanted=60, needed=60))["granted"] == 40
    assert "left" not in await lease(one, used=60)


async def test_a_proxy_counts_while_it_drains(control: RunningControl) -> None:
    client = await registered_client(control)
    await client.ask("DELETE", "/v1/registration", meshd_node="one")
    assert not control.nodes
    assert (await lease(client, used=60))["left"] == 40


async def test_a_proxy_gets_only_what_its_own_configuration_names(control: RunningControl) -> None:
    other = await registered_client(control, "ratings")
    body = lease_request({"key": "a", "holder": "1", "wanted": 1})
    (reply,) = (await other.ask("POST", "/v1/leases", body, meshd_node="one")).json["replies"]
    assert reply == {"refused": "the configuration of one has no shared limit 'Quota default/plans'"}
    stranger = await Client(control).ask("POST", "/v1/leases", body)
    assert (stranger.status, stranger.code) == (401, "certificate_required")
    unknown = await Client(control, identity_of(control)).ask("POST", "/v1/leases", body, meshd_node="new")
    assert (unknown.status, unknown.code) == (409, "unregistered")


async def test_a_quota_that_has_just_changed_is_counted_as_it_is_now(control: RunningControl) -> None:
    client = await registered_client(control)
    await lease(client, used=50)
    control.publish(reviews=counting(attrs.evolve(PLANS, allowance=attrs.evolve(PLANS.allowance, amount=60))))
    assert (await lease(client, used=50, wanted=20, needed=20))["granted"] == 10


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    "content",
    [
        {"used": -1},
        {"used": 2**60},
        {"wanted": 1.5},
        {"key": "k" * 257},
        {"holder": "h" * 33},
        {"more": 1},
        {"ago": -1.0},
    ],
)
async def test_nonsense_is_refused_with_its_place(control: RunningControl, content: dict[str, object]) -> None:
    client = await registered_client(control)
    answer = await client.ask(
        "POST", "/v1/leases", lease_request({"key": "a", "holder": "1", **content}), meshd_node="one"
    )
    assert (answer.status, answer.code) == (400, "bad_request")
    assert next(iter(content)) in answer.json["message"]


def test_the_largest_question_fits_into_a_request() -> None:
    most = 2**53
    ask = LeaseReport('"' * 256, "h" * 32, most, most, most, most, most, 1234567.1234567, most, most, most)
    questions = tuple(
        AllowanceRequest(f"RateLimit {'n' * 63}/{'m' * 253} 10 {number}", (ask,)) for number in range(MAX_LEASE_KEYS)
    )
    assert len(write(LeaseRequest(questions))) <= MAX_MESSAGE_SIZE


async def reported(
    control: RunningControl, method: str, path: str, body: object = b"", role: Role = Role.VIEWER
) -> Answer:
    _, credential = control.operators.add("ann", role)
    return await Client(control).ask(method, path, body, authorization=f"Bearer {credential}")


async def plans_row(control: RunningControl, **fields: object) -> dict[str, Any]:
    (row,) = (await reported(control, "POST", "/v1/quotas", {"name": "default/plans", **fields}, Role.EDITOR)).json[
        "quotas"
    ]
    return row


async def test_operators_see_who_has_used_how_much(control: RunningControl, autojump_clock: MockClock) -> None:
    client = await registered_client(control)
    name = "sk_l~" + "0" * 20
    for key, used in (("alice", 7), ("bob", 9), (name, 8)):
        await lease(client, key=key, used=used)
    (row,) = (await reported(control, "GET", "/v1/quotas")).json["quotas"]
    # A short key is its own name, and a viewer must not learn it.
    assert [(each["consumer"][0], len(each["consumer"])) for each in row["used"]] == [("~", 21)] * 3
    (row,) = (await reported(control, "GET", "/v1/quotas", role=Role.EDITOR)).json["quotas"]
    assert (row["name"], row["amount"], row["per"], row["consumers"]) == ("default/plans", 100, "day", 3)
    assert row["begun"] <= control.clock() < row["ends"]
    assert [(each["consumer"], each["used"]) for each in row["used"]] == [("bob", 9), (name, 8), ("alice", 7)]
    row = await plans_row(control, consumer=["alice"])
    assert row["used"] == [{"consumer": "alice", "used": 7}]
    assert (await Client(control, identity_of(control)).ask("GET", "/v1/quotas")).code == "not_admin"


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(("more", "shown"), [({}, 100), ({"all": True}, 130)])
async def test_all_consumers_are_listed_on_request(control: RunningControl, more: dict[str, bool], shown: int) -> None:
    client = await registered_client(control)
    for first in range(0, 130, 10):
        asks = ({"key": f"customer-{n}", "holder": "1", "used": 1 + n // 2} for n in range(first, first + 10))
        await client.ask("POST", "/v1/leases", lease_request(*asks), meshd_node="one")
    row = await plans_row(control, **more)
    assert (row["consumers"], len({each["consumer"] for each in row["used"]})) == (130, shown)
    assert row["used"][0]["used"] == 65


async def test_a_consumer_is_found_by_the_whole_secret(control: RunningControl) -> None:
    client = await registered_client(control)
    key = consumer_name(BY, [SECRET.encode()])
    await lease(client, key=key, used=3)
    row = await plans_row(control, consumer=[SECRET])
    assert row["used"] == [{"consumer": key, "used": 3}]
    assert SECRET not in json.dumps(row)


async def test_an_editor_lets_a_consumer_begin_anew(control: RunningControl) -> None:
    client = await registered_client(control)
    await lease(client, used=100)
    body = {"name": "default/plans", "consumer": ["a"]}
    assert (await reported(control, "POST", "/v1/quotas/reset", body)).code == "not_admin"
    (row,) = (await reported(control, "POST", "/v1/quotas/reset", body, Role.EDITOR)).json["quotas"]
    assert row["used"] == [{"consumer": "a", "used": 0}]
    assert (await lease(client, used=100, wanted=5, needed=5))["granted"] == 5
    assert '"quota_reset"' in (control.state / "audit.log").read_text()


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"all": True}, "add its name"),
        ({"name": "default/none"}, "the existing ones are: default/plans"),
        ({"name": "default/plans", "consumer": ["a", "b"]}, "by 1 value, not 2: request.headers[x-api-key]"),
    ],
)
async def test_what_is_asked_wrongly_is_told(control: RunningControl, body: dict[str, object], message: str) -> None:
    answer = await reported(control, "POST", "/v1/quotas", body)
    assert answer.status == 400
    assert message in answer.json["message"]


async def test_a_header_that_a_policy_compares_is_a_key_too() -> None:
    quota = attrs.evolve(PLANS, by=("request.headers[X-Customer]",))
    counters = SharedQuotas(None, lambda: 0.0, lambda: (quota,))
    counters.lend(quota.allowance, [LeaseReport(key="alice", holder="1", used=1)])
    request: Any = SimpleNamespace(method=b"GET")
    viewer: Any = SimpleNamespace(role=Role.VIEWER)
    assert b"alice" in (await QuotaUsageApi(counters, print, tuple).show(request, viewer)).body
    assert b"alice" not in (await QuotaUsageApi(counters, print, lambda: ("x-customer",)).show(request, viewer)).body
