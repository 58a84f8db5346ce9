"""Proxies of other releases at today's control plane: each gets what it knows, and is told of otherwise."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.formats import FORMAT, Feature
from meshd.protocol.snapshot.merkle import canonical
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.pki import load_ca, make_crl
from tests.support.mesh.control import LOCAL_SECRET, RunningControl, snapshot
from tests.support.mesh.control_client import Answer, Client, registered_client, start_control

NEW = (
    Feature("subsets", FORMAT, "Cluster.subset", protects=False),
    Feature("quotas", FORMAT, "ConnectionLimits.max_requests", protects=True),
)


def with_subset(mark: str) -> Snapshot:
    made = snapshot(mark)
    return attrs.evolve(made, clusters=tuple(attrs.evolve(cluster, subset="v1") for cluster in made.clusters))


def with_quota(mark: str) -> Snapshot:
    made = snapshot(mark)
    limits = attrs.evolve(made.clusters[0].limits, max_requests=3)
    return attrs.evolve(made, clusters=tuple(attrs.evolve(cluster, limits=limits) for cluster in made.clusters))


@pytest.fixture
async def control(tmp_path: Path, nursery: trio.Nursery) -> RunningControl:
    control = await start_control(tmp_path, nursery, features=NEW)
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
            parts[digest] = (await client.ask("GET", f"/v1/parts/{digest}", meshd_node=node)).body


async def behind(control: RunningControl) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    local = Client(control)
    nodes = await local.ask("GET", "/v1/nodes", authorization=f"Bearer {LOCAL_SECRET}")
    found = await local.ask("GET", "/v1/findings", authorization=f"Bearer {LOCAL_SECRET}")
    assert (nodes.status, found.status) == (200, 200)
    return nodes.json.get("behind", []), found.json


@pytest.mark.slow
async def test_a_proxy_of_the_first_release_does_without_what_it_lacks(control: RunningControl) -> None:
    old, new = await registered_client(control, node="old"), await registered_client(control, node="new")
    of_old = await old.ask("GET", "/v1/config", meshd_node="old")
    of_new = await new.ask("GET", "/v1/config", meshd_node="new", meshd_format=str(FORMAT))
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
    assert (await new.ask("GET", "/v1/config", meshd_node="new", meshd_format=str(FORMAT))).status == 200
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


async def test_a_proxy_of_the_first_release_knows_no_revocation_lists(control: RunningControl) -> None:
    control.publish(reviews=snapshot("plain"))
    old, new = await registered_client(control, node="old"), await registered_client(control, node="new")

    async def bundles() -> list[str]:
        polls = [(old, {"meshd_node": "old"}), (new, {"meshd_node": "new", "meshd_format": str(FORMAT)})]
        answers = [await client.ask("GET", "/v1/config", **headers) for client, headers in polls]
        return [answer.headers.get(b"meshd-bundle").decode() for answer in answers]

    roots, same = await bundles()
    assert roots == same
    directory = control.state / "ca"
    (directory / "ca-crl.pem").write_text(make_crl(load_ca(directory)))
    assert control.authority.reload()
    # It would fetch the same roots again after every poll.
    reported, news = await bundles()
    assert (reported, news != roots) == (roots, True)
    listed, _ = await behind(control)
    assert [(each["name"], each["left_out"]) for each in listed] == [("old", ["revocation lists of the mesh's CA"])]


async def test_a_proxy_that_was_renewed_gets_everything(control: RunningControl) -> None:
    proxy = await registered_client(control, node="reviews-1")
    before = await proxy.ask("GET", "/v1/config", meshd_node="reviews-1")
    after = await proxy.ask("GET", "/v1/config", meshd_node="reviews-1", meshd_format=str(FORMAT))
    assert before.headers.get(b"etag") != after.headers.get(b"etag")
    await registered_client(control, node="reviews-1")
    again = await proxy.ask("GET", "/v1/config", meshd_node="reviews-1", meshd_format=str(FORMAT))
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
        await newer.ask("GET", "/v1/config", meshd_node="a", meshd_format=str(FORMAT))
        control.publish(reviews=with_subset("two"))
    assert [answer.status for answer in answers] == [304], "it asks again, and says what it reads"
    again = await older.ask("GET", "/v1/config", meshd_node="a", if_none_match=applied)
    assert {cluster.subset for cluster in (await configured(older, again, "a")).clusters} == {""}


@pytest.mark.parametrize("content", ["99", "99999999999999999999", "x", "-1", "0", ""])
@pytest.mark.slow
async def test_a_format_of_the_future_or_none_at_all(control: RunningControl, content: str) -> None:
    proxy = await registered_client(control, node="reviews-1")
    answer = await proxy.ask("GET", "/v1/config", meshd_node="reviews-1", meshd_format=content)
    clusters = (await configured(proxy, answer, "reviews-1")).clusters
    assert {cluster.subset for cluster in clusters} == {"v1" if content == "99" else ""}


async def test_findings_are_for_administrators(control: RunningControl) -> None:
    proxy = await registered_client(control, node="reviews-1")
    answer = await proxy.ask("GET", "/v1/findings", meshd_node="reviews-1")
    assert (answer.status, answer.code) == (403, "not_admin")
