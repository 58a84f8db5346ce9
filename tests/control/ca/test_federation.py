"""Other trust domains: whose roots are believed, from when on and how long."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import attrs
import pytest
import trio

from meshd.certs.spiffe.bundle import write_bundle
from meshd.certs.spiffe.federation import FederatedTrust, read_federated_roots
from meshd.config.kinds.mesh.config import CertificateData
from meshd.control.ca.federation import FIRST_RETRY_INTERVAL, Endpoint, FederatedDomains
from meshd.errors import ConnectionLost
from meshd.net import clock_jumps
from tests.support.builders.pki import REVIEWS, make_ca

FIRST, SECOND, OWN = make_ca("first"), make_ca("second"), make_ca("own")
URL = "https://other.example/bundle"
PUBLISHED = CertificateData(spiffeBundleUrl=URL, trustDomains=("other.example",))
GIVEN = CertificateData(pem=FIRST.pem, trustDomains=("other.example",))


@attrs.define
class Publisher:
    """What answers at every URL."""

    answer: bytes | None = None
    asked: list[tuple[float, Endpoint]] = attrs.field(factory=list)

    async def fetch(self, endpoint: Endpoint) -> bytes:
        self.asked.append((trio.current_time(), endpoint))
        if self.answer is None:
            raise ConnectionLost("nobody is there")
        return self.answer


@attrs.define
class RunningFederation:
    domains: FederatedDomains
    publisher: Publisher
    told: list[FederatedTrust]

    @property
    def roots(self) -> dict[str, str]:
        return dict(read_federated_roots(self.told[-1].foreign)) if self.told else {}


Start = Callable[..., RunningFederation]


@pytest.fixture
def make(tmp_path: Path, nursery: trio.Nursery) -> Start:
    def make(**ids: str) -> RunningFederation:
        publisher, reported = Publisher(), list[FederatedTrust]()
        endpoint_ids = {name.replace("_", "."): spiffe_id for name, spiffe_id in ids.items()}
        domains = FederatedDomains(
            tmp_path / "domains", "cluster.local", endpoint_ids, publisher.fetch, reported.append
        )
        nursery.start_soon(domains.run)
        return RunningFederation(domains, publisher, reported)

    return make


async def test_roots_that_are_given_count_at_once(autojump_clock: object, make: Start) -> None:
    federation = make()
    federation.domains.adopt(
        (GIVEN, CertificateData(pem=SECOND.pem, trustDomains=("other.example",)), CertificateData(OWN.pem))
    )
    assert federation.roots == {"other.example": FIRST.pem + SECOND.pem}
    assert federation.told[-1].roots == (OWN.pem,), "who names no domain means the mesh's own"
    federation.domains.adopt((CertificateData(pem=FIRST.issue(REVIEWS).chain_pem, trustDomains=("other.example",)),))
    assert federation.roots == {}, "a workload vouches for nobody"


async def test_a_published_bundle_is_kept_fresh(
    autojump_clock: object, make: Start, caplog: pytest.LogCaptureFixture
) -> None:
    federation = make()
    federation.domains.adopt((PUBLISHED,))
    await trio.sleep(2.5 * FIRST_RETRY_INTERVAL)
    assert len(federation.publisher.asked) == 3
    assert [vars(each)["error"] for each in caplog.records] == ["nobody is there"], "once, not for each try"
    assert [each.message for each in federation.domains.findings] == [
        "the roots of other.example cannot be fetched: nobody is there"
    ]
    federation.publisher.answer = write_bundle([FIRST.pem], 1, refresh=60)
    await trio.sleep(FIRST_RETRY_INTERVAL)
    assert federation.roots == {"other.example": FIRST.pem}
    assert federation.domains.findings == ()
    key = {"kty": "EC", "kid": "1", "use": "jwt-svid"}
    federation.publisher.answer = write_bundle([SECOND.pem], 2, refresh=60, tokens=[key])
    await trio.sleep(60)
    assert federation.roots == {"other.example": SECOND.pem}
    assert federation.told[-1].tokens == (("other.example", '{"keys":[{"kid":"1","kty":"EC"}]}'),)
    federation.publisher.answer = None
    await trio.sleep(3600)
    assert federation.roots == {"other.example": SECOND.pem}, "the last one stays in force"

    again = make()
    again.domains.adopt((PUBLISHED,))
    assert again.roots == {"other.example": SECOND.pem}, "from disk"
    again.publisher.answer = write_bundle([], 3)
    await trio.sleep(60)
    assert again.roots == {}, "all was taken back"
    again.domains.adopt(())
    asked = len(again.publisher.asked)
    await trio.sleep(3600)
    assert len(again.publisher.asked) == asked


async def test_an_endpoint_proves_itself_by_the_roots_that_it_published(autojump_clock: object, make: Start) -> None:
    """SPIFFE Federation, section 5.2.2.4."""
    server = "spiffe://other.example/bundles"
    federation = make(other_example=server)
    federation.publisher.answer = write_bundle([SECOND.pem], 1, refresh=60)
    federation.domains.adopt((PUBLISHED, GIVEN))
    await trio.sleep(70)
    assert [each.roots for _, each in federation.publisher.asked] == [FIRST.pem, SECOND.pem]
    assert {each.spiffe_id for _, each in federation.publisher.asked} == {server}
    assert federation.roots == {"other.example": SECOND.pem}, "the first roots have done their work"


async def test_an_endpoint_that_nobody_can_judge_is_not_asked(autojump_clock: object, make: Start, caplog) -> None:
    federation = make(other_example="spiffe://other.example/bundles")
    federation.domains.adopt((PUBLISHED,))
    await trio.sleep(1)
    assert federation.publisher.asked == []
    (reported,) = caplog.records
    assert "add the first roots of other.example to caCertificates as pem" in vars(reported)["error"]


async def test_the_roots_are_fetched_again_after_a_sleep_of_the_machine(autojump_clock, nursery, make):
    nursery.start_soon(clock_jumps.watch, lambda: trio.current_time() + 86400 * (trio.current_time() > 5))
    federation = make()
    federation.domains.adopt((PUBLISHED,))
    for number, root in enumerate((FIRST, SECOND)):
        federation.publisher.answer = write_bundle([root.pem], number, refresh=3600)
        await trio.sleep(5)
    assert (federation.roots, len(federation.publisher.asked)) == ({"other.example": SECOND.pem}, 2)


@pytest.mark.parametrize("restarts", [False, True])
async def test_only_a_new_first_root_replaces_the_downloaded_ones(autojump_clock, make, restarts):
    federation = make(other_example="spiffe://other.example/bundles")
    federation.publisher.answer = write_bundle([SECOND.pem], 1)
    federation.domains.adopt((PUBLISHED, GIVEN))
    await trio.sleep(1)
    for given, trusted in (((GIVEN,), SECOND), ((), SECOND), ((attrs.evolve(GIVEN, pem=OWN.pem),), OWN)):
        federation = make(other_example="spiffe://other.example/bundles") if restarts else federation
        federation.domains.adopt((*given, PUBLISHED))
        assert federation.roots == {"other.example": trusted.pem}


async def test_a_bundle_that_was_saved_without_its_first_roots_stays(autojump_clock, make, tmp_path):
    """meshd up to 0.2.0 did not save them."""
    federation = make(other_example="spiffe://other.example/bundles")
    federation.publisher.answer = write_bundle([SECOND.pem], 1)
    federation.domains.adopt((PUBLISHED, GIVEN))
    await trio.sleep(1)
    [first_roots] = tmp_path.glob("domains/*.pem")
    first_roots.unlink()

    restarted = make(other_example="spiffe://other.example/bundles")
    restarted.domains.adopt((PUBLISHED, GIVEN))
    assert restarted.roots == {"other.example": SECOND.pem}
    assert first_roots.read_text() == FIRST.pem


async def test_a_hung_endpoint_does_not_delay_the_next_fetch_of_another(autojump_clock, make):
    federation = make()

    async def fetch(endpoint):
        if endpoint.url != URL:
            await trio.sleep_forever()
        return await federation.publisher.fetch(endpoint)

    federation.domains.fetch = fetch
    federation.domains.adopt((PUBLISHED, CertificateData(spiffeBundleUrl="https://a.test/", trustDomains=("a.test",))))
    for root in (FIRST, SECOND):
        federation.publisher.answer = write_bundle([root.pem], 1, refresh=10)
        await trio.sleep(11)
        assert federation.roots == {"other.example": root.pem}


async def test_a_domain_with_too_many_roots_displaces_no_other(autojump_clock, make, monkeypatch):
    monkeypatch.setattr("meshd.control.ca.federation.MAX_PEM_SIZE", len(SECOND.pem + OWN.pem) + 100)
    federation = make()
    federation.domains.adopt((GIVEN, CertificateData(pem=SECOND.pem + OWN.pem, trustDomains=("a.test",))))
    assert federation.roots == {"other.example": FIRST.pem}
    assert "the roots of a.test are ignored" in federation.domains.findings[0].message
