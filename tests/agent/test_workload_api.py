"""A proxy whose identity is lent by its machine's agent: no token, no key of its own, and renewals by themselves."""

from __future__ import annotations

import logging
from pathlib import Path

import attrs
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from meshd.agent.svid_decoder import read_svids
from meshd.certs.spiffe.federation import read_federated_roots
from meshd.certs.workload_api.identities import KeyringSnapshot
from meshd.certs.workload_api.responses import issued_identities, x509_svids
from meshd.certs.x509.roots import TrustBundle
from meshd.control.ca.bans import IDENTITY, Ban
from meshd.errors import IdentityError
from meshd.net.timers import Timers
from tests.support.builders.pki import RATINGS, REVIEWS, make_ca, make_crl
from tests.support.fakes.workload_api import FakeKeyring
from tests.support.mesh.control import (
    TRUST_DOMAIN,
    FakeNodeAgent,
    Launch,
    RunningControl,
    WallClock,
    mark_of,
    snapshot,
)


@pytest.fixture
async def machine(control: RunningControl, clock: WallClock, nursery: trio.Nursery, timers: Timers) -> FakeNodeAgent:
    return FakeNodeAgent(control, clock, timers, nursery)


@pytest.mark.slow
async def test_joins_without_a_token_and_works_with_the_control_plane(
    control: RunningControl, launch: Launch, machine: FakeNodeAgent
) -> None:
    sidecar = launch(lender=machine.lender, namespace="default", service_account="reviews")
    await trio.sleep(1)
    assert sidecar.agent.status.ready, sidecar.agent.status.reason
    # Of two identities that it may have it takes the one that it was told to be.
    assert sidecar.agent.status.spiffe_id == REVIEWS
    assert [mark_of(each) for each in sidecar.applied] == ["one"]
    control.publish(reviews=snapshot("two"))
    await trio.sleep(1)
    assert mark_of(sidecar.applied[-1]) == "two"
    assert ("/v1/certificates", 200) not in control.counted


async def test_renewals_come_by_themselves(launch: Launch, machine: FakeNodeAgent) -> None:
    sidecar = launch(lender=machine.lender)
    await trio.sleep(1)
    first = sidecar.agent.identity.current
    machine.lend(RATINGS, REVIEWS)
    await trio.sleep(1)
    second = sidecar.agent.identity.current
    assert first is not None
    assert second is not None
    assert second.serial == machine.ring.snapshot.identities[first.spiffe_id].serial
    assert second.lent_by == machine.lender.path
    assert second.serial != first.serial


def logged(caplog: pytest.LogCaptureFixture) -> list[tuple[int, str]]:
    return [(each.levelno, each.message) for each in caplog.records if each.name == "meshd.agent.workload_api"]


@pytest.mark.slow
async def test_an_agent_that_goes_away_takes_nothing_with_it(
    launch: Launch, machine: FakeNodeAgent, caplog: pytest.LogCaptureFixture
) -> None:
    machine.lend(REVIEWS, ttl=1000)
    sidecar = launch(lender=machine.lender)
    await trio.sleep(1)
    machine.go()
    await trio.sleep(600)
    assert sidecar.agent.status.ready
    warning = (
        "the node agent of this machine is not renewing the certificate; the current one stays valid until it expires"
    )
    assert logged(caplog) == [(logging.WARNING, warning)] * 2
    assert machine.calls < 30
    await trio.sleep(600)
    assert not sidecar.agent.status.ready
    assert logged(caplog)[-1] == (
        logging.ERROR,
        "the certificate has expired, and the node agent of this machine provides no new one",
    )
    machine.away = False
    machine.lend(REVIEWS)
    await trio.sleep(10)
    assert sidecar.agent.status.ready


@pytest.mark.slow
async def test_an_agent_without_an_identity_for_us_is_asked_again(launch: Launch, machine: FakeNodeAgent) -> None:
    machine.ring.change(entries=())
    sidecar = launch(lender=machine.lender)
    await trio.sleep(60)
    assert (
        "has no identity for this process: the agent's log shows the process's attributes"
        in sidecar.agent.status.reason
    )
    machine.lend(REVIEWS)
    await trio.sleep(60)
    assert sidecar.agent.status.ready


@pytest.mark.slow
@pytest.mark.parametrize("problem", ["away", "of another name", "of another mesh"])
async def test_who_can_join_does_so_when_nothing_fitting_is_lent(
    control: RunningControl, launch: Launch, machine: FakeNodeAgent, problem: str
) -> None:
    if problem == "away":
        machine.away = True
    elif problem == "of another name":
        machine.lend(RATINGS)
    else:
        foreign = make_ca()
        machine.ring.change(
            bundles={TRUST_DOMAIN: TrustBundle.of(TRUST_DOMAIN, foreign.pem)},
            identities={name: foreign.issue(name) for name in (RATINGS, REVIEWS)},
        )
    sidecar = launch(control, lender=machine.lender, service_account="reviews")
    await trio.sleep(1)
    assert sidecar.agent.status.ready
    assert ("/v1/certificates", 200) in control.counted


@pytest.mark.slow
async def test_another_name_will_do_unless_one_was_asked_for(launch: Launch, machine: FakeNodeAgent) -> None:
    machine.lend(RATINGS)
    easy = launch(lender=machine.lender, service_account="reviews")
    strict = launch(lender=attrs.evolve(machine.lender, named=True), service_account="reviews", node="reviews-2")
    pinned = launch(lender=machine.lender, ca_hash="sha256:" + "0" * 64, node="reviews-3")
    await trio.sleep(5)
    assert easy.agent.status.spiffe_id == RATINGS
    assert f"has a different identity for this process: it is {RATINGS}" in strict.agent.status.reason
    assert "does not match the CA hash" in pinned.agent.status.reason


@pytest.mark.slow
async def test_which_of_several_is_taken_when_none_is_expected_is_told(
    launch: Launch, machine: FakeNodeAgent, caplog: pytest.LogCaptureFixture
) -> None:
    machine.lend(RATINGS, f"{RATINGS}-2")
    sidecar = launch(lender=machine.lender, service_account="reviews")
    await trio.sleep(5)
    assert sidecar.agent.status.spiffe_id == RATINGS
    (logged,) = [each for each in caplog.records if "none has the expected name" in each.message]
    assert logged.taken == RATINGS


async def test_whom_the_mesh_has_banned_stays_banned(
    control: RunningControl, launch: Launch, machine: FakeNodeAgent, clock: WallClock, tmp_path: Path
) -> None:
    sidecar = launch(lender=machine.lender, service_account="reviews", state_dir=tmp_path / "state")

    def banned() -> str:
        current = sidecar.agent.identity.current
        return "" if current is None else current.banned

    control.authority.bans.add(Ban(IDENTITY, RATINGS, clock()))
    assert control.authority.reload()
    with trio.fail_after(60):
        while not banned():  # noqa: ASYNC110 - on virtual time
            await trio.sleep(1)
        # The agent knows nothing of it.
        machine.lend(RATINGS, REVIEWS)
        await trio.sleep(1)
    assert banned() == RATINGS
    assert not (tmp_path / "state" / "identity.json").exists()


def answer(**changes: object) -> tuple[KeyringSnapshot, bytes]:
    ring = FakeKeyring(0.0)
    ring.change(**changes)
    return ring.snapshot, x509_svids(ring.snapshot, issued_identities(ring.snapshot, ring.snapshot.entries))


def test_what_the_api_says_is_read_as_the_library_writes_it() -> None:
    ca = make_ca()
    lists = make_crl(ca)
    partner = make_ca()
    own, foreign = TrustBundle(TRUST_DOMAIN, (ca.pem,), lists), TrustBundle("partner.example", (partner.pem,))
    held, message = answer(bundles={TRUST_DOMAIN: own, "partner.example": foreign})
    first, second = read_svids(message)
    wanted = held.identities["default/web"]
    assert (first.spiffe_id, first.chain_pem, first.key_pem) == (wanted.spiffe_id, wanted.chain_pem, wanted.key_pem)
    assert (first.not_before, first.not_after) == (int(wanted.not_before), int(wanted.not_after))
    assert first.serial == wanted.serial
    assert (second.bundle_pem, "".join(second.crl_pem.split())) == (ca.pem, "".join(lists.split()))
    assert read_federated_roots(first.foreign_pem) == {"partner.example": partner.pem}
    # A field of a later version: 15, a number; 16, four bytes.
    assert read_svids(b"\x78\x80\x01" + b"\x85\x01abcd" + message)[0] == first


ANSWER = answer()[1]


@pytest.mark.parametrize("cut", [0, 1, 2, 40, -1])
def test_what_cannot_be_read_is_refused(cut: int) -> None:
    with pytest.raises(IdentityError):
        read_svids(ANSWER[:cut])


@given(st.binary(max_size=200), st.integers(0, 900), st.integers(0, 255))
def test_what_is_broken_is_refused_in_words(data: bytes, at: int, byte: int) -> None:
    for message in (data, ANSWER[:at] + bytes((byte,)) + ANSWER[at + 1 :]):
        found, words = None, ""
        try:
            found = read_svids(message)
        except IdentityError as error:
            words = str(error)
        assert found or (" " in words and words.isprintable())
