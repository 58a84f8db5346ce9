"""Judges the remaining lifetime of the signing CA and its root, for ``meshd check``. Pure.

No certificate is valid longer than the CA certificates above it, so all connections of the mesh fail when the first
of them expires.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.certs.expiry import MAX_ROOT_WARNING_PERIOD, warning_start
from meshd.durations import describe_duration
from meshd.protocol.messages.health import CONTROL, ERROR, OK, WARNING, Line
from meshd.units import DAYS

ERROR_PERIOD: Final = 1 * DAYS

ROOT: Final = "the root certificate of the mesh"
CA: Final = "the CA certificate that signs for the mesh"
INTERMEDIATE: Final = "a certificate between the mesh's CA and its root"
EXPIRY_HINTS: Final = {
    "own": "replace it with `meshd ca rotate --all`; `meshd ca show` shows the progress",
    "files": "replace the files of --ca-dir or --ca-cert; a running control plane loads them",
    "vault": "create a new issuer in Vault's PKI engine, and then run `meshd ca rotate --all`",
}
"""The solution for each kind of source."""
EXPIRED_HINTS: Final = {
    "own": "run `meshd ca rotate prepare` and `meshd ca rotate activate --force`",
    "files": EXPIRY_HINTS["files"],
    "vault": "make sure that Vault is unsealed and has a valid issuer; the control plane's log has Vault's response",
}


Validity = tuple[float, float]
"""The start and the end of a certificate, in seconds since the epoch."""


@attrs.frozen
class SigningChain:
    """The times of the signing CA."""

    source: str
    """``own``, ``files`` or ``vault``."""
    root: Validity
    below_root: tuple[Validity, ...] = ()
    """The signing CA first, and then each issuer. It is empty if the root signs."""


def check_chain(chain: SigningChain, now: float) -> Iterator[Line]:
    """Yield a line for the root, and one for a CA below it."""
    root_ends = chain.root[1]
    yield _check_expiry(ROOT, root_ends, warning_start(*chain.root, MAX_ROOT_WARNING_PERIOD), now, chain.source)
    if not chain.below_root:
        return
    (begins, ends), *between = chain.below_root
    earlier = [each for each in between if each[1] < min(ends, root_ends)]
    if earlier:
        first = min(earlier, key=lambda each: each[1])
        yield _check_expiry(INTERMEDIATE, first[1], warning_start(*first), now, chain.source)
    if ends >= root_ends:
        return
    left, warns_at = ends - now, warning_start(begins, ends)
    if chain.source != "vault":
        yield _check_expiry(CA, ends, warns_at, now, chain.source)
    elif now > warns_at:
        when = f"expires in {describe_duration(left)}" if left > 0 else "has expired"
        yield Line(CONTROL, ERROR, f"{CA} {when}, and Vault has not renewed it", hint=EXPIRED_HINTS["vault"])
    else:
        yield Line(CONTROL, OK, f"{CA} is valid for {describe_duration(left)}, and is renewed automatically")


def expired_line(name: str, source: str) -> Line:
    """Return the line for a CA certificate that has expired."""
    hint = EXPIRED_HINTS.get(source, "run `meshd check` on the control plane's host")
    return Line(CONTROL, ERROR, f"{name} has expired", hint=f"{hint}; then the other machines must join again")


def _check_expiry(name: str, ends: float, warns_at: float, now: float, source: str) -> Line:
    left = ends - now
    if left <= 0:
        return expired_line(name, source)
    if now <= warns_at:
        return Line(CONTROL, OK, f"{name} is valid for {describe_duration(left)}")
    text = f"{name} expires in {describe_duration(left)}; then all connections in the mesh fail"
    return Line(CONTROL, ERROR if left < ERROR_PERIOD else WARNING, text, hint=EXPIRY_HINTS[source])
