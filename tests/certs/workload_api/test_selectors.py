"""Which selectors a process fulfils."""

from __future__ import annotations

import hashlib
import os
import time
from pathlib import Path

import pytest

from meshd.certs.workload_api.attestation import Attestor, Peer, ProgramHashes
from meshd.certs.workload_api.selectors import Caller, matches_selectors
from meshd.protocol.messages.node import Entry, Selectors
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

HASH = "ab" * 32
WEB = Caller(
    70,
    1000,
    100,
    frozenset({7}),
    "/usr/bin/web",
    frozenset({"system.slice", "web.service"}),
    "web",
    frozenset({"users", "log"}),
    HASH,
)


@pytest.mark.parametrize(
    ("wanted", "held"),
    [
        (Selectors(), False),
        (Selectors(uids=(0, 1000)), True),
        (Selectors(uids=(0,)), False),
        (Selectors(gids=(100,)), True),
        (Selectors(gids=(7,)), True),
        (Selectors(gids=(0,)), False),
        (Selectors(users=("web",), groups=("root", "log")), True),
        (Selectors(users=("root",)), False),
        (Selectors(groups=("root",)), False),
        (Selectors(paths=("/usr/bin/web",), units=("web.service",), sha256=(HASH,)), True),
        (Selectors(paths=("/usr/bin/we",)), False),
        (Selectors(uids=(1000,), units=("web",)), False),
        (Selectors(uids=(1000,), sha256=("cd" * 32,)), False),
    ],
)
def test_every_kind_must_hold(wanted: Selectors, held: bool) -> None:
    assert matches_selectors(WEB, wanted) is held


def test_what_is_not_known_fulfils_nothing() -> None:
    unknown = Caller(70, 1000, 100)
    for wanted in (
        Selectors(gids=(7,)),
        Selectors(users=("web",)),
        Selectors(groups=("log",)),
        Selectors(paths=("/usr/bin/web",)),
        Selectors(units=("web.service",)),
        Selectors(sha256=(HASH,)),
    ):
        assert not matches_selectors(unknown, wanted)


def test_a_program_is_read_only_for_who_may_be_meant() -> None:
    programs = ProgramHashes(time.time)
    peer = Peer(os.getpid(), os.geteuid(), os.getegid())
    here = programs.hash_of(Path("/proc/self/exe"))
    assert here is not None

    def entry(**selectors: object) -> Entry:
        return Entry("default/web", "spiffe://cluster.local/web", Selectors(**selectors))  # type: ignore[arg-type]

    found = Attestor(programs).attest(peer, [entry(uids=(os.geteuid() + 1,), sha256=(here,))])
    assert found.caller is not None
    assert (found.caller.sha256, found.entries) == (None, ())
    found = Attestor(programs).attest(peer, [entry(sha256=(here,))])
    assert found.caller is not None
    assert (found.caller.sha256, len(found.entries)) == (here, 1)
    assert Attestor(programs).attest(peer, [entry(users=("nobody-of-this-name",))]).entries == ()


def test_a_program_that_was_replaced_while_it_runs_stays_what_it_was(tmp_path: Path) -> None:
    place, program = tmp_path / "70", tmp_path / "web"
    place.mkdir()
    program.write_bytes(b"one")
    (place / "exe").symlink_to(program)
    (place / "stat").write_text("70 (web) S " + "0 " * 18 + "500 0")
    (place / "status").write_text("Uid:\t7\t7\t7\t7\nGroups:\t\n")
    peer, attestor = Peer(70, 7, 7, proc=tmp_path), Attestor(ProgramHashes(time.time))
    by_path, by_hash = (
        Entry("a", "spiffe://a/b", each)
        for each in (Selectors(paths=(str(program),)), Selectors(sha256=(hashlib.sha256(b"one").hexdigest(),)))
    )
    first = attestor.attest(peer, [by_path])
    # As an upgrade does it: the process goes on with a file that has no name any more.
    program.unlink()
    assert attestor.attest(peer, [by_path], first.caller).entries == (by_path,)
    assert attestor.attest(peer, [by_path, by_hash], first.caller).entries == (by_path,)
    assert attestor.attest(peer, [by_path]).entries == ()
