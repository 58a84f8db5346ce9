"""Polls the control plane for configuration, checks it, applies it, and reports the result.

A configuration is applied completely or not at all. The manifest must match its version, and every part its digest.
The whole must be a snapshot of our own mesh, and not older than the last one of this control plane. Then one call
applies it, or it is rejected with a reason. After any error, the last valid configuration stays in force, also on
disk.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

import attrs
import trio

from meshd.agent.callbacks import ProxyCallbacks, ReportHeaders
from meshd.agent.client import Channel, ControlClient, ControlError, ControlPlaneRequest, Reply, Unreachable
from meshd.agent.neighbours import Neighbours
from meshd.certs.credentials import SecretHolder
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.certs.storage import Keystore
from meshd.errors import ConfigError
from meshd.net.owners import Owner, report_bug
from meshd.protocol.messages.proxy import (
    BUNDLE_HEADER,
    FORMAT_HEADER,
    GENERATION_HEADER,
    MAX_BATCH_PARTS,
    MAX_REASON_LENGTH,
    PAGE_HEADER,
    RECALL_HEADER,
    STATUS_HEADER,
    TAP_HEADER,
    PollStatus,
    format_of,
    write,
)
from meshd.protocol.snapshot import decoder, merkle
from meshd.protocol.snapshot.codec import UnknownPart
from meshd.protocol.snapshot.decoder import (
    MAX_INLINE_SIZE,
    NEWS_HEADER,
    ON_DEMAND_HEADER,
    split_off_services,
    split_response,
)
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT, unsupported_release
from meshd.protocol.snapshot.migration import with_service_listeners
from meshd.protocol.snapshot.root import SecretRef, Snapshot

if TYPE_CHECKING:
    from meshd.agent.on_demand import OnDemandStore
    from meshd.agent.shared_parts import SharedParts

log = logging.getLogger(__name__)

PARTS_PER_WRITE = 8
LOADING_POLL_WAIT = 1.0
"""Seconds that a poll waits while a version is unconfirmed, because only the next poll can confirm the version."""


UNUSED_PARTS_DIVISOR = 8
"""The parts are checked for their use when an eighth of the stored ones may be unused."""


@attrs.frozen
class PollResult:
    """The result of a poll."""

    changed: bool
    quick: bool
    """Whether the response came immediately and without changes."""
    recall_query: bytes = b""
    """A search for one recorded request (``protocol/messages/recorder.py``), b"" for none."""
    tap_queries: tuple[bytes, ...] = ()
    """Queries for the last requests, one for each client."""
    page_queries: tuple[bytes, ...] = ()
    """Queries for admin pages (``protocol/messages/admin.py``)."""


class ConfigPoller:
    """Holds the configuration. Created by ``Agent``."""

    def __init__(
        self,
        control: ControlClient,
        callbacks: ProxyCallbacks,
        secrets: SecretHolder,
        *,
        keystore: Keystore | None,
        bundle_version: Callable[[], str],
        report_headers: Callable[[], ReportHeaders],
        shared: SharedParts | None = None,
        neighbours: Neighbours | None = None,
    ) -> None:
        """Create a poller without a configuration.

        Args:
            control: Has the limits, and the identity with the trust domain of our mesh.
            callbacks: Apply the snapshots.
            secrets: Receives the secrets that a snapshot names.
            keystore: Stores the applied configuration, if there is one.
            bundle_version: Returns the version of the trusted roots.
            report_headers: Returns the reports for a poll.
            shared: Has the packs that the other proxies of a simulated mesh have already downloaded.
            neighbours: The other sidecars of this process.
        """
        self._limits = control.config.limits
        self._holder = control.holder
        self._origin = control.origin
        self._callbacks = callbacks
        self._secrets = secrets
        self._keystore = keystore
        self._bundle_version = bundle_version
        self._report_headers = report_headers
        self._failover = control.failover
        self._shared = shared
        self.applied = ""
        self.confirmed = ""
        """The version that the control plane counts as applied: the last one that had no ``unconfirmed_reason``."""
        self.announced_bundle = ""
        """The control plane's version of the roots in the present poll, even if the download then fails."""
        self.from_disk = False
        self.refused = ""
        self.refused_reason = ""
        self.downloading_since = math.inf
        """trio's clock: when the present download began."""
        self.saved: Snapshot | None = None
        """The configuration from the disk, until it or a newer one is applied."""
        self._neighbours = neighbours or Neighbours(None if shared is None else shared.codecs)
        self._held = self._neighbours.join()
        # A download keeps its progress until a configuration is applied.
        self._fetched_parts: dict[str, bytes] = {}
        self._fetched_secrets: dict[str, SecretMaterial] = {}
        self._on_demand: OnDemandStore | None = None
        self._lacks_secrets = False
        """Whether secrets are damaged or outdated. Polls then name no version, so that everything is applied again."""
        self._unmatched_secrets: tuple[SecretRef, ...] = ()
        """Those that had changed again when they were fetched. If that change is undone, no new configuration follows."""
        self._max_parts = 0
        """With more parts, unused ones are searched for."""
        self._ignored_parts: tuple[str, ...] = ()
        self._epoch = ""
        self._generation = 0
        self._unsaved: bytes | None = None
        """The applied manifest, until it is on disk."""
        self._on_disk: set[str] | None = None
        """The parts on disk; None until they have been checked."""

    def load(self) -> bool:
        """Read the last valid configuration from the disk, but do not apply it. Return False if there is none."""
        manifest = self._keystore.load_manifest() if self._keystore else None
        if self._keystore is None or manifest is None:
            return False
        self._secrets.current = self._keystore.load_secrets()
        try:
            # Also the parts that a neighbour has decoded must be on this disk.
            parts = _used_parts(manifest, self._keystore.load_part)
            snapshot = self._decode(manifest, parts.__getitem__)
            if snapshot.on_demand:
                snapshot = self._on_demand_store().load(snapshot)
        except ConfigError as error:
            log.warning("the stored configuration cannot be used", extra={"error": str(error)})
            return False
        self._hold(parts)
        if self._on_demand is not None:
            self._on_demand.adopt(snapshot)
        self.saved = with_service_listeners(snapshot)
        self._lacks_secrets = bool(_find_unmatched(snapshot.secrets, self._secrets))
        return True

    def _hold(self, parts: dict[str, bytes]) -> None:
        """Keep the parts of a configuration, without a second copy of those that a neighbour has."""
        find_beside = self._neighbours.parts_beside(self._held)
        for digest in parts.keys() - self._held.encoded.keys():
            parts[digest] = find_beside(digest) or parts[digest]
        self._held.encoded = parts

    def use_saved(self, *, is_current: bool = False) -> None:
        """Apply the configuration from the disk, unless there is a newer one. ``is_current``: the control plane has it."""
        snapshot = self.saved
        if snapshot is None:
            return
        self.saved = None
        try:
            self._callbacks.apply(snapshot)
        except ConfigError as error:
            log.warning("the stored configuration cannot be used", extra={"error": str(error)})
            return
        self.applied = snapshot.version
        self.from_disk = not is_current
        if not is_current:
            log.info("started with the stored configuration", extra={"version": snapshot.version})

    def _on_demand_store(self) -> OnDemandStore:
        if self._on_demand is None:
            # Only sidecars in large meshes have on-demand services.
            from meshd.agent.on_demand import OnDemandStore

            self._on_demand = OnDemandStore(self._keystore, self._shared)
        return self._on_demand

    async def poll(self, channel: Channel, *, waits: bool = True) -> PollResult:
        """Send one poll, and apply the changes. ``waits``: whether the control plane may wait for a change.

        Raises:
            Unreachable, ControlError, IdentityError: as ``Channel.request``.
            ConfigError: the response is not a configuration of our mesh. The last valid one stays.
        """
        limits = self._limits
        saved = "" if self.saved is None else self.saved.version
        complete = "" if self._lacks_secrets else self.applied or saved
        versions = [version for version in (complete, self.refused) if version]
        waits = waits and not saved
        started = trio.current_time()
        self.announced_bundle = ""
        request = self._poll_request(versions, waits=waits)
        is_loading = self.confirmed != self.applied
        address = self._failover.current
        reply = await channel.request(request)
        if reply.status == 200 and format_of(reply.headers) < FIRST_FORMAT:
            self._failover.leave(address)
            raise ConfigError(unsupported_release(f"the control plane at {address}"))
        self._origin.take_stamp(reply.headers)
        self.announced_bundle = (reply.headers.get(BUNDLE_HEADER) or b"").decode("ascii", "replace")
        try:
            body, services = split_off_services(reply.body, reply.headers.get(ON_DEMAND_HEADER))
            manifest, included = split_response(body, reply.headers.get(NEWS_HEADER))
            reply = attrs.evolve(reply, body=manifest)
            version = self._version_of(reply)
            changed = self._is_changed(reply, version, versions)
            if version == saved:
                self.use_saved(is_current=True)
            self.downloading_since = trio.current_time()
            with trio.fail_after(limits.fetch_timeout):
                if changed:
                    await self._update(channel, manifest, version, included, services)
                elif version == self.applied:
                    await self._repair(channel)
        except trio.TooSlowError as error:
            raise Unreachable(f"the configuration did not arrive within {limits.fetch_timeout:.0f} s") from error
        finally:
            self.downloading_since = math.inf
        # The saved configuration is still unused only if the proxy has refused the current one.
        self.use_saved()
        self._epoch, self._generation = _read_epoch_and_generation(reply)
        if version == self.applied:
            self.from_disk = False
            self._forget_refusal()
        min_duration = LOADING_POLL_WAIT / 2 if is_loading else limits.poll_interval
        quick = waits and not changed and trio.current_time() - started < min_duration
        recall_query = reply.headers.get(RECALL_HEADER) or b""
        taps = tuple(reply.headers.get_all(TAP_HEADER))
        pages = tuple(reply.headers.get_all(PAGE_HEADER))
        return PollResult(changed, quick, recall_query, taps, pages)

    def pending_change(self) -> str:
        """Why the applied version cannot be confirmed yet, or ""."""
        return "" if self.confirmed == self.applied else self._callbacks.unconfirmed_reason()

    def status_headers(self) -> tuple[tuple[bytes, bytes], ...]:
        """Return headers with the present version and the supported snapshot format."""
        loading = self.pending_change()
        if not loading:
            self.confirmed = self.applied
        status = PollStatus(self.confirmed, self.refused, self.refused_reason or loading[:MAX_REASON_LENGTH])
        return (FORMAT_HEADER, str(FORMAT).encode()), (STATUS_HEADER, write(status))

    def _poll_request(self, versions: list[str], *, waits: bool) -> ControlPlaneRequest:
        limits = self._limits
        headers = [
            *self.status_headers(),
            *self._origin.headers(),
            (BUNDLE_HEADER, self._bundle_version().encode()),
            (NEWS_HEADER, str(MAX_INLINE_SIZE).encode()),
            *self._report_headers(),
        ]
        wait = 0.0
        if versions:
            # Without a known version, the control plane responds immediately.
            wait = limits.poll_wait if waits else 0.0
            if self.confirmed != self.applied:
                wait = min(wait, LOADING_POLL_WAIT)
            headers.append((b"if-none-match", ", ".join(f'"{version}"' for version in versions).encode()))
            headers.append((b"prefer", f"wait={wait:.0f}".encode()))
        timeout = wait + limits.request_timeout
        return ControlPlaneRequest(b"GET", "/v1/config", b"", tuple(headers), limits.max_manifest, timeout)

    def _version_of(self, reply: Reply) -> str:
        version = (reply.headers.get(b"etag") or b"").decode("ascii", "replace").strip('"')
        if reply.status == 200 and merkle.digest(reply.body) != version:
            raise ConfigError("the configuration's manifest does not match its version")
        epoch, generation = _read_epoch_and_generation(reply)
        if epoch == self._epoch and generation < self._generation:
            raise ConfigError("the control plane sent an older configuration than before")
        return version

    def _is_changed(self, reply: Reply, version: str, versions: list[str]) -> bool:
        if reply.status == 200:
            return version not in versions
        if reply.status != 304 or version not in versions:
            raise ConfigError(
                "the control plane reports an unchanged configuration, but of a version that this proxy does not have"
            )
        return False

    async def _update(
        self, channel: Channel, manifest: bytes, version: str, included: dict[str, bytes], services: bytes
    ) -> None:
        try:
            parts = await self._fetch(channel, manifest, included)
            snapshot = self._decode(manifest, parts.__getitem__)
        except UnknownPart as error:
            # Fetching it again would not help. Report the error to the control plane, and wait for the next version.
            self._refuse(version, f"the release of this proxy does not support a part of the configuration: {error}")
            return
        if snapshot.on_demand:
            snapshot = await self._on_demand_store().fetch(channel, snapshot, services)
        secrets = await self._fetch_secrets(channel, snapshot.secrets)
        before = self._secrets.current
        self._secrets.current = secrets
        try:
            self._callbacks.apply(snapshot)
        except ConfigError as error:
            self._secrets.current = before
            self._refuse(version, str(error))
            return
        except Exception as error:  # noqa: BLE001
            # A bug in the preparation. The proxy continues with its present configuration, and the log contains the
            # traceback.
            self._secrets.current = before
            report_bug(error, Owner.RESOURCE, "a new configuration", version=version[:12])
            self._refuse(version, f"internal error: {type(error).__name__}")
            return
        if version == self.confirmed != self.applied:
            # A change was undone, but a filter may have loaded it already.
            self.confirmed = ""
        self.applied = version
        self._forget_refusal()
        self.saved = None
        self._hold(parts)
        self._lacks_secrets = False
        self._fetched_parts = {}
        self._fetched_secrets = {}
        self._unmatched_secrets = _find_unmatched(snapshot.secrets, secrets)
        if self._on_demand is not None:
            self._on_demand.adopt(snapshot)
        self._unsaved = manifest
        await self.save()
        await self._callbacks.wait_applied()

    async def _repair(self, channel: Channel) -> None:
        """Fetch what the applied configuration lists, but this proxy does not have."""
        if self._on_demand is not None:
            await self._on_demand.repair(channel)
        if not self._unmatched_secrets:
            return
        try:
            fetched = await self._fetch_secrets(channel, self._unmatched_secrets)
        except ControlError:
            # A configuration that is held back may name a secret that no longer exists.
            return
        if len(_find_unmatched(self._unmatched_secrets, fetched)) < len(self._unmatched_secrets):
            self._lacks_secrets = True

    def _refuse(self, version: str, reason: str) -> None:
        self.refused = version
        self.refused_reason = reason[:MAX_REASON_LENGTH]
        log.warning("configuration refused", extra={"version": version[:12], "reason": reason})

    def _forget_refusal(self) -> None:
        self.refused = ""
        self.refused_reason = ""

    def _decode(self, manifest: bytes, get_part: Callable[[str], bytes]) -> Snapshot:
        try:
            snapshot = decoder.decode(
                manifest, get_part, self._held.memo, others=self._neighbours.memos_beside(self._held)
            )
        except ConfigError:
            raise
        except Exception as error:
            # A bug in the parser must not end a running proxy.
            report_bug(error, Owner.RESOURCE, "a new configuration")
            raise ConfigError(f"internal error while reading: {type(error).__name__}") from error
        self._check_mesh(snapshot)
        if self._held.memo.ignored != self._ignored_parts:
            self._ignored_parts = self._held.memo.ignored
            if self._ignored_parts:
                log.warning(
                    "the configuration comes from a newer release; this proxy ignores the unknown parts",
                    extra={"parts": ", ".join(self._ignored_parts)},
                )
        return snapshot

    def _check_mesh(self, snapshot: Snapshot) -> None:
        identity = self._holder.current
        local_domain = SpiffeId.parse(identity.spiffe_id).trust_domain if identity else ""
        if local_domain and snapshot.trust_domain != local_domain:
            raise ConfigError(
                f"the configuration belongs to the mesh {snapshot.trust_domain!r}, but this proxy to {local_domain!r}"
            )

    async def _fetch(self, channel: Channel, manifest: bytes, included: dict[str, bytes]) -> dict[str, bytes]:
        """Return all parts of a manifest: the available ones, those in the response, and the fetched others."""
        is_resumed = bool(self._fetched_parts)
        if sum(map(len, self._fetched_parts.values())) > self._limits.max_parts:
            self._fetched_parts = {}
        fetched = self._fetched_parts
        fetched.update(included)
        find_beside = self._neighbours.parts_beside(self._held)

        def find_part(digest: str) -> bytes | None:
            part = fetched.get(digest) or self._held.encoded.get(digest)
            if part is None and (part := find_beside(digest)) is not None:
                fetched[digest] = part
            return part

        for _ in range(self._limits.max_fetch_rounds):
            # The parts of the applied configuration are complete, and were checked when they arrived.
            missing = decoder.missing_digests(manifest, find_part, whole=self._held.encoded.keys())
            if not missing:
                break
            # Usually the response already contains all new parts.
            from meshd.agent.parts import fetch_parts

            for offset in range(0, len(missing), MAX_BATCH_PARTS):
                fetched.update(await fetch_parts(channel, missing[offset : offset + MAX_BATCH_PARTS]))
        else:
            raise ConfigError("the configuration has more levels than the limit")
        all_parts = self._held.encoded | fetched
        # An earlier attempt may have left nodes without their leaves.
        if len(all_parts) <= self._max_parts and not is_resumed:
            return all_parts
        used = _used_parts(manifest, find_part)
        self._fetched_parts = {digest: part for digest, part in fetched.items() if digest in used}
        stored = len(used) + (0 if self._on_demand is None else len(self._on_demand.applied))
        self._max_parts = len(used) + stored // UNUSED_PARTS_DIVISOR
        return used

    async def _fetch_secrets(self, channel: Channel, refs: tuple[SecretRef, ...]) -> dict[str, SecretMaterial]:
        # A secret without a version is a file of this machine, or does not exist, so it cannot be fetched.
        named = tuple(ref for ref in refs if ref.version)
        if not named:
            return {}
        from meshd.agent.parts import fetch_secrets

        return await fetch_secrets(channel, named, self._secrets.current, self._fetched_secrets)

    async def save(self) -> None:
        """Store the applied configuration, if it is not on disk yet: first the parts, then the manifest.

        Then remove unused parts. If the disk is full, the old configuration stays complete until there is room for the new one.
        """
        keystore = self._keystore
        manifest = self._unsaved
        if keystore is None or manifest is None:
            return
        parts = self._held.encoded
        before = self._on_disk or set()
        names = parts.keys() | (() if self._on_demand is None else self._on_demand.applied)
        batch: dict[str, bytes] = {}
        # After a failure, some parts may be on disk. They are checked after the next successful attempt.
        on_disk = self._on_disk
        self._on_disk = None
        for digest in keystore.unshared(names - before):
            data = parts.get(digest) or self._on_demand_store().compressed(digest)
            if data is None:
                # A newer configuration or the repair of this file follows.
                return
            batch[digest] = data
            if len(batch) == PARTS_PER_WRITE:
                if not await keystore.write(partial(keystore.save_parts, batch)):
                    return
                batch = {}
                # The first configuration of a large mesh has many files. The first calls run in between.
                await trio.lowlevel.cancel_shielded_checkpoint()
        if await keystore.write(partial(keystore.save_configuration, batch, dict(self._secrets.current), manifest)):
            self._unsaved = None
            self._on_disk = names
            if on_disk is None:
                await keystore.write(partial(keystore.prune_parts, names))
            else:
                await keystore.write(partial(keystore.remove_parts, before - names))


def _find_unmatched(refs: tuple[SecretRef, ...], secrets: Mapping[str, SecretMaterial]) -> tuple[SecretRef, ...]:
    """Return the references whose secret is missing or has another version."""
    unmatched = []
    for ref in refs:
        secret = secrets.get(ref.name)
        if ref.version and (secret is None or secret.version != ref.version):
            unmatched.append(ref)
    return tuple(unmatched)


def _used_parts(manifest: bytes, find_part: Callable[[str], bytes | None]) -> dict[str, bytes]:
    """Return exactly the parts that a manifest uses.

    Raises:
        ConfigError: one is missing or invalid.
    """
    used: dict[str, bytes] = {}

    def record(digest: str) -> bytes | None:
        part = find_part(digest)
        if part is not None:
            used[digest] = part
        return part

    if missing := decoder.missing_digests(manifest, record):
        raise ConfigError("this part is missing", path=f"part {missing[0][:12]}")
    return used


def _read_epoch_and_generation(reply: Reply) -> tuple[str, int]:
    epoch, _, count = (reply.headers.get(GENERATION_HEADER) or b"").decode("ascii", "replace").partition(".")
    return epoch, int(count) if count.isdigit() and len(count) < 19 else 0
