"""Proxies of other releases at today's control plane: each gets what it knows, and is told of otherwise."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from meshd.control.ca.bans import IDENTITY, Ban
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT, Gate
from meshd.protocol.snapshot.merkle import canonical
from meshd.protocol.snapshot.root import Snapshot
from tests.support.mesh.control import LOCAL_SECRET, RunningControl, snapshot
from tests.support.mesh.control_client import (
    Answer,
    Client,
    ask_operators,
    machine_client,
    registered_client,
    start_control,
)

NEXT_FORMAT = FORMAT + 1
NEW = (
    Gate("subsets", NEXT_FORMAT, "Cluster.subset", protects=False),
    Gate("quotas", NEXT_FORMAT, "ConnectionLimits.max_requests", protects=True),
)


def with_subset(mark: str) -> Snapshot:
    made = snapshot(mark)
    return attrs.evolve(made, clusters=tuple(attrs.evolve(cluster, subset="v1") for cluster in made.clusters))


def with_quota(mark: str) -> Snapshot:
    made = snapshot(mark)
    limits = attrs.evolve(made.clusters[0].limits, max_requests=3)
    return attrs.evolve(made, clusters=tuple(attrs.evolve(cluster, limits=limits) for cluster in made.clusters))


@pytest.fixture
async def control(tmp_path: Path, nursery: trio.Nursery, monkeypatch) -> RunningControl:
    """A control plane of an invented next format."""
    monkeypatch.setattr("meshd.protocol.messages.proxy.FORMAT", NEXT_FORMAT)
    control = await start_control(tmp_path, nursery, gates=NEW)
    control.publish(reviews=with_subset("one"))
    return control


async def configured(client: Client, poll: Answer, node: str) -> Snapshot:
    parts: dict[str, bytes] = {}

    class Missing(Exception):
        pass

    def get(digest: str) -> bytes:
        if digest not in parts:
            raise Missing(digest)
        return parts[digest]

    while True:
        try:
            return decode(poll.body, get)
        except Missing as missing:
            digest = str(missing)
            parts[digest] = (await client.ask("POST", "/v1/parts", {"digests": [digest]}, meshd_node=node)).body.strip()


async def behind(control: RunningControl) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    local = Client(control)
    nodes = await local.ask("GET", "/v1/nodes", authorization=f"Bearer {LOCAL_SECRET}")
    found = await local.ask("GET", "/v1/findings", authorization=f"Bearer {LOCAL_SECRET}")
    assert (nodes.status, found.status) == (200, 200)
    return nodes.json.get("behind", []), found.json


@pytest.mark.slow
async def test_a_proxy_of_the_last_release_does_without_what_it_lacks(control: RunningControl) -> None:
    old, new = await registered_client(control, node="old"), await registered_client(control, node="new")
    of_old = await old.ask("GET", "/v1/config", meshd_node="old")
    of_new = await new.ask("GET", "/v1/config", meshd_node="new", meshd_format=str(NEXT_FORMAT))
    assert {cluster.subset for cluster in (await configured(old, of_old, "old")).clusters} == {""}
    assert {cluster.subset for cluster in (await configured(new, of_new, "new")).clusters} == {"v1"}
    listed, found = await behind(control)
    assert listed == [
        {"name": "old", "namespace": "default", "service_account": "reviews", "left_out": ["subsets"]},
    ]
    assert [(each["code"], each["level"]) for each in found] == [("MD0090", "Warning")]
    assert "some proxies have an older release that does not support subsets" in found[0]["message"]


async def test_what_protects_holds_an_older_proxy_back(control: RunningControl) -> None:
    old, new = await registered_client(control, node="old"), await registered_client(control, node="new")
    before = await old.ask("GET", "/v1/config", meshd_node="old")
    control.publish(reviews=with_quota("two"))
    applied = before.headers.get(b"etag").decode()
    after = await old.ask("GET", "/v1/config", meshd_node="old", if_none_match=applied)
    assert (after.status, after.headers.get(b"etag").decode()) == (304, applied)
    assert (await new.ask("GET", "/v1/config", meshd_node="new", meshd_format=str(NEXT_FORMAT))).status == 200
    listed, found = await behind(control)
    reason = "the new configuration needs quotas, which this release of the proxy does not support; upgrade the proxy"
    assert [(each["name"], each["held_back"]) for each in listed] == [("old", reason)]
    assert [(each["code"], each["level"]) for each in found] == [("MD0091", "Error")]
    assert reason in found[0]["message"]
    status = canonical({"applied": applied.strip('"')}).decode()
    await old.ask("GET", "/v1/config", meshd_node="old", if_none_match=applied, meshd_status=status)
    rows = {row.name: row for row in control.nodes.rows(control.api.polling.version_of)}
    assert rows["old"].status == "STALE", "it does not run what is published"
    control.publish(reviews=snapshot("three"))
    assert (await old.ask("GET", "/v1/config", meshd_node="old", if_none_match=applied)).status == 200
    assert await behind(control) == ([], [])


async def test_a_proxy_that_was_renewed_gets_everything(control: RunningControl) -> None:
    proxy = await registered_client(control, node="reviews-1")
    before = await proxy.ask("GET", "/v1/config", meshd_node="reviews-1")
    after = await proxy.ask("GET", "/v1/config", meshd_node="reviews-1", meshd_format=str(NEXT_FORMAT))
    assert before.headers.get(b"etag") != after.headers.get(b"etag")
    await registered_client(control, node="reviews-1")
    again = await proxy.ask("GET", "/v1/config", meshd_node="reviews-1", meshd_format=str(NEXT_FORMAT))
    assert again.headers.get(b"etag") == after.headers.get(b"etag")
    assert await behind(control) == ([], [])


async def test_while_a_proxy_is_renewed_each_process_gets_its_own(control: RunningControl) -> None:
    older, newer = await registered_client(control, node="a"), await registered_client(control, node="a")
    applied = (await older.ask("GET", "/v1/config", meshd_node="a")).headers.get(b"etag").decode()
    answers: list[Answer] = []

    async def wait() -> None:
        answers.append(await older.ask("GET", "/v1/config", meshd_node="a", if_none_match=applied, prefer="wait=30"))

    async with trio.open_nursery() as waiting:
        waiting.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        await newer.ask("GET", "/v1/config", meshd_node="a", meshd_format=str(NEXT_FORMAT))
        control.publish(reviews=with_subset("two"))
    assert [answer.status for answer in answers] == [304], "it asks again, and says what it reads"
    again = await older.ask("GET", "/v1/config", meshd_node="a", if_none_match=applied)
    assert {cluster.subset for cluster in (await configured(older, again, "a")).clusters} == {""}


@pytest.mark.slow
async def test_a_proxy_of_a_later_format_gets_everything(control: RunningControl) -> None:
    proxy = await registered_client(control, node="reviews-1")
    answer = await proxy.ask("GET", "/v1/config", meshd_node="reviews-1", meshd_format="99")
    assert {cluster.subset for cluster in (await configured(proxy, answer, "reviews-1")).clusters} == {"v1"}


TOO_OLD = "is older than meshd 0.9.0, and is no longer supported: upgrade it to 0.9.0 or later"


@pytest.mark.parametrize("content", [str(FIRST_FORMAT - 1), "1", "99999999999999999999", "x", "-1", ""])
async def test_a_proxy_of_an_unsupported_format_gets_no_configuration(control: RunningControl, content: str) -> None:
    proxy = await registered_client(control, node="old")
    digests = list(control.publisher.current(next(iter(control.nodes)).scope).parts)
    answer = await proxy.ask("GET", "/v1/config", meshd_node="old", meshd_format=content)
    assert (answer.status, answer.code) == (503, "no_configuration")
    assert TOO_OLD in answer.json["message"]
    assert (await proxy.ask("POST", "/v1/parts", {"digests": digests}, meshd_node="old")).status == 404
    [listed], [finding] = await behind(control)
    assert TOO_OLD in listed["held_back"]
    assert (finding["code"], finding["level"]) == ("MD0091", "Error")
    assert (await proxy.ask("GET", "/v1/config", meshd_node="old", meshd_format=str(NEXT_FORMAT))).status == 200
    assert await behind(control) == ([], [])


async def test_an_unsupported_proxy_still_learns_of_a_ban(control: RunningControl) -> None:
    control.authority.bans.add(Ban(IDENTITY, "spiffe://cluster.local/ns/default/sa/thief", control.clock(), "stolen"))
    control.authority.reload()
    proxy, version = await registered_client(control, node="old"), "0" * 64
    answer = await proxy.ask(
        "GET",
        "/v1/config",
        meshd_node="old",
        meshd_format=str(FIRST_FORMAT - 1),
        meshd_bundle="another",
        meshd_status=canonical({"applied": version}).decode(),
        if_none_match=f'"{version}"',
    )
    assert (answer.status, answer.headers.get(b"meshd-bundle").decode()) == (304, control.authority.bundle_version)


async def test_an_unsupported_proxy_does_not_get_the_configuration_of_its_successor(tmp_path, nursery, autojump_clock):
    control = await start_control(tmp_path, nursery)
    old, new = await registered_client(control, node="a"), await registered_client(control, node="a")
    statuses = {}

    async def poll(client, reads):
        statuses[reads] = (await client.ask("GET", "/v1/config", meshd_node="a", meshd_format=str(reads))).status

    # Both polls wait for the first configuration.
    async with trio.open_nursery() as polls:
        for client, reads in ((old, FIRST_FORMAT - 1), (new, FORMAT)):
            polls.start_soon(poll, client, reads)
            await trio.sleep(0.1)
        control.publish(reviews=snapshot("one"))
    assert statuses == {FIRST_FORMAT - 1: 503, FORMAT: 200}


async def test_a_node_agent_of_an_unsupported_format_gets_no_entries(control: RunningControl) -> None:
    agent = machine_client(control, "vm1")
    answer = await agent.ask("GET", "/v1/node/entries", meshd_format=str(FIRST_FORMAT - 1))
    assert (answer.status, TOO_OLD in answer.json["message"]) == (503, True)
    [row] = control.workloads.rows()
    assert (row.status, TOO_OLD in row.reason) == ("NEVER", True)
    assert (await agent.ask("GET", "/v1/node/entries")).status == 200
    assert [row.reason for row in control.workloads.rows()] == [""]


@pytest.mark.parametrize(
    ("agent", "status"),
    [("meshd/0.8.0", 400), ("meshd/0.3.0rc1", 400), ("meshd/0.9.0", 200), ("meshd/0.10.0", 200), ("curl/0.1.0", 200)],
)
async def test_a_command_of_an_unsupported_release_is_refused(control: RunningControl, agent: str, status: int) -> None:
    answer = await Client(control).ask("GET", "/v1/nodes", authorization=f"Bearer {LOCAL_SECRET}", user_agent=agent)
    at_console = await ask_operators(control, "/debug/nodes", agent=agent)
    for found, body in ((answer.status, answer.body), at_console):
        assert (found, TOO_OLD in body.decode()) == (status, status == 400)


async def test_findings_are_for_administrators(control: RunningControl) -> None:
    proxy = await registered_client(control, node="reviews-1")
    answer = await proxy.ask("GET", "/v1/findings", meshd_node="reviews-1")
    assert (answer.status, answer.code) == (403, "not_admin")
