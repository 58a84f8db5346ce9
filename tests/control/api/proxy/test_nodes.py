"""What a machine's agent is told and given."""

from __future__ import annotations

import json
import time

import pytest
import trio
from cryptography.x509 import DNSName, SubjectAlternativeName
from trio.testing import MockClock

from meshd.certs.x509.crypto import describe, load_certificates, make_key_and_request
from meshd.config.extensions.workload_identity import ProcessSelectors, WorkloadIdentity
from meshd.config.model.resource import NamedResource
from meshd.control.api.proxy.nodes import Identities
from meshd.control.ca.bans import IDENTITY, NODE, Ban
from meshd.net.token_bucket import Buckets, Rate
from meshd.protocol.messages.node import MAX_CERTIFICATE_BATCH
from tests.support.mesh.control import RunningControl
from tests.support.mesh.control_client import Client, audit_lines, machine_client

ENTRIES = "/v1/node/entries"


def named(*names: str, nodes: tuple[str, ...] = ("*",), dns: tuple[str, ...] = ()) -> Identities:
    selectors = ProcessSelectors(users=("u",))
    specs = {name: WorkloadIdentity(name, nodes, selectors, dnsNames=dns) for name in names}
    return tuple(NamedResource("WorkloadIdentity", "shop", name, spec) for name, spec in specs.items())


async def test_a_machine_hears_at_once_what_changes_for_it(
    control: RunningControl, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    control.publish_identities(*named("a"))
    web = machine_client(control, "web-1")
    first = await web.ask("GET", ENTRIES)
    assert [each["name"] for each in first.json["entries"]] == ["shop/a"]
    assert first.headers.get(b"meshd-bundle").decode() == control.authority.bundle.version
    etag = first.headers.get(b"etag").decode()
    started = trio.current_time()

    async def change() -> None:
        await trio.sleep(5)
        control.publish_identities(*named("a"), *named("b", nodes=("db-1",)))
        await trio.sleep(3)
        control.publish_identities(*named("a", "c"))

    nursery.start_soon(change)
    second = await web.ask("GET", ENTRIES, if_none_match=etag, prefer="wait=30")
    assert [each["name"] for each in second.json["entries"]] == ["shop/a", "shop/c"]
    assert trio.current_time() - started == pytest.approx(8, abs=0.1)
    etag = second.headers.get(b"etag").decode()
    assert (await web.ask("GET", ENTRIES, if_none_match=etag, prefer="wait=30")).status == 304
    assert trio.current_time() - started == pytest.approx(18, abs=0.1), "only a new request shows that it runs"

    (row,) = control.workloads.rows()
    assert (row.name, row.kind, row.status, row.applied) == ("web-1", "agent", "SYNCED", etag.strip('"'))
    control.authority.bans.add(Ban(NODE, "web-1", 0.0, "stolen"))
    (row,) = control.workloads.rows()
    assert (row.status, "stolen" in row.reason) == ("STALE", True)
    control.authority.bans.remove(NODE, "web-1")
    control.publish_identities()
    assert control.workloads.rows()[0].status == "STALE"

    control.identities = None
    assert (await web.ask("GET", ENTRIES)).code == "not_ready"


async def test_certificates_are_for_entries_of_the_machine(control: RunningControl) -> None:
    control.publish_identities(*named("a", dns=("a.example.com",)), *named("b", nodes=("db-1",)))
    asked = [{"entry": f"shop/{name}", "csr": make_key_and_request().csr_pem} for name in ("a", "b", "c")]
    answer = await machine_client(control, "web-1").ask("POST", "/v1/node/certificates", {"requests": asked})
    got, *refused = answer.json["certificates"]
    assert describe(got["chain"])[0].spiffe_id == "spiffe://cluster.local/ns/shop/sa/a"
    (leaf,) = load_certificates(got["chain"])
    names = leaf.extensions.get_extension_for_class(SubjectAlternativeName).value
    assert names.get_values_for_type(DNSName) == ["a.example.com"]
    assert ["for the machine 'web-1'" in each["refused"] for each in refused] == [True, True]
    lines = audit_lines(control.state)
    assert [(line["event"], line["by"], line["node"]) for line in lines] == [
        ("certificate_issued", "entry shop/a", "web-1"),
        ("certificate_refused", "entry shop/b", "web-1"),
        ("certificate_refused", "entry shop/c", "web-1"),
    ]
    many = {"requests": asked[:1] * (MAX_CERTIFICATE_BATCH + 1)}
    assert (await machine_client(control, "web-1").ask("POST", "/v1/node/certificates", many)).status == 400


async def test_tokens_are_too(control: RunningControl) -> None:
    control.publish_identities(*named("a"))
    answer = await machine_client(control, "web-1").ask(
        "POST", "/v1/node/jwt", {"entry": "shop/a", "audiences": ["db"]}
    )
    assert answer.json["expires_at"] - time.time() == pytest.approx(300, abs=10)
    for asked, status in (
        ({"entry": "shop/b", "audiences": ["db"]}, 403),
        ({"entry": "shop/a", "audiences": []}, 400),
        ({"entry": "shop/a", "audiences": ["a\nb"]}, 400),
    ):
        assert (await machine_client(control, "web-1").ask("POST", "/v1/node/jwt", asked)).status == status
    (line,) = audit_lines(control.state)
    assert (line["event"], line["audiences"], line["by"]) == ("token_issued", "db", "entry shop/a")
    assert answer.json["token"] not in json.dumps(line)
    everybody = await Client(control).ask("GET", "/v1/jwks")
    assert everybody.body.decode() == control.jwt.jwks
    control.authority.bans.add(Ban(IDENTITY, "spiffe://cluster.local/ns/shop/sa/a", 0.0))
    assert (
        await machine_client(control, "web-1").ask("POST", "/v1/node/jwt", {"entry": "shop/a", "audiences": ["db"]})
    ).status == 403
    control.workloads._token_rates = Buckets(Rate(0.001, 1))
    web = machine_client(control, "web-1")
    assert [(await web.ask("POST", "/v1/node/jwt", asked | {"audiences": ["db"]})).status for _ in "12"] == [403, 429]


async def test_thousands_of_machines_are_told_quickly(control: RunningControl) -> None:
    """What is the same is not made again for each question."""
    control.publish_identities(*named(*(f"a{number}" for number in range(300))))
    web = machine_client(control, "web-1")
    first = await web.ask("GET", ENTRIES)
    control.publish_identities(*(control.identities or ()))
    again = await web.ask("GET", ENTRIES, if_none_match=first.headers.get(b"etag").decode())
    assert again.status == 304


async def test_a_machine_that_is_banned_during_its_request_gets_no_certificate(control, monkeypatch) -> None:
    control.publish_identities(*named("a"))
    bans, ban = control.authority.bans, Ban(NODE, "web-1", 0.0)
    monkeypatch.setattr("meshd.control.api.proxy.nodes.audit_certificate", lambda *_, **__: bans.add(ban))
    requests = [{"entry": "shop/a", "csr": make_key_and_request().csr_pem}]
    answer = await machine_client(control, "web-1").ask("POST", "/v1/node/certificates", {"requests": requests})
    assert "banned" in answer.json["certificates"][0]["refused"]
