"""The agent inside a proxy: keeps its certificate, configuration and registration current with the control plane.

The agent gets the certificate and the configuration of the proxy and renews them. It registers the proxy, reports the
present version, and stores the last valid data on disk. An unavailable, slow or failing control plane never affects
traffic: each loop catches the expected errors, logs them, waits and tries again.

::

    Agent.run             waits for a new IP address of the machine, then starts the last two again
    ├ Enrolment.run       gets a new certificate after half of its lifetime
    ├ ProxyRegistrar.run  renews the registration after a third of its lifetime, at each control plane
    └ Agent._poll         lets the ``ConfigPoller`` wait for a new snapshot, and pass it to ``ProxyCallbacks.apply``

After a bug, a loop restarts with backoff, and the others continue (``net/owners.py``).
"""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NoReturn

import attrs
import trio

from meshd.agent.callbacks import ProxyCallbacks, ReportHeaders
from meshd.agent.client import (
    EXPECTED_ERRORS,
    MAX_REDIALS,
    REJOIN_ACTIVITY,
    Channel,
    ControlClient,
    ControlError,
    ControlPlaneFailover,
    OtherTrustDomain,
)
from meshd.agent.enrolment import Enrolment
from meshd.agent.graph_sender import CallReportSender
from meshd.agent.poller import ConfigPoller, PollResult
from meshd.agent.registration import ProxyRegistrar
from meshd.agent.settings import AgentConfig, AgentDependencies, AgentStatus
from meshd.certs.credentials import Credentials
from meshd.certs.renewal import Freshness
from meshd.certs.spiffe.svid import Identity
from meshd.certs.storage import Keystore
from meshd.net.address import Address
from meshd.net.owners import Contained, Owner, run_job, run_owned
from meshd.net.timers import next_tick
from meshd.net.writes import STATE_WRITES
from meshd.protocol.messages.problems import HEALTH_PENDING, LINK_PROBLEM_HEADER, ApplicationFault
from meshd.protocol.messages.proxy import (
    MAX_REASON_LENGTH,
    PROCESS_HEADER,
    ContainerPort,
    Registration,
    header_text,
    write,
)
from meshd.text import mask_unprintable

if TYPE_CHECKING:
    from meshd.agent.leases import ControlPool
    from meshd.agent.uploader import FetchPage
    from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport

log = logging.getLogger(__name__)


ADDRESS_INTERVAL = 2.0
"""Seconds between two checks of the machine's address. A check asks only the kernel."""
SLOW_DOWNLOAD = 15.0
"""Seconds after which the control plane learns that a download has not ended."""
COUNTER_FAILBACK_DELAY = 30.0
"""Seconds until a proxy returns to the control plane that counts shared limits. Until then, some proxies may use
another one."""


class Agent:
    """Created by ``app``, which calls ``load``, ``run`` in its own nursery, and at the end ``leave`` and ``close``."""

    def __init__(
        self, config: AgentConfig, deps: AgentDependencies, callbacks: ProxyCallbacks, credentials: Credentials
    ) -> None:
        """Open the state directory. Nothing is sent yet.

        Args:
            config: The proxy's identity, and the address of the control plane.
            deps: Network, clocks, randomness, keys.
            callbacks: The functions of the proxy, which apply the snapshots and have the reports.
            credentials: Receive the certificate and the secrets.

        Raises:
            ConfigError: the state directory cannot be used.
        """
        self._callbacks = callbacks
        self._config = config
        self._deps = deps
        stored = None if deps.shared_parts is None else deps.shared_parts.stored
        self._keystore = None if config.state_dir is None else Keystore.open(config.state_dir, deps.resources, stored)
        self._state_directory = str(config.state_dir.absolute()) if config.state_dir is not None else ""
        self._control = ControlClient(config, deps, holder=credentials.identity)
        self._control.origin.load(self._keystore)
        self._failover = self._control.failover
        self._contact = self._control.contact
        self.identity = credentials.identity
        self._enrolment = Enrolment(self._control, self._save_identity, on_trust_changed=callbacks.on_trust_changed)
        self._poller = ConfigPoller(
            self._control,
            callbacks,
            credentials.secrets,
            keystore=self._keystore,
            bundle_version=lambda: self._enrolment.bundle_version,
            report_headers=self._report_headers,
            shared=deps.shared_parts,
            neighbours=deps.neighbours,
        )
        self.call_reports = CallReportSender(deps.rng, callbacks.calls, self._save_compared_names)
        self._process_id = os.urandom(8).hex().encode()
        self.credential_headers: ReportHeaders = ()
        """For each registration and poll, if the certificate alone does not entitle the proxy to them."""
        self._registration = config.registration
        self._is_starting = False
        self._present_connections = trio.CancelScope()
        self._ignored_reason = ""
        self._cut_off_reason = ""
        """Why the configuration cannot be updated, although a control plane runs."""
        self._identity_unsaved = False
        self._registrars = {each: self._make_registrar(each) for each in self._failover.addresses}
        self._pool: ControlPool | None = None

    @property
    def status(self) -> AgentStatus:
        """Return the present status of the agent."""
        identity = self.identity.current
        poller = self._poller
        freshness = self._freshness(identity)
        reason = self._not_ready_reason(freshness)
        return AgentStatus(
            ready=not reason,
            reason=reason,
            node=self._config.node,
            control=str(self._failover.current),
            spiffe_id=identity.spiffe_id if identity else "",
            certificate_expiry=identity.not_after if identity else 0.0,
            certificate=freshness,
            version=poller.applied,
            from_disk=poller.from_disk,
            refused=poller.refused,
            refused_reason=poller.refused_reason,
            connected=self._contact.connected,
            last_contact=self._contact.last,
            problem=self._contact.problem,
            control_planes=tuple(map(str, self._failover.addresses)),
            last_contacts=tuple((str(address), each.contact.last) for address, each in self._registrars.items()),
            state=self._state_directory,
            state_problem=self._keystore.problem if self._keystore is not None else "",
            renewal_problem=self._enrolment.problem,
            problem_kind=self._contact.fault or "",
            renewal_problem_kind=self._enrolment.fault or "",
        )

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        """The control plane counts the shared limits of all proxies (a ``LeaseStore``)."""
        if self._pool is None:
            # Only few proxies have shared limits.
            from meshd.agent.leases import ControlPool

            # All proxies use the same control plane for shared limits, independently of the one that they poll.
            failover = ControlPlaneFailover(
                sorted(self._failover.addresses, key=str), back_after=COUNTER_FAILBACK_DELAY
            )
            self._pool = ControlPool(Channel(self._control, failover=failover))
        return await self._pool.request_leases(allowance, reports)

    def load(self) -> bool:
        """Load the last valid certificate and configuration from the disk.

        Returns:
            True if both are valid. ``run`` applies this configuration only if no control plane sends a newer one.
        """
        identity = self._keystore.load_identity() if self._keystore else None
        if identity is None or not self._accepts_stored(identity):
            return False
        self._enrolment.adopt(identity)
        if not self._poller.load():
            return False
        if self._keystore is not None and (names := self._keystore.load_compared_names()):
            self.call_reports.want(names)
        return True

    async def run(self, fetch_page: FetchPage | None = None) -> NoReturn:
        """Join the mesh if necessary. Then renew, register and poll until cancelled.

        Args:
            fetch_page: Returns the admin pages that operators request through the control plane.

        Raises:
            StartError: there is no certificate, and the control plane refuses to issue one, or is not the expected
                one.
        """
        renewals = Channel(self._control, self._enrolment.channel_trust)
        polls = Channel(self._control)
        registrations = [(each, self._control.channel_to(address)) for address, each in self._registrars.items()]
        report_channels = (
            [self._control.channel_to(each) for each in self._failover.addresses] if len(registrations) > 1 else []
        )
        try:
            renew = await self._use_node_agent() or partial(self._enrolment.run, renewals)
            if self.identity.current is None:
                await self._join(renewals)
            self._callbacks.on_joined()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_job, renew)
                nursery.start_soon(run_job, self._use_saved_later)
                if len(registrations) > 1:
                    nursery.start_soon(run_job, self.call_reports.run, report_channels)
                while True:
                    # Connections from an old address would only end with a timeout.
                    async with trio.open_nursery() as address_nursery:
                        for registrar, channel in registrations:
                            address_nursery.start_soon(run_job, registrar.run, channel)
                        address_nursery.start_soon(run_job, self._poll, polls, fetch_page)
                        with trio.CancelScope() as self._present_connections:
                            await self._wait_new_address()
                        address_nursery.cancel_scope.cancel()
                    for _, channel in registrations:
                        channel.close()
                    polls.close()
        finally:
            for channel in (renewals, polls, *report_channels, *(channel for _, channel in registrations)):
                channel.close()
        raise AssertionError("the loops do not end")

    async def _use_saved_later(self) -> None:
        """Start with the saved configuration if the control planes hang. It may allow what they now deny."""
        if self._poller.saved is not None:
            await trio.sleep(self._config.limits.start_timeout)
            self._poller.use_saved()

    async def _wait_new_address(self) -> None:
        """Wait until the machine has another address, and put it into the registration."""
        own_address = self._deps.own_address
        before = self._registration.address
        if own_address is None:
            await trio.sleep_forever()
        address = before
        while address == before:
            await trio.sleep_until(next_tick(ADDRESS_INTERVAL))
            # Between two addresses, the machine has no route.
            with suppress(OSError):
                address = own_address()
        log.info("this machine has a new address", extra={"address": address, "before": before})
        self._registration = attrs.evolve(self._registration, address=address)

    def reconnect(self) -> None:
        """Register and poll on new connections now, because the network has been interrupted."""
        self._present_connections.cancel()

    def set_certificate_ttl(self, seconds: int) -> None:
        """See ``Enrolment.set_ttl``."""
        self._enrolment.set_ttl(seconds)

    def set_health(self, healthy: bool, problem: str = "", fault: ApplicationFault | None = None) -> None:  # noqa: FBT001
        """Report whether the application may receive requests, and its problem, if there is one."""
        line = mask_unprintable(problem[:MAX_REASON_LENGTH])
        kind = fault.value if fault else ""
        self._set_registration(attrs.evolve(self._registration, healthy=healthy, problem=line, problem_kind=kind))

    def set_container(
        self,
        address: str,
        ports: tuple[ContainerPort, ...],
        sites: tuple[str, ...],
        password: str = "",
        long_polls: str = "",
    ) -> None:
        """Report the present address, ports, published hosts and long polls of a container."""
        self._set_registration(
            attrs.evolve(
                self._registration, address=address, ports=ports, sites=sites, password=password, long_polls=long_polls
            )
        )

    def set_open_tunnels(self, hosts: tuple[str, ...] | None) -> None:
        """Report the tunnels that work: see ``Registration.open_tunnels``."""
        self._set_registration(attrs.evolve(self._registration, open_tunnels=hosts))

    def set_starting(self, *, is_starting: bool) -> None:
        """While a sidecar is starting, callers prefer other instances."""
        if is_starting != self._is_starting:
            self._is_starting = is_starting
            for registrar in self._registrars.values():
                registrar.register_now()

    def _current_registration(self) -> Registration:
        registration = self._registration
        if self._is_starting and registration.inbound_port and not registration.problem:
            return attrs.evolve(
                registration, problem=HEALTH_PENDING, problem_kind=ApplicationFault.HEALTH_PENDING.value
            )
        return registration

    def announce_takeover(self) -> None:
        """Report that the previous process with this name no longer accepts connections. Idempotent."""
        if self._registration.process:
            return
        self._set_registration(attrs.evolve(self._registration, process=f"{self._deps.rng.getrandbits(64):x}"))

    def _set_registration(self, registration: Registration) -> None:
        if registration != self._registration:
            self._registration = registration
            for each in self._registrars.values():
                each.register_now()

    def report_soon(self) -> None:
        """The report headers have changed.

        A poll may be waiting, so there is an additional registration, but at most one between two renewals.
        """
        for each in self._registrars.values():
            each.register_soon()

    async def leave(self) -> None:
        """Unregister the proxy at each control plane. Takes at most ``leave_timeout``, and never fails.

        Cancel ``run`` first, because its next poll would register the proxy again.
        """
        async with trio.open_nursery() as nursery:
            for address, registrar in self._registrars.items():
                nursery.start_soon(
                    run_owned,
                    Contained(Owner.REQUEST, "unregister"),
                    registrar.leave,
                    self._control.channel_to(address),
                )

    async def finish(self) -> None:
        """Send the last reports about calls to each control plane, after ``run`` has ended.

        Takes at most ``leave_timeout``, and never fails.
        """
        channels = [self._control.channel_to(each) for each in self._failover.addresses]
        with trio.move_on_after(self._config.limits.leave_timeout):
            await self.call_reports.finish(channels)
        for channel in channels:
            channel.close()

    def close(self) -> None:
        """Release the state directory. Idempotent."""
        if self._pool is not None:
            self._pool.close()
        if self._keystore is not None:
            self._keystore.close()

    def _make_registrar(self, address: Address) -> ProxyRegistrar:
        return ProxyRegistrar(
            address,
            self._control,
            self._current_registration,
            partial(self._registration_headers, address),
            rejoin=self._enrolment.rejoin,
            on_other_trust_domain=partial(self._follow_trust_domain, address),
            call_reports=self.call_reports,
            on_link_change=partial(self._report_link, address),
        )

    def _report_link(self, address: Address) -> None:
        """Tell the other control planes that the link to this one has failed, or works again."""
        for other, each in self._registrars.items():
            if other != address:
                each.register_now()
        if self._has_link():
            self._cut_off_reason = ""
        else:
            self._poller.use_saved()

    def _has_link(self) -> bool:
        return any(each.failing_since is None for each in self._registrars.values())

    async def _follow_trust_domain(self, address: Address, error: OtherTrustDomain) -> None:
        """Move to the trust domain of a control plane, once none with the present one is left.

        A proxy that cannot follow would keep its policies forever, so it is not ready.
        """
        if self._has_link():
            return
        has_followed = await self._enrolment.follow(address, error.trust_domain)
        self._cut_off_reason = "" if has_followed or self._has_link() else str(error)

    def _report_headers(self) -> ReportHeaders:
        headers = self._callbacks.report_headers(self.status)
        if problem := self._link_problem():
            headers += ((LINK_PROBLEM_HEADER, header_text(problem)),)
        return headers + self.credential_headers

    def _link_problem(self) -> str:
        """Why the proxy may lack its newest configuration; "" if no reason is known."""
        if self._contact.problem:
            return self._contact.problem
        seconds = trio.current_time() - self._poller.downloading_since
        return f"the download has not finished after {seconds:.0f} s" if seconds > SLOW_DOWNLOAD else ""

    def _registration_headers(self, receiver: Address) -> ReportHeaders:
        """Return the additional headers of a registration.

        With several control planes, they include the present version, because only one control plane is polled.
        They also name the control planes that fail, because these may share nothing else with the others.
        """
        headers = (*self._report_headers(), (PROCESS_HEADER, self._process_id))
        if len(self._failover) == 1:
            return headers
        return (*headers, *self._poller.status_headers(), *self._failed_links(receiver))

    def _failed_links(self, receiver: Address) -> ReportHeaders:
        now = trio.current_time()
        failed = [
            (str(address), each.contact.problem, int(now - each.failing_since))
            for address, each in self._registrars.items()
            if each.failing_since is not None and address != receiver
        ]
        if not failed:
            return ()
        # Most proxies never send a report.
        from meshd.protocol.messages import reports

        rows = (reports.FailedLink(reports.one_line(url), reports.one_line(reason), age) for url, reason, age in failed)
        return ((reports.UNREACHABLE_HEADER, write(reports.FailedLinks(tuple(rows)[: reports.MAX_FAILED_LINKS]))),)

    def _accepts_stored(self, identity: Identity) -> bool:
        """Whether a stored identity matches the configuration of this proxy."""
        from meshd.agent.identity import EXPIRED, identity_problem

        config = self._config
        if config.trust_bundle and self._keystore is not None and self._keystore.joined_with(config.trust_bundle):
            # The roots may have been replaced since then. The stored identity contains the newer ones.
            config = attrs.evolve(config, trust_bundle="")
        reason = identity_problem(identity, config, self._deps.wall_clock())
        self._ignored_reason = reason
        if reason == EXPIRED:
            self._enrolment.adopt_expired(identity)
        elif reason:
            log.warning("the stored identity does not match the configuration and is ignored", extra={"why": reason})
        return not reason

    async def _use_node_agent(self) -> Callable[[], Awaitable[NoReturn]] | None:
        """Get an identity from the node agent of this machine.

        Return the function that renews it; None if the proxy must join itself.
        """
        if self._deps.lender is None:
            return None
        # HTTP/2 is only loaded when it is necessary.
        from meshd.agent.workload_api import WorkloadApiClient

        client = WorkloadApiClient(
            self._deps.lender,
            self._config,
            self._deps,
            self.identity,
            self._callbacks.on_trust_changed,
            has_roots=lambda: bool(self._enrolment.bundle_version),
        )
        if not await client.begin(self._contact):
            return None
        if self._poller.saved is None:
            self._poller.load()
        return client.run

    async def _join(self, channel: Channel) -> None:
        if not (self._enrolment.token or self._enrolment.can_return):
            hint = "Create a token with `meshd token create`, then run the printed `meshd join` command or use --token"
            raise await self._enrolment.no_token_error("proxy", "join token", hint, self._ignored_reason)
        await self._enrolment.join_when_reachable(channel)

    async def _poll(self, channel: Channel, fetch_page: FetchPage | None) -> None:
        failures = redials = 0
        await self._wait_known()
        while True:
            await self._save_again()
            try:
                # Only a response ends the last problem, so the poll after a failure does not wait for a change.
                result = await self._poll_once(channel, waits=not failures)
                if result.recall_query or result.tap_queries or result.page_queries:
                    await self._answer_queries(channel, result, fetch_page)
                self._contact.worked("poll", REJOIN_ACTIVITY)
                failures = redials = 0
            except EXPECTED_ERRORS as error:
                is_unregistered = isinstance(error, ControlError) and error.code == "unregistered"
                if is_unregistered and redials < MAX_REDIALS and self._registrars[self._failover.current].is_connected:
                    # A load balancer has chosen another replica. A second registration there would never be renewed.
                    redials += 1
                    channel.close()
                    continue
                failures += 1
                self._contact.failed("poll", error, failures)
                if failures >= len(self._failover):
                    self._poller.use_saved()
                # The control plane may have been restarted or replaced. Register again on this connection.
                if is_unregistered and await self._register_on(channel) and failures == 1:
                    continue
                await trio.sleep(self._contact.pause(error, failures))
                continue
            limits = self._config.limits
            if result.quick or self._control.origin.is_unconfirmed:
                await trio.sleep(limits.poll_interval * self._deps.rng.uniform(0.5, 1.5))
            else:
                await trio.sleep(limits.news_interval)

    async def _poll_once(self, channel: Channel, *, waits: bool) -> PollResult:
        if self._poller.confirmed != self._poller.applied and not self._poller.pending_change():
            self._report_version()
        try:
            result = await self._poller.poll(channel, waits=waits and not self._control.origin.is_unconfirmed)
        except EXPECTED_ERRORS:
            # A configuration that cannot be fetched or read must not hold up a ban.
            with suppress(*EXPECTED_ERRORS):
                await self._refresh_bundle(channel)
            raise
        if result.changed and not self._poller.pending_change():
            self._report_version()
        await self._refresh_bundle(channel)
        return result

    async def _refresh_bundle(self, channel: Channel) -> None:
        if version := self._poller.announced_bundle:
            await self._enrolment.refresh_bundle(channel, version)

    def _report_version(self) -> None:
        """Soon report the present version to the control planes that are not polled.

        An operator may be waiting for it there.
        """
        for address, each in self._registrars.items():
            if address != self._failover.current:
                each.register_soon()

    async def _wait_known(self) -> None:
        """Wait until one of the control planes has our registration, and make it the present one."""
        async with trio.open_nursery() as nursery:

            async def wait(address: Address, registrar: ProxyRegistrar) -> None:
                await registrar.wait_known()
                if not (self._poller.applied or self._poller.refused):
                    self._callbacks.on_registered()
                if address != self._failover.current:
                    # The first choice distributes the proxies evenly, so that control plane gets a little more time.
                    await trio.sleep(self._config.limits.poll_interval)
                    while address != self._failover.current:
                        self._failover.leave(self._failover.current)
                nursery.cancel_scope.cancel()

            for address, each in self._registrars.items():
                nursery.start_soon(wait, address, each)

    async def _register_on(self, channel: Channel) -> bool:
        """Register at the control plane of this channel."""
        try:
            await self._registrars[self._failover.current].register(channel)
        except EXPECTED_ERRORS as error:
            self._contact.failed("registration", error, 1)
            return False
        self._contact.worked("registration")
        return True

    async def _answer_queries(self, channel: Channel, result: PollResult, fetch_page: FetchPage | None) -> None:
        # This is rarely necessary.
        from meshd.agent import uploader

        if fetch_page is not None:
            for query in result.page_queries:
                await uploader.upload_page(channel, query, fetch_page)
        if (recall := self._callbacks.find_requests) is None:
            return
        if result.recall_query:
            await uploader.upload_recorded_request(channel, result.recall_query, recall)
        for query in result.tap_queries:
            await uploader.upload_latest_requests(channel, query, recall)

    def _freshness(self, identity: Identity | None) -> str:
        if identity is None:
            return ""
        return self._config.rotation.freshness(identity.not_before, identity.not_after, self._deps.wall_clock())

    def _not_ready_reason(self, freshness: str) -> str:
        reason = self._contact.problem or self._poller.refused_reason
        problem = f" ({reason})" if reason else ""
        if not freshness:
            return f"the proxy has not received a certificate from {self._failover.current} yet{problem}"
        if freshness in (Freshness.EXPIRED, Freshness.NOT_YET):
            return f"the certificate is not valid at this time{problem}"
        if not self._poller.applied:
            return f"the proxy has not received a configuration from {self._failover.current} yet{problem}"
        return (
            self._cut_off_reason
            and f"the proxy no longer receives configuration and must rejoin: {self._cut_off_reason}"
        )

    def _save_compared_names(self, names: bytes) -> None:
        if self._keystore is not None:
            self._keystore.save_compared_names(names)

    def _save_identity(self, identity: Identity) -> None:
        STATE_WRITES.submit((self, "identity"), partial(self._write_identity, identity))

    def _write_identity(self, identity: Identity) -> None:
        # An identity from the node agent must not be stored here.
        if self._keystore is not None and not identity.lent_by:
            failures = self._keystore.failures
            self._keystore.save_identity(identity)
            if self._config.trust_bundle:
                self._keystore.save_joined_with(self._config.trust_bundle)
            self._identity_unsaved = self._keystore.failures != failures

    async def _save_again(self) -> None:
        """Repeat a failed write. The disk may have been full, and may have room now."""
        identity = self.identity.current
        if self._identity_unsaved and identity is not None:
            self._save_identity(identity)
        await self._poller.save()
