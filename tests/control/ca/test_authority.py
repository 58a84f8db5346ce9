"""The CA's files."""

from __future__ import annotations

import logging
import shutil
import stat
import time
from pathlib import Path
from random import Random
from unittest.mock import Mock

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.certs.authority import CertificateAuthority, Lifetimes, Subject, verify_mtls_handshake
from meshd.certs.spiffe.federation import FederatedTrust
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.ca_keys import CaMaterial, make_root
from meshd.certs.x509.crypto import describe, key_to_pem
from meshd.control.ca.authority import PREVIOUS_CA, Authority, RevocationLists, open_authority
from meshd.control.ca.issuer import ControlIdentity
from meshd.control.state.names import AUDIT_LOG, SIGNING_ROOT
from meshd.errors import ConfigError
from tests.support.builders.pki import REVIEWS, make_ca, make_crl
from tests.support.fakes.authorities import StaticSource
from tests.support.mesh.control import WallClock

ME = Subject("spiffe://cluster.local/ns/default/sa/me")


def open_at(state: Path, **options: object) -> Authority:
    return open_authority(state, "cluster.local", time.time, **options)  # type: ignore[arg-type]


def test_made_once_and_found_again(tmp_path: Path) -> None:
    first = open_at(tmp_path / "s")
    again = open_at(tmp_path / "s")
    assert first.pin == again.pin
    assert first.bundle.version == again.bundle.version
    assert (len(first.bundle.roots), first.lists_changed()) == (1, False)


def test_private(tmp_path: Path) -> None:
    open_at(tmp_path / "s")
    for path in [tmp_path / "s", *(tmp_path / "s").rglob("*")]:
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600), path


def test_a_key_that_others_could_read_is_closed_with_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    open_at(tmp_path / "s")
    key = tmp_path / "s" / "ca" / "key.pem"
    key.chmod(0o644)
    with caplog.at_level(logging.WARNING):
        open_at(tmp_path / "s")
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    assert "other users could read the CA's key" in caplog.text


@pytest.mark.parametrize("lost", ["key.pem", "root.pem"])
def test_half_a_ca_is_not_replaced_silently(tmp_path: Path, lost: str) -> None:
    open_at(tmp_path / "s")
    (tmp_path / "s" / "ca" / lost).unlink()
    with pytest.raises(ConfigError, match="is missing: restore both files, or remove the directory"):
        open_at(tmp_path / "s")


@pytest.mark.parametrize("lost", [("ca",), ("ca", "roots"), ("ca", "signing-root.pem")])
def test_a_lost_ca_is_replaced_only_on_request_and_only_once(tmp_path: Path, lost: tuple[str, ...]) -> None:
    first = open_at(tmp_path / "s").root
    for path in (tmp_path / "s" / name for name in lost):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    with pytest.raises(ConfigError, match=f"creates no new CA. .*restore this directory.* --abandon-root {first},"):
        open_at(tmp_path / "s")
    second = open_at(tmp_path / "s", abandoned=first).root
    shutil.rmtree(tmp_path / "s" / "ca")
    with pytest.raises(ConfigError, match=f"--abandon-root {second},"):
        open_at(tmp_path / "s", abandoned=first)


def test_a_forgotten_flag_for_the_ca_creates_no_new_one(tmp_path: Path) -> None:
    open_at(tmp_path / "s", plugin=StaticSource(make_root("cluster.local", time.time())))
    with pytest.raises(ConfigError, match="provide the CA again with --ca-cert"):
        open_at(tmp_path / "s")
    assert not (tmp_path / "s" / "ca").exists()


@pytest.mark.parametrize("broken", ["key.pem", "root.pem"])
def test_a_broken_file_says_where(tmp_path: Path, broken: str) -> None:
    open_at(tmp_path / "s")
    (tmp_path / "s" / "ca" / broken).write_bytes(b"\xff garbage")
    with pytest.raises(ConfigError) as caught:
        open_at(tmp_path / "s")
    assert str(caught.value).startswith(str(tmp_path / "s" / "ca"))


def test_the_directory_is_a_file(tmp_path: Path) -> None:
    (tmp_path / "s").write_text("")
    with pytest.raises(ConfigError, match="cannot be used as a private directory"):
        open_at(tmp_path / "s")


def test_of_two_that_start_at_once_one_ca_remains(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The other process's directory appears between our look and our rename."""
    from meshd.control.ca.signing import roots as signing_roots

    made = signing_roots._write_material

    def late(directory: Path, material: CaMaterial) -> None:
        if not directory.exists():
            monkeypatch.undo()
            open_at(tmp_path / "s")
        made(directory, material)

    monkeypatch.setattr(signing_roots, "_write_material", late)
    mine = open_at(tmp_path / "s")
    assert mine.pin == open_at(tmp_path / "s").pin
    assert not [path for path in (tmp_path / "s").iterdir() if path.name.startswith(".ca")]


def test_extra_roots_by_file(tmp_path: Path) -> None:
    authority = open_at(tmp_path / "s")
    assert len(authority.bundle.roots) == 1
    assert authority.pin == describe(authority.bundle.roots[0])[0].pin
    assert not authority.reload()
    (tmp_path / "s" / "roots" / "b.pem").write_text(make_ca(name="b").pem)
    assert authority.reload()
    assert len(authority.bundle.roots) == 2
    assert authority.pin == describe(authority.bundle.roots[0])[0].pin


def test_unusable_extra_roots_are_left_aside(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    authority = open_at(tmp_path / "s")
    ca = make_ca(name="x")
    roots = tmp_path / "s" / "roots"
    (roots / "garbage.pem").write_text("hello")
    (roots / "leaf.pem").write_text(ca.issue(ME.spiffe_id).chain_pem)
    (roots / "old.pem").write_text(make_root("d", time.time() - 20 * 365 * 86400).certificate_pem)
    assert not authority.reload()
    why = [record.__dict__["error"] for record in caplog.records]
    assert len(why) == 3
    assert "the certificate has expired" in why
    assert "the certificate is not a CA certificate" in why


def test_from_ones_own_root_to_a_plug_in_ca_and_back(tmp_path: Path) -> None:
    """What signed before stays trusted, so certificates in use live on."""
    own = open_at(tmp_path / "s")
    other = make_ca(name="company")
    below = other.intermediate()
    plugin = CaMaterial(below.pem, key_to_pem(below.key), other.pem)
    plugged = open_at(tmp_path / "s", plugin=StaticSource(plugin))
    assert plugged.pin == describe(other.pem)[0].pin
    assert set(own.bundle.roots) < set(plugged.bundle.roots)
    back = open_at(tmp_path / "s")
    assert back.pin == own.pin
    assert len(back.bundle.roots) == 2


def test_a_plug_in_ca_that_cannot_work_names_the_flags(tmp_path: Path) -> None:
    one, two = make_ca(name="one"), make_ca(name="two")
    with pytest.raises(ConfigError, match="--ca-cert, --ca-key, --ca-chain: the CA's key does not match"):
        open_at(tmp_path / "s", plugin=StaticSource(CaMaterial(one.pem, key_to_pem(two.key))))


async def test_the_control_planes_own_certificate_is_renewed(tmp_path: Path, autojump_clock: MockClock) -> None:
    wall = WallClock()
    authority = open_authority(tmp_path / "s", "cluster.local", wall, lifetimes=Lifetimes(default=3600))
    identity = ControlIdentity(authority, wall, Random(1))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(identity.run)
        await trio.sleep(1)
        seen = set()
        for _ in range(40):
            assert identity.current is not None
            assert identity.current.not_after > wall()
            seen.add(identity.current.serial)
            await trio.sleep(300)
        nursery.cancel_scope.cancel()
    assert 5 <= len(seen) <= 9
    assert identity.current is not None
    assert identity.current.spiffe_id == "spiffe://cluster.local/ns/meshd-system/sa/control"


async def test_a_ca_that_ends_while_it_runs_is_an_alarm_not_a_crash(
    tmp_path: Path, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    wall = WallClock()
    root = make_root("cluster.local", wall(), lifetime=1000)
    authority = open_authority(tmp_path / "s", "cluster.local", wall, plugin=StaticSource(root))
    identity = ControlIdentity(authority, wall, Random(1))
    with trio.move_on_after(2000):
        await identity.run()
    errors = [record for record in caplog.records if record.levelname == "ERROR"]
    assert errors
    assert len(errors) < 60


ROOT = make_ca("company")
CA = ROOT.intermediate("mesh")
SOMEBODY = CA.issue(REVIEWS)


def open_with(directory: Path, text: str | None, *, needed: bool = False) -> Authority:
    path = directory / "ca-crl.pem"
    if text is not None:
        path.write_text(text)
    plugin = CaMaterial(CA.pem, key_to_pem(CA.key), ROOT.pem)
    lists = RevocationLists(path, time.time, needed=needed)
    return open_authority(directory / "state", "cluster.local", time.time, plugin=StaticSource(plugin), lists=lists)


def test_lists_travel_with_the_roots_and_count_as_soon_as_they_change(tmp_path: Path) -> None:
    authority = open_with(tmp_path, None)
    roots = authority.bundle_version
    assert not authority.lists_changed()
    (tmp_path / "ca-crl.pem").write_text("Certificate Revocation List:\n" + make_crl(CA, SOMEBODY) + make_crl(ROOT))
    assert authority.lists_changed()
    assert authority.reload()
    assert authority.bundle.revocations.count("BEGIN") == 2
    assert authority.bundle_version != roots
    assert not authority.lists_changed()
    assert not authority.reload()


@pytest.mark.parametrize(
    "text",
    [
        "hello",
        make_crl(make_ca("somebody else")),
        make_crl(ROOT, Identity("", "", "", "", 0, 0, f"{CA.certificate.serial_number:x}")),
    ],
    ids=["no list", "of another authority", "takes the mesh's own authority back"],
)
def test_what_cannot_be_used_is_refused_at_start_and_changes_nothing_later(tmp_path: Path, text: str, caplog) -> None:
    with pytest.raises(ConfigError, match=r"ca-crl\.pem: "):
        open_with(tmp_path, text)
    good = make_crl(CA, SOMEBODY)
    authority = open_with(tmp_path, good)
    (tmp_path / "ca-crl.pem").write_text(text)
    assert not authority.reload()
    assert authority.bundle.revocations.strip() == good.strip()
    assert "the last valid ones stay in use" in caplog.text


def test_a_file_with_fewer_lists_waits_for_its_writer(tmp_path):
    signer = open_with(tmp_path, make_crl(ROOT) + make_crl(CA, SOMEBODY)).signer
    file, age = tmp_path / "ca-crl.pem", 0
    lists = RevocationLists(file, lambda: file.stat().st_ctime + age)
    lists.open(signer)
    file.write_text(make_crl(CA, SOMEBODY))
    assert lists.read(signer).count("BEGIN") == 2
    age = 4
    assert lists.read(signer).count("BEGIN") == 1


def test_a_file_that_was_asked_for_must_be_there(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="No such file"):
        open_with(tmp_path, None, needed=True)


def test_a_list_that_is_overdue_stays_in_force_and_is_told(tmp_path: Path, caplog) -> None:
    authority = open_with(tmp_path, make_crl(CA, SOMEBODY, next_update=time.time() - 60))
    assert authority.bundle.revocations
    assert not authority.lists_changed()
    assert caplog.text.count("is overdue for renewal") == 1


def test_an_empty_file_is_no_list_at_start(tmp_path: Path) -> None:
    """As a Secret has it that is yet to be filled."""
    assert open_with(tmp_path, "").bundle.revocations == ""


def test_lists_that_proxies_cannot_receive_are_reported(tmp_path: Path, monkeypatch) -> None:
    authority = open_with(tmp_path, None)
    monkeypatch.setattr("meshd.control.ca.authority.MAX_PEM_SIZE", 10)
    (tmp_path / "ca-crl.pem").write_text(make_crl(CA, SOMEBODY))
    assert (authority.reload(), "the limit is 10" in authority.unsent[0]) == (False, True)


def test_only_a_new_root_waits_and_can_be_withdrawn(tmp_path: Path) -> None:
    authority, other = open_with(tmp_path, None), make_ca("other")
    second = ROOT.intermediate("second")
    for ca, root, changed, waits in ((other, other, True, True), (CA, ROOT, False, False), (second, ROOT, True, False)):
        signer = CertificateAuthority(CaMaterial(ca.pem, ca.key_pem, root.pem), "cluster.local", time.time)
        assert (authority.offer(signer), authority.next_signer is signer) == (changed, waits)
        assert waits or authority.next_signer is None
    assert not signer.cross_sign(other.pem), "only a root vouches for another root"
    authority.activate()
    authority.offer(CertificateAuthority(CaMaterial(other.pem, other.key_pem, other.pem), "cluster.local", time.time))
    authority.activate()
    assert (tmp_path / "state" / SIGNING_ROOT).read_text() == other.pem


def test_a_restart_while_a_new_root_waits_locks_no_proxy_out(tmp_path: Path) -> None:
    old, new = (CaMaterial(ca.pem, ca.key_pem) for ca in (make_ca("old"), make_ca("new")))
    authority = open_at(tmp_path / "s", plugin=StaticSource(old))
    authority.offer(CertificateAuthority(new, "cluster.local", time.time))
    assert authority.next_signer is not None
    identity = open_at(tmp_path / "s", plugin=StaticSource(new)).make_identity(ME)
    verify_mtls_handshake(attrs.evolve(identity, bundle_pem=old.certificate_pem), time.time)


NEXT_CA = make_ca("next company").intermediate("next mesh")
NEXT_MATERIAL = CaMaterial(NEXT_CA.pem, NEXT_CA.key_pem, NEXT_CA.root_pem)


@pytest.fixture
def waiting(tmp_path):
    """The CA of a mesh that has issued a certificate, and waits until the proxies trust a new root."""
    authority = open_with(tmp_path, None)
    end = authority.make_identity(ME).not_after
    (authority.state / AUDIT_LOG).write_text(f'{{"event": "certificate_issued", "not_after": {end}}}\n')
    authority.offer(CertificateAuthority(NEXT_MATERIAL, "cluster.local", time.time))
    return authority


@pytest.mark.parametrize("is_revoked", [False, True])
def test_the_previous_ca_signs_after_a_restart_unless_it_is_revoked(tmp_path, waiting, is_revoked):
    revoked = [attrs.evolve(SOMEBODY, serial=f"{CA.certificate.serial_number:x}")] if is_revoked else []
    lists = RevocationLists(tmp_path / "ca-crl.pem", time.time)
    lists.path.write_text(make_crl(ROOT, *revoked) + make_crl(NEXT_CA))
    restarted = open_at(waiting.state, plugin=StaticSource(NEXT_MATERIAL), lists=lists)
    assert restarted.bundle.roots[0] == (NEXT_CA if is_revoked else CA).root_pem


def test_the_list_of_the_next_ca_is_in_force_as_soon_as_it_signs(tmp_path, waiting):
    text = make_crl(NEXT_CA, SOMEBODY)
    (tmp_path / "ca-crl.pem").write_text(text)
    waiting.reload()
    waiting.activate()
    assert (waiting.bundle.revocations, waiting.unsent) == (text, ("", ""))


def signer_of(ca, root) -> CertificateAuthority:
    return CertificateAuthority(CaMaterial(ca.pem, ca.key_pem, root.pem), "cluster.local", time.time)


def test_only_the_key_of_an_intermediate_is_kept_and_only_while_a_new_root_waits(tmp_path: Path) -> None:
    authority, other, kept = open_with(tmp_path, None), make_ca("other"), tmp_path / "state" / PREVIOUS_CA
    for ca, root in ((other, other), (CA, ROOT), (other, other)):
        authority.offer(signer_of(ca, root))
        assert kept.exists() == (ca is other)
    authority.activate()
    authority.offer(signer_of(CA, ROOT))
    assert not kept.exists()


def test_lists_are_read_again_after_a_read_error(tmp_path: Path, monkeypatch) -> None:
    authority = open_with(tmp_path, None)
    (tmp_path / "ca-crl.pem").write_text(make_crl(CA, SOMEBODY))
    with monkeypatch.context() as patches:
        patches.setattr(RevocationLists, "_read", Mock(side_effect=PermissionError))
        authority.reload()
    assert authority.changed()
    authority.reload()
    assert authority.bundle.revocations


def test_roots_are_read_again_after_a_read_error(tmp_path: Path, monkeypatch) -> None:
    authority = open_at(tmp_path)
    assert not authority.changed()
    monkeypatch.setattr(type(authority._roots), "has_errors", True)
    assert authority.changed()


def test_a_root_that_is_trusted_anyway_is_no_extra_root(tmp_path: Path, ca) -> None:
    authority, other = open_with(tmp_path, None), make_ca("other")
    for path in (tmp_path / "state/roots").glob("*.pem"):
        path.unlink()
    (tmp_path / "state/roots/saved.pem").write_text(ca.root_pem)
    authority.set_federated_trust(FederatedTrust(roots=(ROOT.pem, ca.root_pem, other.pem)))
    assert authority.bundle.extra == other.pem


@pytest.mark.parametrize("is_own", [True, False])
def test_only_the_own_ca_ends_the_lists_of_a_removed_root(tmp_path: Path, is_own) -> None:
    path = tmp_path / "ca-crl.pem"
    authority = open_at(tmp_path / "s", lists=RevocationLists(path, time.time)) if is_own else open_with(tmp_path, None)
    authority._lists._reloader.active = make_crl(CA, SOMEBODY)
    path.touch()
    authority.reload()
    assert bool(authority.bundle.revocations) != is_own


def test_a_new_list_is_announced_and_a_problem_stays_until_the_next_change(tmp_path):
    signer = open_with(tmp_path, make_crl(CA, SOMEBODY)).signer
    lists = RevocationLists(tmp_path / "ca-crl.pem", time.time)
    lists.on_change = Mock()
    lists.open(signer)
    lists.path.write_text("no list")
    for _ in range(2):
        lists.read(signer)
        assert lists.problem
    lists.on_change.assert_called_once()
