"""Orders and renews the certificates of hosts, and keeps the current ones in memory.

``set_hosts`` names the hosts. ``run`` looks at the record of each host and starts its next step when
it is due: an order, or a request for the recommended time of the renewal. An order publishes the response to a
challenge and waits until the authority has verified the host. The old certificate stays in use until the new one is
complete. Each failure is stored with the time of the next attempt. A process that ends at any point continues from
its files.

If the disk is full, no new order begins, because a restarted process would order the same certificate again and reach
the limits of the authority. A certificate that cannot be stored is used from memory, and stored later.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from functools import cached_property, partial
from typing import Final, Protocol
from weakref import WeakValueDictionary

import attrs
import trio

from meshd.certs.acme.csr import check_issued, create_challenge_certificate
from meshd.certs.acme.dns.proofs import DnsProofs
from meshd.certs.acme.jws import AccountKey, ExternalAccount
from meshd.certs.acme.messages import DNS, HTTP, TLS_ALPN, read_renewal_window
from meshd.certs.acme.orders import Account, Authority, OrderRequests, change_contact, fetch_account, register
from meshd.certs.acme.problems import CAUSES, NO_ACCOUNT, SERVER_ERROR, UNAUTHORIZED, AcmeError, as_dns_error
from meshd.certs.acme.records import (
    ORDERING,
    CertificateRecord,
    IssuedCertificate,
    PendingOrder,
    Proof,
    Task,
    due_now,
    next_task,
    reset_backoff,
    with_failure,
    without_future_times,
)
from meshd.certs.acme.schedule import next_query_delay, recommended_time, retry_delay
from meshd.certs.acme.snapshot import SnapshotAdditions, problem_of_host
from meshd.certs.acme.storage import StateFiles
from meshd.certs.expiry import warning_start
from meshd.certs.spiffe.svid import SecretMaterial, utc_text
from meshd.certs.tls.contexts import Credential
from meshd.errors import ConfigError
from meshd.net import clock_jumps
from meshd.net.clients.http import ClientContext
from meshd.net.dns.resolver import domain_of, zone_of
from meshd.net.owners import BUG_TTL, Contained, Owner, run_job
from meshd.net.writes import run_write
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, ACME_CHALLENGE
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

MAX_SLEEP: Final = 3600 * SECONDS
"""The longest time between two readings of the clock. A jump of the clock ends a sleep earlier."""
SAVE_RETRY_DELAY: Final = 300 * SECONDS
"""The pause before a record is stored again after a failure."""
FOLLOW_INTERVAL: Final = 1 * SECONDS
"""The pause between two readings of records that another process writes."""
FIRST_CLEANUP_DELAY: Final = 10 * SECONDS
"""The time after the start in which orders can continue with the TXT records of the last process."""
CLEANUP_INTERVAL: Final = 900 * SECONDS
"""The pause between two attempts to remove TXT records that no order uses."""
SHORT_PAUSE: Final = 2 * SECONDS
"""For operators, an order is still in progress if its next attempt begins within this time."""
MAX_CONCURRENT_ORDERS: Final = 4
"""The maximum number of orders at the same time."""
MAX_ORDERS_PER_ZONE: Final = 3
"""Orders in a zone whose DNS is wrong take minutes, and must leave room for other zones."""


@attrs.frozen
class AccountSettings:
    """The operator, as the authority knows it."""

    contact: str
    external: ExternalAccount | None = None


class OrderLease(Protocol):
    """The right to order certificates, if several processes share the state."""

    interval: float
    """Seconds after which it must be taken again."""
    propagation_delay: float
    """Seconds until the gateways of the other processes also answer a new challenge."""

    async def take(self) -> bool:
        """Whether this process orders the certificates until the end of the interval."""
        ...


class CertificateMetrics(Protocol):
    """The metrics about automatic certificates."""

    def count_order(self, result: str) -> None:
        """Count an order whose result is ``issued`` or ``failed``."""

    def set_expiry(self, host: str, not_after: float) -> None:
        """Record when the certificate of a host expires; 0 if there is none yet."""

    def clear_expiry(self) -> None:
        """Forget the times of all hosts."""


@attrs.define(eq=False, repr=False)
class AutomaticCertificates:
    """The certificates of one process. ``run`` belongs in the nursery of the process.

    Args:
        authority: Sends the requests.
        files: The state directory.
        account_settings: The operator.
        context: The clock and the random numbers.
        make_metrics: Creates the metrics when they are first needed.
    """

    _authority: Authority
    _files: StateFiles
    _account_settings: AccountSettings
    _context: ClientContext
    _make_metrics: Callable[[], CertificateMetrics]
    kinds: tuple[str, ...] = attrs.field(default=(TLS_ALPN, HTTP), init=False)
    """The types of challenges that are possible with the current configuration."""
    publish: Callable[[], Awaitable[None]] = attrs.field(default=trio.lowlevel.checkpoint, init=False)
    """Puts the current additions into force. The owner replaces it."""
    lease: OrderLease | None = None
    """Decides which one of several processes with the same state orders the certificates. None: there is one."""
    dns: DnsProofs | None = None
    """Answers the challenges of its hosts instead of the gateway."""
    _records: dict[str, CertificateRecord] = attrs.field(factory=dict, init=False)
    _host_problems: dict[str, str] = attrs.field(factory=dict, init=False)
    _credentials: dict[str, tuple[Proof, Credential]] = attrs.field(factory=dict, init=False)
    _busy: set[str] = attrs.field(factory=set, init=False)
    _unsaved: set[str] = attrs.field(factory=set, init=False)
    _account: Account | None = attrs.field(default=None, init=False)
    _refusal: AcmeError | None = attrs.field(default=None, init=False)
    """Why no account was created at ``_refused_at`` (trio's clock). The next attempt waits for a pause."""
    _refusals: int = attrs.field(default=0, init=False)
    _refused_at: float = attrs.field(default=0.0, init=False)
    _registering: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    _limiter: trio.CapacityLimiter = attrs.field(
        factory=lambda: trio.CapacityLimiter(MAX_CONCURRENT_ORDERS), init=False
    )
    _shares: WeakValueDictionary[tuple[str, int], trio.Semaphore] = attrs.field(factory=WeakValueDictionary, init=False)
    _wakeup: trio.Event = attrs.field(factory=trio.Event, init=False)

    @cached_property
    def _metrics(self) -> CertificateMetrics:
        return self._make_metrics()

    # The interface to the configuration.

    def set_hosts(self, hosts: Iterable[str]) -> None:
        """Set the hosts that need certificates. Certificates of other hosts are not renewed any more."""
        hosts = tuple(hosts)
        problems = {
            host: problem for host in hosts if (problem := problem_of_host(host, uses_dns=self._uses_dns(host)))
        }
        for host in sorted(problems.keys() - self._host_problems.keys()):
            logger.warning("no certificate can be ordered for %s: %s", host, problems[host])
        self._host_problems = problems
        before = self._records
        self._records = {host: before.get(host) or self._read(host) for host in hosts if host not in problems}
        self._note_hosts(before)

    @contextmanager
    def trying_hosts(self, hosts: Iterable[str]) -> Iterator[None]:
        """As ``set_hosts``, but the earlier hosts return with their state if the block raises ``ConfigError``."""
        records = self._records
        host_problems = self._host_problems
        self.set_hosts(hosts)
        try:
            yield
        except ConfigError:
            rejected = self._records
            self._records = records
            self._host_problems = host_problems
            self._note_hosts(rejected)
            raise

    def _note_hosts(self, before: Mapping[str, CertificateRecord]) -> None:
        if before.keys() != self._records.keys():
            self._metrics.clear_expiry()
            for record in self._records.values():
                self._export_expiry(record)
            self._wakeup.set()

    def set_challenges(self, *, has_plain_http: bool) -> None:
        """Choose the types of challenges that the gateway can answer."""
        self.kinds = (TLS_ALPN, HTTP) if has_plain_http else (TLS_ALPN,)

    def _uses_dns(self, host: str) -> bool:
        return self.dns is not None and self.dns.serves(host)

    def _read(self, host: str) -> CertificateRecord:
        try:
            return reset_backoff(self._files.read(host) or CertificateRecord(host))
        except ConfigError as error:
            logger.warning("the stored certificate of %s is not used: %s", host, error)
            return CertificateRecord(host)

    def try_again(self) -> None:
        """Try failed orders again soon, because the operator may have corrected the cause."""
        self._records = {host: reset_backoff(record) for host, record in self._records.items()}
        self._refusal = None
        self._wakeup.set()

    def retry_now(self, hosts: Collection[str]) -> tuple[str, ...]:
        """Repeat the failed orders of these hosts, or else of all, without a pause. Returns the hosts of these orders."""
        now = self._context.wall_clock()
        chosen = (record for host, record in self._records.items() if not hosts or host in hosts)
        due = {each.host: each for record in chosen if (each := due_now(record, now))}
        if due:
            self._records |= due
            self._refusal = None
            self._wakeup.set()
        return tuple(sorted(due))

    @property
    def additions(self) -> SnapshotAdditions:
        """The current state for the snapshot."""
        records = [each for _, each in sorted(self._records.items())]
        proofs = [(each.host, each.proof) for each in records if each.proof is not None]
        return SnapshotAdditions(
            certificates={
                each.host: _version(each.certificate.chain_pem) for each in records if each.certificate is not None
            },
            tls_challenges={
                host: _version(self._credential(host, proof).chain_pem)
                for host, proof in proofs
                if proof.kind == TLS_ALPN
            },
            http_challenges=tuple((proof.token, proof.key_authorization) for _, proof in proofs if proof.kind == HTTP),
        )

    def _credential(self, host: str, proof: Proof) -> Credential:
        """The certificate for a challenge. It stays the same until the next challenge of the host."""
        cached = self._credentials.get(host)
        if cached is None or cached[0] != proof:
            certificate = create_challenge_certificate(host, proof.key_authorization, self._context.wall_clock())
            cached = self._credentials[host] = (proof, certificate)
        return cached[1]

    def secret(self, name: str) -> SecretMaterial | None:
        """The certificate with this name, None if there is none yet."""
        host = name.removeprefix(ACME_CHALLENGE).removeprefix(ACME_CERTIFICATE)
        record = self._records.get(host)
        if record is None:
            return None
        if name.startswith(ACME_CHALLENGE):
            return None if record.proof is None else _material(name, self._credential(host, record.proof))
        return None if record.certificate is None else _material(name, record.certificate)

    def stored(self) -> Iterator[SecretMaterial]:
        """The certificates in the state directory, also those of hosts that ``set_hosts`` has not named."""
        for record in self._files.read_all():
            if record.certificate is not None:
                yield _material(f"{ACME_CERTIFICATE}{record.host}", record.certificate)

    def names(self) -> Iterator[str]:
        """The names of all certificates that exist now."""
        for host, record in self._records.items():
            if record.certificate is not None:
                yield f"{ACME_CERTIFICATE}{host}"
            if record.proof is not None and record.proof.kind == TLS_ALPN:
                yield f"{ACME_CHALLENGE}{host}"

    def rows(self) -> list[dict[str, str]]:
        """One row for each host, for operators."""
        rows = [{"host": host, "error": problem} for host, problem in self._host_problems.items()]
        for host, record in self._records.items():
            certificate, failure = record.certificate, record.failure
            row = {"host": host}
            if certificate is not None:
                due_at, task = next_task(record)
                renewal = certificate.renew_at if task is Task.ASK else due_at
                row |= {"expires": utc_text(certificate.not_after), "renewal": utc_text(renewal)}
                row["warning"] = utc_text(warning_start(certificate.not_before, certificate.not_after))
            if failure is not None:
                row |= {"error": failure.detail, "cause": CAUSES.get(failure.kind, "")}
                row |= {"failed": utc_text(failure.at), "next_attempt": utc_text(failure.next_at)}
            if self._is_ordering(record):
                row["state"] = ORDERING
            rows.append(row)
        return sorted(rows, key=lambda row: row["host"])

    def _is_ordering(self, record: CertificateRecord) -> bool:
        if record.failure is None:
            return record.host in self._busy and record.certificate is None
        return record.failure.next_at <= self._context.wall_clock() + SHORT_PAUSE

    # Running.

    async def run(self) -> None:
        """Order and renew certificates until cancelled."""
        try:
            async with trio.open_nursery() as step_nursery:
                if self.dns is not None:
                    step_nursery.start_soon(run_job, self._clean_dns, self.dns)
                while True:
                    self._wakeup = trio.Event()
                    if self.lease is not None and not await self.lease.take():
                        await self._follow()
                        continue
                    self._retry_save()
                    now = self._context.wall_clock()
                    wait = SAVE_RETRY_DELAY if self._unsaved else MAX_SLEEP
                    if self.lease is not None:
                        wait = min(wait, self.lease.interval)
                    for host in self._records.keys() - self._busy:
                        self._records[host] = without_future_times(self._records[host], now)
                        due_at, task = next_task(self._records[host])
                        if due_at > now:
                            wait = min(wait, due_at - now)
                            continue
                        self._busy.add(host)
                        step_nursery.start_soon(self._step, host, task)
                    with clock_jumps.move_on_after(wait):
                        await self._wakeup.wait()
        finally:
            self._authority.close()

    async def _clean_dns(self, dns: DnsProofs) -> None:
        await trio.sleep(FIRST_CLEANUP_DELAY)
        while True:
            # The records of the process that orders are in the same directory.
            if self._files.read_dns() and (self.lease is None or await self.lease.take()):
                await dns.remove_leftovers()
            await trio.sleep(CLEANUP_INTERVAL)

    async def _follow(self) -> None:
        """Use the records that another process has stored."""
        self._account = None
        changed = False
        for host in tuple(self._records):
            try:
                stored = self._files.read(host) or CertificateRecord(host)
            except ConfigError:
                # The next reading may find a complete file.
                continue
            if stored != self._records[host]:
                self._records[host], changed = stored, True
                self._export_expiry(stored)
        if changed:
            await self.publish()
        await trio.sleep(FOLLOW_INTERVAL)

    async def _step(self, host: str, task: Task) -> None:
        # Few hosts of a domain wait for the last limit at a time, so domains take turns.
        keys = (zone_of(host), MAX_ORDERS_PER_ZONE), (domain_of(host), MAX_CONCURRENT_ORDERS)
        zone_slots, domain_slots = (self._shares.setdefault(key, trio.Semaphore(key[1])) for key in keys)
        try:
            with Contained(Owner.RESOURCE, f"the certificate of {host}") as contained:
                async with zone_slots, domain_slots, self._limiter:
                    record = self._records.get(host)
                    if record is None:
                        # The host was removed from the configuration.
                        return
                    await (self._fetch_renewal_time(record) if task is Task.ASK else self._order(record))
            if contained.error is not None:
                # Quick repetitions would use up the rate limits of the CA.
                await trio.sleep(BUG_TTL)
        finally:
            self._busy.discard(host)
            self._wakeup.set()

    async def _order(self, record: CertificateRecord) -> None:
        host, now = record.host, self._context.wall_clock
        tried_kinds: list[str] = []

        def current_record() -> CertificateRecord:
            # The host may be removed from the configuration during the order.
            return self._records.get(host, record)

        @asynccontextmanager
        async def publish(proof: Proof) -> AsyncIterator[None]:
            tried_kinds.append(proof.kind)
            if self.dns is not None and proof.kind == DNS:
                async with self.dns.publish(host, proof.key_authorization):
                    yield
                return
            self._update(attrs.evolve(current_record(), proof=proof))
            await self.publish()
            if self.lease is not None:
                await trio.sleep(self.lease.propagation_delay)
            yield

        def save_order(pending: PendingOrder) -> None:
            self._update(attrs.evolve(current_record(), order=pending))

        old = record.certificate
        try:
            await run_write(self._files.prepare)
            await run_write(partial(self._files.write, record))
            account = await self._find_account(record)
            recommends = bool((await self._authority.directory()).renewal_info)
            logger.info("ordering a certificate", extra={"host": host, "authority": self._authority.url})
            requests = OrderRequests(self._authority, account, host, self._ordered_kinds(record), publish, save_order)
            issued = await requests.obtain(record.order, old.renewal_id if old is not None else "")
            certificate = check_issued(host, issued.chain_pem, issued.key_pem, now(), self._context.rng.random())
            if certificate.renewal_id and recommends:
                certificate = attrs.evolve(certificate, ask_at=now())
        except AcmeError as error:
            challenge = tried_kinds[-1] if tried_kinds and error.validation else ""
            self._fail(host, as_dns_error(error) if challenge == DNS else error, challenge)
        else:
            self._succeed(host, certificate)
        if host in self._records:
            await self.publish()

    def _ordered_kinds(self, record: CertificateRecord) -> tuple[str, ...]:
        """The possible challenges. One that failed comes last."""
        if self._uses_dns(record.host):
            # Such a host is usually private, and the failure of another challenge would hide the cause.
            return (DNS,)
        failed = record.failure.challenge if record.failure is not None else ""
        return tuple(sorted(self.kinds, key=lambda kind: kind == failed))

    def _succeed(self, host: str, certificate: IssuedCertificate) -> None:
        self._metrics.count_order("issued")
        if host not in self._records:
            return
        self._update(CertificateRecord(host, certificate))
        logger.info(
            "received a certificate",
            extra={"host": host, "expires": utc_text(certificate.not_after), "renewal": utc_text(certificate.renew_at)},
        )

    def _fail(self, host: str, error: AcmeError, challenge: str) -> None:
        self._metrics.count_order("failed")
        record = self._records.get(host)
        if record is None:
            return
        # The directory may name other URLs after an error of the authority.
        self._authority.forget_directory()
        record = with_failure(record, error, self._context.wall_clock(), self._context.rng.random(), challenge)
        self._update(record)
        assert record.failure is not None
        certificate = record.certificate
        logger.warning(
            "no new certificate for %s: %s%s",
            host,
            error,
            f"; {error.cause}" if error.cause else "",
            extra={
                "next_attempt": utc_text(record.failure.next_at),
                **({"old_certificate_expires": utc_text(certificate.not_after)} if certificate is not None else {}),
            },
        )

    async def _find_account(self, record: CertificateRecord) -> Account:
        """Return the account of the operator. It is created before the first order."""
        async with self._registering:
            account = self._account
            if account is None:
                try:
                    account = self._files.read_account()
                except ConfigError as error:
                    logger.warning("the stored account is not used: %s", error)
            old = account
            if account is not None and self._needs_check(account, record):
                account = await fetch_account(self._authority, account, self._account_settings.external)
                if account is None:
                    logger.warning("the CA no longer accepts the account, so a new one is created")
            account = account or await self._register(old, record)
            if old is None or account.url != old.url or account.key is not old.key:
                await run_write(partial(self._files.write_account, account))
                logger.info("created an account", extra={"authority": self._authority.url, "account": account.url})
            if account.contact != self._account_settings.contact:
                try:
                    account = await change_contact(self._authority, account, self._account_settings.contact)
                    await run_write(partial(self._files.write_account, account))
                except AcmeError as error:
                    # Certificates are more important than the address. The next order tries it again.
                    logger.warning("the email address of the account is not changed: %s", error)
            self._account = account
            return account

    def _needs_check(self, account: Account, record: CertificateRecord) -> bool:
        """Whether the account may be the cause of the last failure, or its replacement has begun."""
        if record.failure is not None and record.failure.kind in {NO_ACCOUNT, UNAUTHORIZED, SERVER_ERROR}:
            return True
        key = self._files.read_key()
        return key is not None and key.public != account.key.public

    async def _register(self, old: Account | None, record: CertificateRecord) -> Account:
        """Create an account. After a failure, the orders of all hosts get the same error until the next attempt."""
        now, account_settings = trio.current_time(), self._account_settings
        if self._refusal is not None:
            pause = retry_delay(self._refusal, self._refusals, 0.0, record.remaining(self._context.wall_clock()))
            # A bit less than the shortest pause of an order, so that the order of a single host is not delayed.
            if now < self._refused_at + 0.9 * pause:
                raise self._refusal
        # If the response is lost, the same key finds the account again. Another key would need another account, but an
        # external account binding often works only once.
        key = self._files.read_key()
        if key is None or (old is not None and key.public == old.key.public):
            key = AccountKey.create()
            await run_write(partial(self._files.write_key, key))
        try:
            account = await register(self._authority, key, account_settings.contact, account_settings.external)
        except AcmeError as error:
            same_kind = self._refusal is not None and self._refusal.outage == error.outage
            self._refusal, self._refused_at, self._refusals = error, now, self._refusals + 1 if same_kind else 1
            if error.kind == UNAUTHORIZED:
                # The key may belong to a deactivated account.
                await run_write(partial(self._files.write_key, AccountKey.create()))
            raise
        self._refusal = None
        return account

    async def _fetch_renewal_time(self, record: CertificateRecord) -> None:
        """Ask for the recommended time of the renewal (RFC 9773)."""
        certificate = record.certificate
        assert certificate is not None
        planned, retry_after = certificate.renew_at, 0.0
        try:
            url = (await self._authority.directory()).renewal_info
            if url:
                body, retry_after = await self._authority.get(f"{url.rstrip('/')}/{certificate.renewal_id}")
                window = read_renewal_window(body)
                planned = recommended_time(window, certificate.lifetime, planned, self._context.rng.random())
                if planned < certificate.renew_at:
                    logger.info(
                        "the CA recommends an earlier renewal",
                        extra={"host": record.host, "renewal": utc_text(planned), "reason": window.explanation},
                    )
        except AcmeError as error:
            logger.info("the recommended time of the renewal is unknown: %s", error, extra={"host": record.host})
        ask_at = self._context.wall_clock() + next_query_delay(retry_after)
        if record.host in self._records:
            certificate = attrs.evolve(certificate, renew_at=planned, ask_at=ask_at)
            self._update(attrs.evolve(record, certificate=certificate))

    # Records.

    def _update(self, record: CertificateRecord) -> None:
        """Use a new record, and store it."""
        if record.host not in self._records:
            return
        self._records[record.host] = record
        self._export_expiry(record)
        try:
            self._files.write(record)
        except AcmeError as error:
            if record.host not in self._unsaved:
                logger.warning("the state of %s is only in memory for now: %s", record.host, error)
            self._unsaved.add(record.host)
        else:
            self._unsaved.discard(record.host)

    def _retry_save(self) -> None:
        for host in tuple(self._unsaved):
            if host in self._records:
                self._update(self._records[host])
            else:
                self._unsaved.discard(host)

    def _export_expiry(self, record: CertificateRecord) -> None:
        issued = record.certificate
        self._metrics.set_expiry(record.host, issued.not_after if issued is not None else 0)


def _material(name: str, certificate: Credential | IssuedCertificate) -> SecretMaterial:
    return SecretMaterial(name, _version(certificate.chain_pem), certificate.chain_pem, certificate.key_pem)


def _version(chain_pem: str) -> str:
    return hashlib.sha256(chain_pem.encode()).hexdigest()
