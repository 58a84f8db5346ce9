"""Each certificate above the mesh's gets a warning in time, with the solution for its source."""

from __future__ import annotations

import pytest

from meshd.control.ca.signing.expiry import SigningChain, check_chain
from meshd.protocol.messages.health import Line
from meshd.units import DAYS

FAR = 3000.0


def problems(source: str, ca: float, root: float = FAR, *, between: float = FAR, age: float = 300) -> list[Line]:
    """The times are days from now."""
    below_root = () if source == "own" else ((-age * DAYS, ca * DAYS), (-age * DAYS, between * DAYS))
    chain = SigningChain(source, (-age * DAYS, root * DAYS), below_root)
    return [line for line in check_chain(chain, 0.0) if line.state != "ok"]


def test_enough_time_is_no_problem() -> None:
    assert problems("own", 31, 31) == problems("files", 15) == []
    assert problems("vault", 3.4, age=3.6) == problems("vault", 0.02, age=0.02) == []
    assert problems("files", 0.4, age=0.6) == problems("own", 20, 20, age=1) == []


@pytest.mark.parametrize(
    ("found", "state", "cause", "cure"),
    [
        (problems("own", 29, 29), "warning", "root certificate of the mesh expires in 29 days", "ca rotate --all"),
        (problems("own", -1, -1), "error", "root certificate of the mesh has expired", "activate --force"),
        (problems("files", 2), "warning", "signs for the mesh expires in 2 days", "--ca-dir"),
        (problems("files", 0.5), "error", "signs for the mesh expires in 12 hours", "--ca-dir"),
        (problems("files", -1), "error", "signs for the mesh has expired", "must join again"),
        (problems("files", 100, 20), "warning", "root certificate of the mesh expires in 20 days", "--ca-dir"),
        (problems("files", 100, between=3), "warning", "between the mesh's CA and its root", "--ca-dir"),
        (problems("vault", 5, 5), "warning", "root certificate of the mesh expires in 5 days", "new issuer in Vault"),
        (problems("vault", 1, age=6), "error", "expires in 24 hours, and Vault has not renewed it", "unsealed"),
    ],
)
def test_cause_and_cure(found: list[Line], state: str, cause: str, cure: str) -> None:
    (line,) = found
    assert (line.state, cause in line.text, cure in line.hint) == (state, True, True), line
