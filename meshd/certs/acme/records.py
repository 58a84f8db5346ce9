"""The state of each host: its certificate, an order that has begun, and the last failure. Pure.

``next_task`` decides what to do next for a host. The state directory contains one record as JSON for each host, so that a
restarted gateway continues with the same order, and does not forget a pause that the authority requested.
"""

from __future__ import annotations

import json
import math
from enum import StrEnum
from typing import Final

import attrs

from meshd.certs.acme.problems import BAD_NONCE, RATE_LIMITED, AcmeError
from meshd.certs.acme.schedule import MAX_QUERY_INTERVAL, RESTART_RETRY_DELAY, Lifetime, retry_delay
from meshd.errors import ConfigError
from meshd.protocol.snapshot.codec import read_json

FORMAT: Final = 1
MAX_ORDER_ATTEMPTS: Final = 6
"""The number of attempts after which an order is given up, if the authority responds but does not complete it."""
ORDERING: Final = "ordering"
WAITING: Final = "waiting"
"""The states in a row for operators: an order is in progress, or no gateway could answer its challenge."""


@attrs.frozen
class IssuedCertificate:
    """A certificate with its key. Times are seconds since the epoch."""

    chain_pem: str
    key_pem: str = attrs.field(repr=False)
    not_before: float
    not_after: float
    renew_at: float
    """The time of the next renewal."""
    renewal_id: str = ""
    """The name of the certificate for the authority (RFC 9773, section 4.1), "" if it has none."""
    ask_at: float = 0.0
    """When to ask for the recommended time of the renewal again; 0 if the authority recommends none."""

    @property
    def lifetime(self) -> Lifetime:
        """Its validity."""
        return Lifetime(self.not_before, self.not_after)


@attrs.frozen
class PendingOrder:
    """An order that the authority has accepted, with the key for its certificate."""

    url: str
    key_pem: str = attrs.field(repr=False)
    attempts: int = 0
    """The number of attempts in which the authority responded, but did not complete the order."""


@attrs.frozen
class Proof:
    """The response to a challenge, which gateways serve during the validation."""

    kind: str
    token: str
    key_authorization: str


@attrs.frozen
class Failure:
    """The last attempt, if it failed."""

    count: int
    """The number of consecutive failures."""
    at: float
    next_at: float
    kind: str
    """The type of the error, see ``problems.py``."""
    detail: str
    challenge: str = ""
    """The type of the last challenge that failed; the next attempt uses another one."""
    outages: int = 0
    """How many of the failures were outages. They do not make the pause after a refusal longer."""


@attrs.frozen
class CertificateRecord:
    """Everything about one host."""

    host: str
    certificate: IssuedCertificate | None = None
    order: PendingOrder | None = None
    failure: Failure | None = None
    proof: Proof | None = None
    """The current challenge. It is stored, so that other control planes and a restarted process also answer it."""

    def remaining(self, now: float) -> float:
        """The seconds until the certificate ends; infinite without one."""
        return self.certificate.not_after - now if self.certificate is not None else math.inf


class Task(StrEnum):
    """The next step for a host."""

    ORDER = "order"
    ASK = "ask"
    """Ask the authority for the recommended time of the renewal."""


def next_task(record: CertificateRecord) -> tuple[float, Task]:
    """Return the next step for a host, and its time in seconds since the epoch."""
    certificate, failure = record.certificate, record.failure
    renew_at = certificate.renew_at if certificate is not None else 0.0
    if failure is not None:
        renew_at = max(renew_at, failure.next_at)
    if certificate is not None and 0 < certificate.ask_at < renew_at:
        return certificate.ask_at, Task.ASK
    return renew_at, Task.ORDER


def without_future_times(record: CertificateRecord, now: float) -> CertificateRecord:
    """Return a record whose pauses keep their length after the clock was set back."""
    certificate, failure = record.certificate, record.failure
    if failure is not None and failure.at > now:
        record = attrs.evolve(record, failure=attrs.evolve(failure, at=now, next_at=now + failure.next_at - failure.at))
    if certificate is not None and certificate.ask_at > now + MAX_QUERY_INTERVAL:
        record = attrs.evolve(record, certificate=attrs.evolve(certificate, ask_at=now))
    return record


def reset_backoff(record: CertificateRecord) -> CertificateRecord:
    """Return the record of a gateway that starts, or whose operator wants another attempt.

    The operator may have corrected the cause of the last failure, so the gateway tries again soon. It always waits for
    the end of a rate limit.
    """
    failure = record.failure
    if failure is None or failure.kind == RATE_LIMITED:
        return record
    soon = min(failure.next_at, failure.at + RESTART_RETRY_DELAY)
    return attrs.evolve(record, failure=attrs.evolve(failure, next_at=soon))


def due_now(record: CertificateRecord, now: float) -> CertificateRecord | None:
    """Return the record for an immediate attempt; None without a failure, and during a rate limit.

    The pauses begin again, so that the other type of challenge follows at once if this attempt fails.
    """
    failure = record.failure
    if failure is None or (failure.kind == RATE_LIMITED and now < failure.next_at):
        return None
    return attrs.evolve(record, failure=attrs.evolve(failure, count=0, outages=0, next_at=now))


def with_failure(
    record: CertificateRecord, error: AcmeError, now: float, draw: float, challenge: str = ""
) -> CertificateRecord:
    """Return the record after a failed attempt. ``draw`` is a random number in [0, 1] for the pause."""
    last = record.failure or Failure(0, now, now, "", "")
    count, outages = last.count + 1, last.outages + error.outage
    pause = retry_delay(error, outages if error.outage else count - outages, draw, record.remaining(now))
    failure = Failure(count, now, now + pause, error.kind, error.detail, challenge or last.challenge, outages)
    order = _order_to_resume(record.order, error)
    # The authority may still validate the host of an open order.
    return attrs.evolve(record, failure=failure, order=order, proof=record.proof if order is not None else None)


def _order_to_resume(order: PendingOrder | None, error: AcmeError) -> PendingOrder | None:
    """Return the order for the next attempt. After a refusal, the same order would get the same refusal again."""
    if order is None or not (error.outage or error.kind in {RATE_LIMITED, BAD_NONCE}):
        return None
    if not (error.outage and error.status):
        return order
    return attrs.evolve(order, attempts=order.attempts + 1) if order.attempts + 1 < MAX_ORDER_ATTEMPTS else None


def encode(record: CertificateRecord) -> bytes:
    """Convert a record for the state directory. It contains private keys."""
    return json.dumps({"format": FORMAT, **attrs.asdict(record)}).encode()


def decode(data: bytes) -> CertificateRecord:
    """Read a record of the state directory.

    Raises:
        ConfigError: it is not valid.
    """
    try:
        return read_json(data, CertificateRecord)
    except ConfigError as error:
        raise ConfigError("this is not the stored state of a certificate") from error
