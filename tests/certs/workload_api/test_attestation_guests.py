"""Callers of whom nobody can tell who they are."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from meshd.certs.workload_api.attestation import (
    AttestedCaller,
    Peer,
    Process,
    Programs,
    Recognition,
    UnknownCaller,
    in_threads,
)
from meshd.certs.workload_api.messages import WORKLOAD
from meshd.net.grpc.calls import ask
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.log_limit import LogLimit
from meshd.net.timers import Timers
from tests.certs.workload_api.conftest import Visit
from tests.certs.workload_api.rig import Ring, call


def gone(folder: Path) -> AttestedCaller:
    """A process whose number is another's by now."""
    place = folder / "70"
    place.mkdir()
    (place / "stat").write_text("70 (web) S " + "0 " * 18 + "500 0")
    peer = Peer(70, os.geteuid(), 0, proc=folder)
    (place / "stat").write_text("70 (sh) S " + "0 " * 18 + "501 0")
    (place / "status").write_text(f"Uid:\t0\t{os.geteuid()}\t0\t0\n")
    return Process(peer, Recognition(Programs(time.time)), in_threads(), LogLimit(Timers()))


async def test_who_cannot_be_known_gets_nothing_and_may_ask_again(visiting: Visit, tmp_path: Path) -> None:
    for guest, why in ((UnknownCaller("it is far away"), "far away"), (gone(tmp_path), "another process has its ID")):
        with pytest.raises(CallFailed, match=why) as caught:
            await ask(call(await visiting(guest), "FetchX509SVID"), b"")
        assert caught.value.code is Code.UNAVAILABLE


@pytest.mark.parametrize(
    ("missing", "why"),
    [
        ({"trust_domain": ""}, "has not joined its mesh yet"),
        ({"told": False, "entries": ()}, "has not received the identities of this machine"),
    ],
)
async def test_an_agent_that_knows_nothing_yet_refuses_nobody(
    visiting: Visit, ring: Ring, tmp_path: Path, missing: dict[str, object], why: str
) -> None:
    ring.change(**missing)
    client = await visiting(gone(tmp_path))
    for method in ("FetchX509SVID", "ValidateJWTSVID"):
        request = WORKLOAD.ValidateJWTSVIDRequest(audience="shop", svid="a.b.c").SerializeToString()
        with pytest.raises(CallFailed, match=why) as caught:
            await ask(call(client, method), request)
        assert caught.value.code is Code.UNAVAILABLE
