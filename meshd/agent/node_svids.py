"""The keys, certificates and tokens (JWT-SVIDs) that the node agent holds for the workloads of its machine.

One task requests certificates, several at a time: for new entries, and for those whose certificate has reached half
of its lifetime. Another task removes expired certificates, even if the control plane does not respond. All present
data is one frozen value, which is replaced after every change.

The copy on disk is optional, because the file contains the keys of every program on the machine.
"""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NoReturn

import attrs
import trio

from meshd.agent.client import (
    EXPECTED_ERRORS,
    Channel,
    ControlError,
    ControlPlaneConnectionStatus,
    ControlPlaneRequest,
    Unreachable,
    requested_delay,
)
from meshd.agent.enrolment import trust_of, with_trust_of
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.caches import put_newest
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity, utc_text
from meshd.certs.workload_api.identities import JwtIdentity, KeyringSnapshot, TokenUnavailable
from meshd.certs.x509.keygen import Keys
from meshd.certs.x509.parser import KeyAndRequest
from meshd.certs.x509.roots import TrustBundle, split_pem
from meshd.disk import files
from meshd.errors import ConfigError, IdentityError, LinkFault
from meshd.net import clock_jumps
from meshd.net.owners import run_job
from meshd.net.token_bucket import Buckets, Rate
from meshd.protocol.messages.node import (
    MAX_CERTIFICATE_BATCH,
    Entry,
    JwtRequest,
    JwtResponse,
    WorkloadCertificate,
    WorkloadCertificates,
    WorkloadRequest,
    WorkloadRequests,
)
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.snapshot.codec import cached_codec, read_json
from meshd.units import MIB

log = logging.getLogger(__name__)


MAX_CERTIFICATES_SIZE = 4 * MIB
"""The size limit of a response in bytes: a chain for each of ``MAX_CERTIFICATE_BATCH``."""
FETCH_ACTIVITY = "the request for the certificates of workloads"


@attrs.define
class _RenewalPlan:
    """When to request an entry's certificate (wall clock), and the number of consecutive failures."""

    due: float = 0.0
    not_before: float = 0.0
    """The start of the certificate, or the time of the last failure. If the clock is set back further, the request is
    due at once."""
    failures: int = 0

    def is_due(self, now: float) -> bool:
        return not self.not_before <= now < self.due


class NodeKeys:
    """Gets, renews and removes the keys of the workloads. Created by ``NodeAgent``, which reports changes to it."""

    def __init__(self, config: AgentConfig, deps: AgentDependencies, contact: ControlPlaneConnectionStatus) -> None:
        self._config = config
        self._deps = deps
        self._contact = contact
        self.snapshot = KeyringSnapshot()
        self._changed = trio.Event()
        self._plans: dict[str, _RenewalPlan] = {}
        self._failures = 0
        self._node_identity: Identity | None = None

    async def wait_change(self, seen: KeyringSnapshot) -> KeyringSnapshot:
        while self.snapshot is seen:
            await self._changed.wait()
        return self.snapshot

    def trust(self, identity: Identity) -> None:
        """Use the roots and revocation lists of the machine's own certificate."""
        before, self._node_identity = self._node_identity, identity
        if before is not None and trust_of(before) == trust_of(identity):
            if failed := [plan for plan in self._plans.values() if plan.failures]:
                # After a sleep of the machine, these requests have failed because its own certificate had expired.
                for plan in failed:
                    plan.due = 0.0
                self._replace(attrs.evolve(self.snapshot))  # A new object wakes ``run``.
            return
        domain = SpiffeId.parse(identity.spiffe_id).trust_domain
        local_bundle = attrs.evolve(TrustBundle.of(domain, identity.bundle_pem), revocations=identity.crl_pem)
        bundles = {domain: local_bundle}
        if identity.foreign_pem:
            # Only few meshes trust other domains.
            from meshd.certs.spiffe.federation import read_federated_roots

            bundles |= {
                name: TrustBundle.of(name, roots) for name, roots in read_federated_roots(identity.foreign_pem).items()
            }
        identities = {name: self._with_node_trust(each) for name, each in self._valid_identities(local_bundle).items()}
        lost_root = before is not None and not set(split_pem(before.bundle_pem)) <= set(local_bundle.roots)
        for name in self.snapshot.identities.keys() - (() if lost_root else identities.keys()):
            # The certificate is replaced soon: after a change of the mesh, the end of a ban, or the removal of a root.
            self._plans[name] = _RenewalPlan()
        self._replace(attrs.evolve(self.snapshot, trust_domain=domain, bundles=bundles, identities=identities))

    def _valid_identities(self, local_bundle: TrustBundle) -> Mapping[str, Identity]:
        """Return the present identities that belong to this mesh and are not banned."""
        assert self._node_identity is not None
        before = self.snapshot.bundles.get(self.snapshot.trust_domain)
        if before is not None and set(before.roots).isdisjoint(local_bundle.roots):
            return {}
        if not self._node_identity.banned:
            return self.snapshot.identities
        # Only few meshes have bans.
        from meshd.certs.spiffe.federation import read_banned

        banned = read_banned(self._node_identity.banned)
        return {
            name: each
            for name, each in self.snapshot.identities.items()
            if each.spiffe_id not in banned.identities and int(each.serial, 16) not in banned.serials
        }

    def set_entries(self, entries: tuple[Entry, ...], jwks: str, other_jwks: tuple[tuple[str, str], ...] = ()) -> None:
        """Use the entries that the control plane has sent for this machine.

        ``other_jwks``: key sets of other trust domains.
        """
        snapshot = self.snapshot
        present = {entry.name: entry for entry in entries}
        unchanged = {
            name: identity
            for name, identity in snapshot.identities.items()
            if name in present and present[name].spiffe_id == identity.spiffe_id
        }
        # An entry with new DNS names keeps its certificate until there is a new one.
        before = {_certificate_fields(entry) for entry in snapshot.entries}
        self._plans = {
            name: self._plans[name] if name in unchanged and _certificate_fields(entry) in before else _RenewalPlan()
            for name, entry in present.items()
        }
        keys = {**dict(other_jwks), snapshot.trust_domain: jwks}
        self._replace(attrs.evolve(snapshot, has_entries=True, entries=entries, identities=unchanged, jwks=keys))

    def restore(self, entries: tuple[Entry, ...], identities: Mapping[str, Identity], jwks: str) -> None:
        """Restore the valid data from before a restart."""
        self.set_entries(entries, jwks)
        rotation, now = self._config.rotation, self._deps.wall_clock()
        # The stored data may belong to another mesh, which this machine has left.
        local_roots = set(self.snapshot.bundles[self.snapshot.trust_domain].roots)
        trusted = {
            roots
            for roots in {each.bundle_pem for each in identities.values()}
            if not local_roots.isdisjoint(split_pem(roots))
        }
        valid = {
            entry.name: self._with_node_trust(identity)
            for entry in entries
            if (identity := identities.get(entry.name)) is not None
            and identity.not_after > now
            and identity.bundle_pem in trusted
        }
        for name, each in valid.items():
            self._plans[name] = _RenewalPlan(
                rotation.renew_at(each.not_before, each.not_after, self._deps.rng.uniform(-1, 1)), each.not_before
            )
        self._replace(attrs.evolve(self.snapshot, identities=valid))

    async def run(self, channel: Channel) -> NoReturn:
        """Get and renew certificates, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_job, self._expire)
            while True:
                now = self._deps.wall_clock()
                if due := self._due_entries(now)[:MAX_CERTIFICATE_BATCH]:
                    await self._fetch_certificates(channel, due)
                else:
                    await self._wait_until([plan.due for plan in self._plans.values()], now)

    def _due_entries(self, now: float) -> list[Entry]:
        return [entry for entry in self.snapshot.entries if self._plans[entry.name].is_due(now)]

    async def _expire(self) -> NoReturn:
        while True:
            now = self._deps.wall_clock()
            identities = self.snapshot.identities
            valid = {name: each for name, each in identities.items() if each.not_after > now}
            if len(valid) != len(identities):
                expired = ", ".join(sorted(identities.keys() - valid.keys()))
                log.error("the certificates of workloads have expired", extra={"entries": expired[:1000]})
                self._replace(attrs.evolve(self.snapshot, identities=valid))
            await self._wait_until([each.not_after for each in valid.values()], now)

    async def _wait_until(self, times: list[float], now: float) -> None:
        """Wait until the first of these times, or until the data changes, or until the wall clock jumps."""
        seen = self.snapshot
        with clock_jumps.move_on_after(self._config.rotation.sleep(min(times, default=math.inf), now)):
            await self.wait_change(seen)

    async def _fetch_certificates(self, channel: Channel, entries: list[Entry]) -> None:
        try:
            async with self._deps.key_maker.session() as keys:
                new_keys = [await keys.make() for _ in entries]
                responses = await self._request(channel, entries, new_keys)
                # The roots may have been replaced during the request.
                roots = self.snapshot.bundles[self.snapshot.trust_domain].pem
                accepted = {}
                for entry, key, response in zip(entries, new_keys, responses, strict=True):
                    try:
                        accepted[entry] = await self._accept(keys, entry, key, response, roots)
                    except IdentityError as error:
                        if self._postpone(entry, error) == 1:
                            log.warning(
                                "a workload has not received a certificate",
                                extra={"entry": entry.name, "error": str(error)},
                            )
        except EXPECTED_ERRORS as error:
            self._failures += 1
            self._contact.failed(FETCH_ACTIVITY, error, self._failures)
            # The same error would affect the other entries now.
            for entry in self._due_entries(self._deps.wall_clock()):
                self._postpone(entry, error)
        else:
            self._failures = 0
            self._contact.worked(FETCH_ACTIVITY)
            self._store(accepted)

    async def _request(
        self, channel: Channel, entries: list[Entry], new_keys: list[KeyAndRequest]
    ) -> tuple[WorkloadCertificate, ...]:
        requests = tuple(WorkloadRequest(entry.name, key.csr_pem) for entry, key in zip(entries, new_keys, strict=True))
        body = write(WorkloadRequests(requests))
        reply = await channel.request(
            ControlPlaneRequest(b"POST", "/v1/node/certificates", body, limit=MAX_CERTIFICATES_SIZE)
        )
        responses = read(WorkloadCertificates, reply.body, limit=MAX_CERTIFICATES_SIZE, lenient=True).certificates
        if [response.entry for response in responses] != [entry.name for entry in entries]:
            raise IdentityError("the certificates in the control plane's response do not match the request")
        return responses

    async def _accept(
        self, keys: Keys, entry: Entry, key: KeyAndRequest, response: WorkloadCertificate, roots: str
    ) -> Identity:
        """Check a certificate before its use.

        Raises:
            IdentityError: it is invalid, or does not match the request.
        """
        if response.refused:
            raise IdentityError(response.refused)
        certificate = await keys.accept(key.key_pem, response.chain, roots)
        if certificate.spiffe_id != entry.spiffe_id:
            raise IdentityError(
                f"the certificate is for {certificate.spiffe_id}, but the request was for {entry.spiffe_id}"
            )
        now = self._deps.wall_clock()
        if not certificate.not_before <= now < certificate.not_after:
            raise IdentityError(
                "the certificate is not valid at this time: compare the clocks of this host and the control plane"
            ).with_link_fault(LinkFault.NOT_YET_VALID)
        return self._with_node_trust(certificate.identity(response.chain, key.key_pem))

    def _store(self, identities: Mapping[Entry, Identity]) -> None:
        """Store all of them together, because the sockets' tasks handle each change."""
        # In the meantime, an entry may have been removed or changed.
        present = {_certificate_fields(entry) for entry in self.snapshot.entries}
        accepted = {entry.name: each for entry, each in identities.items() if _certificate_fields(entry) in present}
        if not accepted:
            return
        now = self._deps.wall_clock()
        for name, each in accepted.items():
            draw = self._deps.rng.uniform(-1, 1)
            self._plans[name] = _RenewalPlan(
                self._config.rotation.next_after(each.not_before, each.not_after, now, draw), each.not_before
            )
            log.info(
                "a workload has received a certificate",
                extra={"entry": name, "identity": each.spiffe_id, "not_after": utc_text(each.not_after)},
            )
        self._replace(attrs.evolve(self.snapshot, identities={**self.snapshot.identities, **accepted}))

    def _postpone(self, entry: Entry, error: Exception) -> int:
        """Postpone the request. Return the number of consecutive failures, 0 for a removed entry."""
        plan = self._plans.get(entry.name)
        if plan is None:
            return 0
        plan.failures += 1
        rotation, now = self._config.rotation, self._deps.wall_clock()
        identity = self.snapshot.identities.get(entry.name)
        remaining = identity.not_after - now if identity is not None and identity.not_before <= now else 0.0
        pause = rotation.retry_after(plan.failures, remaining, self._deps.rng.random())
        plan.not_before = now
        plan.due = now + max(pause, requested_delay(error))
        return plan.failures

    def _with_node_trust(self, identity: Identity) -> Identity:
        """Return the identity with the roots and lists of the machine's own one."""
        node_identity = self._node_identity
        assert node_identity is not None, "the machine has its own certificate before it gets keys for workloads"
        return with_trust_of(identity, node_identity)

    def _replace(self, snapshot: KeyringSnapshot) -> None:
        self.snapshot = snapshot
        self._changed.set()
        self._changed = trio.Event()


def _certificate_fields(entry: Entry) -> tuple[str, str, tuple[str, ...]]:
    """Return the fields of an entry that its certificate depends on."""
    return entry.name, entry.spiffe_id, entry.dns_names


MAX_CACHED_TOKENS = 4096
"""Maximum number of cached tokens. One needs about 700 bytes."""
MIN_TOKEN_LIFETIME = 10.0
"""The minimum remaining seconds of a token that is returned when there is no newer one."""

TOKEN_RATE = Rate(10.0, 100.0)
"""The rate of new tokens. A program that requests many different audiences must not use up the limit of its machine."""

_TokenKey = tuple[str, str, tuple[str, ...]]
"""The name of an entry, its SPIFFE ID, and the sorted audiences."""


class NodeTokens:
    """Gets tokens on request, and caches each for half of its lifetime. It has a channel of its own."""

    def __init__(self, channel: Channel, wall_clock: Callable[[], float]) -> None:
        self._channel = channel
        self._wall_clock = wall_clock
        # The last used token is at the end. The lock exists because a channel sends one request at a time.
        self._tokens: dict[_TokenKey, JwtIdentity] = {}
        self._lock = trio.Lock()
        self._rate_limit = Buckets(TOKEN_RATE)

    async def get(self, entry: Entry, audiences: tuple[str, ...]) -> JwtIdentity:
        key = entry.name, entry.spiffe_id, tuple(sorted(set(audiences)))
        if (cached := self._cached(key)) is not None:
            return cached
        async with self._lock:
            # Another task may have requested the same token while this one waited for the lock.
            if (cached := self._cached(key)) is not None:
                return cached
            try:
                issued = await self._request(entry, key[2])
            except (Unreachable, TokenUnavailable) as error:
                old = self._tokens.get(key)
                if old is not None and old.expires_at - self._wall_clock() > MIN_TOKEN_LIFETIME:
                    return old
                raise TokenUnavailable(str(error)) from error
        return put_newest(self._tokens, key, issued, MAX_CACHED_TOKENS)

    def clear(self) -> None:
        """Drop the cached tokens, because their key may have been replaced."""
        self._tokens.clear()

    def close(self) -> None:
        """Close the channel."""
        self._channel.close()

    def _cached(self, key: _TokenKey) -> JwtIdentity | None:
        cached = self._tokens.get(key)
        if cached is None or abs(self._wall_clock() - cached.issued_at) >= (cached.expires_at - cached.issued_at) / 2:
            return None
        return put_newest(self._tokens, key, cached, MAX_CACHED_TOKENS)

    async def _request(self, entry: Entry, audiences: tuple[str, ...]) -> JwtIdentity:
        if wait := self._rate_limit.take(entry.name, trio.current_time()):
            raise TokenUnavailable(f"the workload {entry.name} requests too many new tokens: try again in {wait:.1f} s")
        try:
            body = write(JwtRequest(entry.name, audiences))
        except ConfigError as error:
            raise IdentityError(error.message) from error
        request = ControlPlaneRequest(b"POST", "/v1/node/jwt", body)
        try:
            response = read(JwtResponse, (await self._channel.request(request)).body, lenient=True)
        except ControlError as error:
            if error.final:
                raise IdentityError(str(error)) from error
            raise TokenUnavailable(str(error)) from error
        except (IdentityError, ConfigError) as error:
            # The workload did not cause this error: the control plane is a different one now, or its response is
            # invalid.
            raise TokenUnavailable(str(error)) from error
        return JwtIdentity(entry.spiffe_id, response.token, float(response.issued_at), float(response.expires_at))


MAX_FILE_SIZE = 256 * MIB


@attrs.frozen
class SavedWorkloadSvids:
    """The entries and identities of one moment, and the version of the control plane's data."""

    version: str
    entries: tuple[Entry, ...]
    identities: tuple[tuple[str, Identity], ...] = attrs.field(repr=False)
    jwks: str = ""


class NodeFile:
    """Stores the keys, for machines that must start without a control plane. Its directory must be private."""

    def __init__(self, path: Path) -> None:
        self._path = path
        # A full disk causes only one log line.
        self._is_writable = True

    def save(self, snapshot: KeyringSnapshot, version: str) -> None:
        """Write the keys. A failed write has no immediate effect."""
        saved = SavedWorkloadSvids(
            version, snapshot.entries, tuple(snapshot.identities.items()), snapshot.jwks.get(snapshot.trust_domain, "")
        )
        try:
            files.write(self._path, json.dumps(cached_codec(SavedWorkloadSvids).write(saved)).encode())
        except OSError as error:
            if self._is_writable:
                log.warning(
                    "the keys of workloads cannot be stored on disk",
                    extra={"file": str(self._path), "error": error.strerror},
                )
            self._is_writable = False
        else:
            self._is_writable = True

    def load(self) -> SavedWorkloadSvids | None:
        """Read the file; None if there is no valid one."""
        try:
            data = files.read(self._path, limit=MAX_FILE_SIZE)
            return None if data is None else read_json(data, SavedWorkloadSvids, lenient=False)
        except (OSError, ConfigError) as error:
            log.warning(
                "the stored keys of workloads cannot be read and are ignored",
                extra={"file": str(self._path), "error": str(error)},
            )
            return None

    def remove(self) -> None:
        """Delete the stored keys when they are no longer wanted.

        Raises:
            ConfigError: this user has no access to the directory.
            OSError: the system does not delete the file for another reason.
        """
        try:
            files.remove(self._path)
        except PermissionError as error:
            raise ConfigError(files.permission_problem(self._path), origin=str(self._path.parent)) from error
