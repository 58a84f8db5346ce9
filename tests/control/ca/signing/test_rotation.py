"""One root after another, on the files of a state directory, with no control plane or several."""

from __future__ import annotations

import json
import time
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from meshd.certs.authority import Subject
from meshd.certs.spiffe.federation import FederatedTrust
from meshd.certs.x509.ca_keys import CaMaterial
from meshd.certs.x509.crypto import load_certificates, verify_path
from meshd.control.ca.authority import Authority, RevocationLists, open_authority
from meshd.control.ca.signing.roots import OwnCa, Roots
from meshd.control.ca.signing.rotation import (
    PROPAGATION_TIME,
    REPORT_TTL,
    ProxiesWithoutRoot,
    Report,
    Reports,
    RootRotation,
    RotationRefused,
    RotationSteps,
)
from meshd.control.discovery import JOIN_FILE
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.net import clock_jumps
from tests.support.builders.pki import REVIEWS, key_to_pem, load_ca, make_ca, make_crl
from tests.support.fakes.authorities import StaticSource
from tests.support.fakes.disk import disk_full
from tests.support.fakes.process import ManualClock

DAY = 86400.0


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(time.time())


def open_at(state: Path, clock: ManualClock, plugin: CaMaterial | None = None) -> Authority:
    return open_authority(
        state,
        "cluster.local",
        clock,
        plugin=plugin and StaticSource(plugin),
        lists=RevocationLists(state / "ca" / "ca-crl.pem", clock),
    )


def steps_at(state: Path, clock: ManualClock, name: str = "") -> RotationSteps:
    return RotationSteps(OwnCa(state, "cluster.local", clock), Roots(state, clock), Reports(state, clock, name))


def test_two_control_planes_follow(tmp_path: Path, clock: ManualClock) -> None:
    one, two = open_at(tmp_path, clock), open_at(tmp_path, clock)
    steps = steps_at(tmp_path, clock)
    before = one.make_identity(Subject(REVIEWS))
    with pytest.raises(RotationRefused, match="no root is prepared"):
        steps.activate()
    steps.prepare()
    with pytest.raises(RotationRefused, match="a root was already prepared at"):
        steps.prepare()
    for each in (one, two):
        assert each.changed()
        assert each.reload()
        assert (len(each.bundle.roots), each.pin) == (2, one.pin)
    assert one.bundle.version == two.bundle.version
    steps.activate()
    for each in (one, two):
        assert each.reload()
        assert not each.changed()
    assert one.pin == two.pin == open_at(tmp_path, clock).pin
    # Who trusts one of them believes both.
    after = two.make_identity(Subject(REVIEWS))
    old, new = reversed([load_certificates(root) for root in two.bundle.roots])
    assert load_certificates(before.bundle_pem) == old
    assert verify_path(load_certificates(after.chain_pem), old) == old[0]
    assert verify_path(load_certificates(after.chain_pem), new) == new[0]
    with pytest.raises(RotationRefused, match="may be in use until"):
        steps.forget()
    clock.now += 1.1 * DAY
    assert len(steps.forget()) == 1
    assert one.reload()
    assert (len(one.bundle.roots), one.make_identity(Subject(REVIEWS)).chain_pem.count("BEGIN")) == (1, 1)
    with pytest.raises(RotationRefused, match="there is no old root"):
        steps.forget()


def test_proxies_that_do_not_trust_it_yet_are_named(tmp_path: Path, clock: ManualClock) -> None:
    open_at(tmp_path, clock)
    steps = steps_at(tmp_path, clock)
    files.write(tmp_path / "nodes.json", json.dumps([{"name": "reviews-1"}]).encode())
    name = steps.prepare().name
    with pytest.raises(RotationRefused, match=r"do not trust the new root yet: reviews-1\. Wait"):
        steps.activate()
    one, two = (Reports(tmp_path, clock, name) for name in ("one", "two"))
    one.write(Report(roots=(name,), lacking=ProxiesWithoutRoot.of(f"ratings-{number:02}" for number in range(23))))
    with pytest.raises(RotationRefused, match=r"ratings-00, ratings-01, .*, ratings-19 and 3 others. Wait"):
        steps.activate()
    one.write(Report(roots=(name,)))
    two.write(Report())
    with pytest.raises(RotationRefused, match=r"proxies that have not received it yet\. Wait"):
        steps.activate()
    # One that has ended is not waited for, but it is when nobody else can tell.
    clock.now += REPORT_TTL + 1
    one.write(Report(roots=(name,)))
    one.end()
    assert steps.reports.read() == ((Report(roots=(name,)),), False)
    steps.activate()


@pytest.mark.parametrize("after", [1, 2, 3])
def test_whoever_is_ended_while_the_key_is_replaced_leaves_something_that_signs(
    tmp_path: Path, clock: ManualClock, after: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = open_at(tmp_path, clock)
    pin = running.pin
    steps = steps_at(tmp_path, clock)
    steps.prepare()
    write, done = files.write, []

    def ended(path: Path, data: bytes) -> None:
        if path.parent.name == "ca":
            if len(done) == after:
                raise KeyboardInterrupt
            done.append(path)
        write(path, data)

    monkeypatch.setattr(files, "write", ended)
    monkeypatch.setattr(OwnCa, "remove_successor", lambda _: (_ for _ in ()).throw(KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        steps.activate(force=True)
    monkeypatch.undo()
    assert running.reload()
    assert (running.pin == pin) == (after == 1)
    assert open_at(tmp_path, clock).pin == running.pin
    if after == 1:
        steps.activate(force=True)
    else:
        steps.prepare()


def test_revocation_lists_of_an_old_root_count_as_long_as_it_is_trusted(tmp_path: Path, clock: ManualClock) -> None:
    authority = open_at(tmp_path, clock)
    somebody = authority.make_identity(Subject(REVIEWS))
    crl = tmp_path / "ca" / "ca-crl.pem"
    crl.write_text(make_crl(load_ca(tmp_path / "ca"), somebody))
    steps = steps_at(tmp_path, clock)
    steps.prepare()
    steps.activate(force=True)
    authority = open_at(tmp_path, clock)
    assert authority.bundle.revocations.count("BEGIN") == 1
    text = crl.read_text()
    crl.write_text("")
    authority.reload()
    assert authority.bundle.revocations
    crl.write_text(text)
    steps.forget(force=True)
    authority.reload()
    assert (authority.bundle.revocations, authority.unsent) == ("", ("", ""))
    assert not open_at(tmp_path, clock).bundle.revocations


def test_another_authority_of_the_users_waits_until_its_root_is_trusted(tmp_path: Path, clock: ManualClock) -> None:
    """And a root of the mesh's own, which has signed before, vouches for the first."""
    own = open_at(tmp_path, clock)
    first, second = make_ca("first"), make_ca("second")
    authority = open_at(tmp_path, clock, CaMaterial(first.pem, key_to_pem(first.key)))
    chain = load_certificates(authority.make_identity(Subject(REVIEWS)).chain_pem)
    assert verify_path(chain, load_certificates(own.bundle.pem))
    other = authority._make(CaMaterial(second.pem, key_to_pem(second.key)))
    assert authority.offer(other)
    assert authority.signer is not other
    assert authority.reload()
    assert len(authority.bundle.roots) == 3
    authority.activate()
    assert authority.signer is other
    chain = load_certificates(authority.make_identity(Subject(REVIEWS)).chain_pem)
    assert verify_path(chain, load_certificates(own.bundle.pem))


def test_a_root_that_has_ended_is_followed_by_hand(tmp_path: Path, clock: ManualClock) -> None:
    """No control plane has run in the last two of its ten years."""
    old = open_at(tmp_path, clock).pin
    clock.now += 3651 * DAY
    with pytest.raises(ConfigError, match=r"has expired: .*`meshd ca rotate activate --force` create a new one"):
        open_at(tmp_path, clock)
    steps = steps_at(tmp_path, clock)
    steps.prepare()
    steps.activate(force=True)
    assert open_at(tmp_path, clock).pin != old


def test_a_full_disk_delays_a_change_of_roots(
    tmp_path: Path, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = open_at(tmp_path, clock)
    old, steps = authority.pin, steps_at(tmp_path, clock)
    steps.prepare()
    steps.activate(force=True)

    with monkeypatch.context() as patched:
        patched.setattr(files, "write", disk_full)
        authority.reload()
        assert authority.pin == old
        assert "No space left" in authority.problem
    assert authority.changed()
    assert authority.reload()
    assert (authority.pin == old, authority.problem) == (False, "")


def test_a_root_that_signs_in_a_moment_is_not_taken_for_an_old_one(tmp_path: Path, clock: ManualClock) -> None:
    """A control plane that runs has not looked yet."""
    running = open_at(tmp_path, clock)
    steps = steps_at(tmp_path, clock)
    steps_at(tmp_path, clock, "one").reports.write(Report(source="own", root=running.root))
    name = steps.prepare().name
    steps.activate(force=True)
    assert steps.signing == name
    with pytest.raises(RotationRefused, match="still signs with another root"):
        steps.forget(force=True)


@pytest.mark.parametrize("jump", [0, -60])
def test_the_connections_of_a_removed_root_end_once_also_if_the_clock_is_set_back(tmp_path, clock, jump):
    authority, steps, ended = open_at(tmp_path, clock), steps_at(tmp_path, clock, "one"), Mock()
    steps.prepare()
    steps.activate(force=True)
    rotation = RootRotation(authority, steps, (), DAY, Mock(), str, ended)
    rotation.refresh()
    steps.forget(force=True)
    for seconds, calls in ((0, 0), (jump, 0), (PROPAGATION_TIME + 1, 1), (PROPAGATION_TIME + 1, 1)):
        clock.now += seconds
        rotation.refresh()
        assert ended.call_count == calls
    clock.now -= DAY
    assert not Reports(tmp_path, clock).read()[1], "a report from the future is of no running control plane"


@pytest.mark.parametrize("is_shared", [False, True])
async def test_only_a_single_control_plane_repairs_its_root_after_a_jump(
    tmp_path, clock, nursery, autojump_clock, is_shared
):
    authority, steps = open_at(tmp_path, clock), steps_at(tmp_path, clock, "one")
    if is_shared:
        authority.agreement = Mock(settle=authority.agreement.settle)
    nursery.start_soon(clock_jumps.watch, lambda: clock() + trio.current_time())
    nursery.start_soon(RootRotation(authority, steps, (), DAY, Mock(), str, Mock()).run)
    await trio.sleep(1)
    clock.now -= DAY
    await trio.sleep(clock_jumps.CHECK_INTERVAL)
    assert steps.own_ca.is_from_future() == is_shared


def test_old_roots_stay_until_the_last_certificate_of_all_has_expired(tmp_path, clock):
    steps = steps_at(tmp_path, clock)
    for _ in range(2):
        clock.now += 2 * DAY
        open_at(tmp_path, clock).make_identity(Subject(REVIEWS))
        steps.prepare()
        steps.activate(force=True)
    with pytest.raises(RotationRefused, match="may be in use until"):
        steps.forget()
    assert not steps.reports._is_alive(tmp_path / "removed")


@pytest.mark.parametrize("place", ["settings", "own files"])
def test_a_root_that_would_stay_trusted_is_not_reported_as_removed(tmp_path, clock, place):
    authority, steps = open_at(tmp_path, clock), steps_at(tmp_path, clock, "one")
    if place == "settings":
        authority.set_federated_trust(FederatedTrust(roots=authority.bundle.roots))
    else:
        (tmp_path / "roots/copy.pem").write_text(authority.bundle.pem)
    steps.prepare()
    steps.activate(force=True)
    RootRotation(authority, steps, (), DAY, Mock(), str, Mock()).refresh()
    with pytest.raises(RotationRefused, match=f"would stay trusted.*{place}"):
        steps.forget(force=True)


def test_an_unreadable_file_removes_no_other_root(tmp_path, clock):
    authority = open_at(tmp_path, clock)
    steps_at(tmp_path, clock).prepare()
    (tmp_path / "roots/.pem").symlink_to("missing")
    authority.reload()
    assert len(authority.bundle.roots) == 2


def test_a_failed_preparation_can_be_repeated(tmp_path, clock, monkeypatch):
    open_at(tmp_path, clock)
    steps = steps_at(tmp_path, clock)
    with monkeypatch.context() as patched:
        patched.setattr(files, "create", disk_full)
        with pytest.raises(OSError, match="No space"):
            steps.prepare()
    assert steps.prepare().name in steps.roots.remembered()


def test_the_stored_expiry_is_never_too_early_after_a_restart(tmp_path, clock):
    Roots(tmp_path, clock).note("a", clock() + DAY)
    roots = Roots(tmp_path, clock)
    for _ in range(3):
        clock.now += 3000
        roots.note("a", clock() + DAY)
        assert roots.last_expiry("a") >= clock() + DAY


def test_a_root_that_is_forgotten_in_time_ends_no_join_token(tmp_path: Path, clock: ManualClock) -> None:
    open_at(tmp_path, clock).make_identity(Subject(REVIEWS))
    steps = steps_at(tmp_path, clock)
    steps.prepare()
    steps.activate(force=True)
    (tmp_path / JOIN_FILE).touch()
    clock.now += 2 * DAY
    assert steps.forget()
    assert (tmp_path / JOIN_FILE).exists()


def test_a_root_that_replaces_a_deleted_one_is_cross_signed(tmp_path: Path, clock: ManualClock) -> None:
    authority = open_at(state := tmp_path / "state", clock)
    old = load_certificates(authority.make_identity(Subject(REVIEWS)).bundle_pem)
    (state / "ca").rename(tmp_path / "old")
    authority.source.ensure()
    assert authority.reload()
    assert verify_path(load_certificates(authority.make_identity(Subject(REVIEWS)).chain_pem), old) == old[0]
