"""docs/develop/life-of-a-certificate.md, from the first token to the last root, on virtual time."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio
import trio.testing
from attrs import evolve as attrs_evolve

from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.ca_keys import make_root
from meshd.control.ca.bans import IDENTITY, Ban, Bans
from meshd.disk import files
from meshd.errors import StartError
from meshd.testing import Mesh, open_mesh
from tests.journeys.bookinfo import (
    MINUTE,
    REVIEWS_URL,
    TEN_MINUTES,
    ask_as,
    call_reviews,
    cut_between_sidecars,
    page_and_reviews,
    root_counts,
    seen_certificate,
)
from tests.support.builders.pki import load_ca, make_ca, make_crl
from tests.support.builders.resources import app_policy, mesh_config
from tests.support.mesh.control_client import audit_lines

pytestmark = pytest.mark.slow


DAY = 24 * 60 * MINUTE


def serials(mesh: Mesh) -> dict[str, str]:
    """The serial number of the certificate that each workload shows now."""
    return {each.name: each.proxy.identity.serial for each in mesh.workloads}


# The first one.


async def test_identity_is_what_the_token_says(mesh: Mesh) -> None:
    page = await page_and_reviews(mesh)
    identity = page.proxy.identity
    assert identity is not None
    assert identity.spiffe_id == "spiffe://cluster.local/ns/default/sa/productpage"
    # Valid for a day, and dated back for machines whose clocks are an hour behind.
    assert identity.not_after == pytest.approx(mesh.wall_clock() + DAY, abs=5)
    assert identity.not_before == pytest.approx(mesh.wall_clock() - DAY / 20, abs=5)
    issued = [row for row in audit_lines(mesh.control.state) if row["event"] == "certificate_issued"]
    assert {row["identity"] for row in issued} >= {identity.spiffe_id}
    assert identity.serial in {row["serial"] for row in issued}


async def test_a_token_is_worth_one_join(mesh: Mesh) -> None:
    page = await page_and_reviews(mesh)
    text = (mesh.directory / "control" / "audit.log").read_text()
    assert "meshd1." not in text, "tokens are never written down"
    used = mesh.control.token("productpage")
    with_token(mesh, used)
    await mesh.service("first", account="productpage")
    with pytest.raises(StartError, match="used already"):
        await mesh.service("second", account="productpage")
    assert page.proxy.status.ready


async def test_a_token_expires(mesh: Mesh) -> None:
    old = mesh.control.token("late", ttl=600)
    await mesh.sleep(601)
    with_token(mesh, old)
    with pytest.raises(StartError, match="expired"):
        await mesh.service("late")
    refused = [row for row in audit_lines(mesh.control.state) if row["event"] == "certificate_refused"]
    assert refused
    assert old not in json.dumps(refused)


async def test_a_token_is_for_one_identity(mesh: Mesh) -> None:
    with_token(mesh, mesh.control.token("somebody"))
    with pytest.raises(StartError, match="somebody"):
        await mesh.service("somebody-else")


async def test_another_mesh_is_not_believed(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    async with open_mesh(directory=tmp_path) as mesh:
        access = mesh.control.access
        root = make_root("cluster.local", mesh.wall_clock()).certificate_pem
        mesh.control.access = lambda *who: attrs_evolve(access(*who), trust_bundle=root)  # type: ignore[method-assign]
        with pytest.raises(StartError):
            await mesh.service("misled")


def with_token(mesh: Mesh, token: str) -> None:
    """Every proxy that starts from now on shows this token."""
    access = mesh.control.access
    mesh.control.access = lambda *who: attrs_evolve(access(*who), token=token)  # type: ignore[method-assign]


# Renewal.


async def test_rotation_at_half_life_under_traffic(autojump_clock: trio.testing.MockClock) -> None:
    async with open_mesh(certificate_ttl=TEN_MINUTES) as mesh:
        await page_and_reviews(mesh)
        before = serials(mesh)
        await call_reviews(mesh)
        shown = seen_certificate(mesh)
        # Its life began two minutes ago, so half of it is over in four, give or take a hundredth.
        while mesh.now() < 4 * MINUTE - 10:
            await mesh.sleep(10)
            await call_reviews(mesh)
        assert serials(mesh) == before, "not before half of its life"
        while mesh.now() < 4 * MINUTE + 15:
            await mesh.sleep(1)
            await call_reviews(mesh)
        after = serials(mesh)
        assert all(after[name] != before[name] for name in before)
        # Connections made with the old one live on; the next handshake shows the new one.
        assert seen_certificate(mesh) == shown
        cut_between_sidecars(mesh)
        await call_reviews(mesh)
        assert seen_certificate(mesh) != shown
        # Two lives later all is well.
        for _ in range(20):
            await mesh.sleep(MINUTE)
            cut_between_sidecars(mesh)
            await call_reviews(mesh)
            assert {workload.proxy.status.certificate for workload in mesh.workloads} <= {"fresh", "due"}


async def test_no_request_fails_while_certificates_are_short_lived(autojump_clock: trio.testing.MockClock) -> None:
    async with open_mesh(certificate_ttl=60) as mesh:
        await page_and_reviews(mesh)
        shown = set()
        until = mesh.now() + 120

        async def caller() -> None:
            while mesh.now() < until:
                await call_reviews(mesh)
                shown.add(seen_certificate(mesh))
                await mesh.sleep(0.5)

        async def cut_idle_connections() -> None:
            # In between requests, so that the next ones must shake hands.
            await mesh.sleep(0.1)
            while mesh.now() < until:
                cut_between_sidecars(mesh)
                await mesh.sleep(10)

        async with trio.open_nursery() as callers:
            callers.start_soon(cut_idle_connections)
            for _ in range(4):
                callers.start_soon(caller)
        assert len(shown) >= 5
        issued = [
            row
            for row in audit_lines(mesh.control.state)
            if row["event"] == "certificate_issued" and row["identity"].endswith("/productpage")
        ]
        assert len(issued) >= 5


async def test_an_expired_certificate_is_never_shown(autojump_clock: trio.testing.MockClock) -> None:
    async with open_mesh(certificate_ttl=TEN_MINUTES) as mesh:
        page = await page_and_reviews(mesh)
        await call_reviews(mesh)
        await mesh.control.kill()
        await mesh.sleep(500)
        assert page.proxy.status.certificate == "alarm"
        await call_reviews(mesh)
        await mesh.sleep(200)
        assert page.proxy.status.certificate == "expired"
        assert "not valid at this time" in page.proxy.unready()
        # No handshake succeeds any more: what still works are connections made in time.
        cut_between_sidecars(mesh)
        answer = await mesh.call("productpage", "GET", REVIEWS_URL)
        assert (answer.status, answer.served_by) == (503, "")
        # The token is used, but the latest key gets a new certificate.
        await mesh.control.restart()
        await mesh.sleep(60)
        await mesh.settled()
        await call_reviews(mesh)


# Roots.


async def test_a_new_root_is_trusted_before_it_signs(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    """Two roots: trusted everywhere first, then one signs, and nobody is ever without trust."""
    async with open_mesh(directory=tmp_path, certificate_ttl=TEN_MINUTES) as mesh:
        await page_and_reviews(mesh)
        await call_reviews(mesh)
        control = tmp_path / "control"
        second = make_root("cluster.local", mesh.wall_clock())
        # First: trusted.
        files.write(control / "roots" / "second.pem", second.certificate_pem.encode())
        mesh.control.program.reload()
        await mesh.sleep(40)
        assert root_counts(mesh) == {2}
        await call_reviews(mesh)
        # Then: it signs. The control plane shows a certificate of the new root, to agents that trust it already.
        await mesh.control.kill()
        files.write(control / "ca" / "root.pem", second.certificate_pem.encode())
        files.write(control / "ca" / "key.pem", second.key_pem.encode())
        await mesh.control.restart()
        await mesh.settled()
        newcomer = await mesh.service("newcomer")
        identity = newcomer.sidecar.identity
        assert identity is not None
        # Signed by different roots, they believe each other both ways.
        assert (await mesh.call("newcomer", "GET", REVIEWS_URL)).status == 200
        assert (await mesh.call("productpage", "GET", "http://newcomer:9080/")).status == 200
        for _ in range(11):
            await mesh.sleep(MINUTE)
            cut_between_sidecars(mesh)
            await call_reviews(mesh)
        # At last: the old one is forgotten.
        for path in old_roots(control / "roots", second.certificate_pem):
            path.unlink()
        mesh.control.program.reload()
        await mesh.sleep(40)
        assert root_counts(mesh) == {1}
        cut_between_sidecars(mesh)
        await mesh.sleep(10)
        await call_reviews(mesh)


async def test_who_was_revoked_is_refused_on_both_sides(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    async with open_mesh(directory=tmp_path) as mesh:
        await page_and_reviews(mesh)
        await call_reviews(mesh)
        ca = load_ca(tmp_path / "control" / "ca")
        for name, wait, why in (("reviews", 10, "has been revoked"), ("productpage", 10, "UC")):
            # A revoked proxy gets no newer list, so the previous revocation must end first.
            (tmp_path / "control" / "ca" / "ca-crl.pem").write_text(make_crl(ca, now=mesh.wall_clock()))
            await mesh.sleep(90)
            identity = mesh.workload(name).proxy.identity
            assert identity is not None
            (tmp_path / "control" / "ca" / "ca-crl.pem").write_text(make_crl(ca, identity, now=mesh.wall_clock()))
            await mesh.sleep(wait)
            cut_between_sidecars(mesh)
            answer = await mesh.call("productpage", "GET", REVIEWS_URL)
            assert answer.status == 503, name
            assert why in answer.reason
        # A list that cannot be used takes nobody back, nor does it let anybody in again.
        (tmp_path / "control" / "ca" / "ca-crl.pem").write_text(make_crl(make_ca(), now=mesh.wall_clock()))
        await mesh.sleep(10)
        assert (await mesh.call("productpage", "GET", REVIEWS_URL)).status == 503
        (tmp_path / "control" / "ca" / "ca-crl.pem").write_text(make_crl(ca, now=mesh.wall_clock()))
        await mesh.sleep(90)
        await call_reviews(mesh)


def old_roots(directory: Path, kept: str) -> list[Path]:
    return [path for path in directory.glob("*.pem") if path.read_text().strip() != kept.strip()]


@pytest.mark.undisturbed(reason="it has two meshes")
async def test_a_stranger_with_another_meshs_certificate(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """Equal names, another CA: refused by both sides."""
    async with open_mesh(directory=tmp_path / "one") as mesh:
        page = await page_and_reviews(mesh)
        async with open_mesh(directory=tmp_path / "two") as other:
            impostor = (await other.service("productpage")).sidecar.identity
            assert impostor is not None
            own = page.proxy.identity
            assert own is not None
            assert impostor.spiffe_id == own.spiffe_id
            page.proxy.program.proxy.parts.credentials.identity.current = impostor
            answer = await mesh.call("productpage", "GET", REVIEWS_URL)
            assert (answer.status, answer.served_by) == (503, "")
            assert mesh.services["reviews"].requests == []


# Taken back.


@pytest.mark.parametrize("who", ["productpage", pytest.param("reviews", marks=pytest.mark.slow)])
async def test_who_is_banned_is_out_within_seconds_and_back_when_let_in(mesh: Mesh, who: str) -> None:
    await page_and_reviews(mesh)
    await call_reviews(mesh)
    identity = mesh.workload(who).proxy.identity
    assert identity is not None
    inbound = mesh.workload("reviews").inbound
    assert [wire for wire in mesh.wires() if wire.server.local == inbound]
    bans = Bans(mesh.control.state / "bans", mesh.wall_clock)
    bans.add(Ban(IDENTITY, identity.spiffe_id, mesh.wall_clock(), "stolen"))
    await mesh.sleep(10)
    assert not [wire for wire in mesh.wires() if wire.server.local == inbound], "what was open has ended"
    refused = await mesh.call("productpage", "GET", REVIEWS_URL)
    assert refused.status == 503
    bans.remove(IDENTITY, identity.spiffe_id)
    await mesh.sleep(30)
    await call_reviews(mesh)


# Other trust domains.

SHOP = "spiffe://other.example/ns/web/sa/shop"


async def test_workloads_of_another_trust_domain_come_in_by_its_roots(mesh: Mesh) -> None:
    await page_and_reviews(mesh)
    theirs = make_ca("theirs", not_before=mesh.wall_clock() - DAY)
    home = (mesh.control.state / "ca" / "root.pem").read_text()

    def of(spiffe_id: str) -> Identity:
        return theirs.issue(spiffe_id, not_before=mesh.wall_clock() - 60, bundle_pem=home)

    assert await ask_as(mesh, of(SHOP)) == "refused"
    settings = mesh_config(json.dumps({"caCertificates": [{"trustDomains": ["other.example"], "pem": theirs.pem}]}))
    rules = "rules: [{from: [{source: {principals: [other.example/ns/web/sa/shop]}}]}]"
    await mesh.apply(settings, app_policy("AuthorizationPolicy", "reviews", rules))
    await mesh.sleep(1)
    assert await ask_as(mesh, of(SHOP)) == "HTTP/1.1 200 OK"
    assert await ask_as(mesh, of("spiffe://other.example/ns/web/sa/else")) == "HTTP/1.1 403 Forbidden"
    # Their authority says nothing of this mesh's workloads.
    assert await ask_as(mesh, of("spiffe://cluster.local/ns/default/sa/productpage")) == "refused"
    page = mesh.workload("productpage").proxy.identity
    assert page is not None
    assert "# spiffe://other.example" in page.foreign_pem
