"""The revocation lists of the mesh's CA: which are taken, and what becomes of those that are not."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from meshd.certs.authority import CaMaterial
from meshd.certs.spiffe.svid import Identity
from meshd.control.ca.authority import Authority, Lists, open_authority
from meshd.errors import ConfigError
from meshd.protocol.snapshot.formats import FIRST, FORMAT
from tests.certs.pki import REVIEWS, key_to_pem, make_ca, make_crl

ROOT = make_ca("company")
CA = ROOT.intermediate("mesh")
SOMEBODY = CA.issue(REVIEWS)


def open_with(directory: Path, text: str | None, *, needed: bool = False) -> Authority:
    path = directory / "ca-crl.pem"
    if text is not None:
        path.write_text(text)
    plugin = CaMaterial(CA.pem, key_to_pem(CA.key), ROOT.pem)
    lists = Lists(path, time.time, needed=needed)
    return open_authority(directory / "state", "cluster.local", time.time, plugin=plugin, lists=lists)


def test_lists_travel_with_the_roots_and_count_as_soon_as_they_change(tmp_path: Path) -> None:
    authority = open_with(tmp_path, None)
    roots = authority.version_for(FORMAT)
    assert not authority.lists_changed()
    (tmp_path / "ca-crl.pem").write_text("Certificate Revocation List:\n" + make_crl(CA, SOMEBODY) + make_crl(ROOT))
    assert authority.lists_changed()
    assert authority.reload()
    assert authority.bundle.revocations.count("BEGIN") == 2
    assert authority.version_for(FIRST) == roots != authority.version_for(FORMAT), "older proxies know roots only"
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
    assert "the last valid ones stay in force" in caplog.text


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
