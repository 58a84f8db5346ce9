"""Registers the proxy with each control plane, and renews the registration.

Each control plane gets the registration, so that each is sufficient alone.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import NoReturn

import attrs
import trio

from meshd.agent.callbacks import ReportHeaders
from meshd.agent.client import (
    EXPECTED_ERRORS,
    MAX_REDIALS,
    REJOIN_ACTIVITY,
    Channel,
    ControlClient,
    ControlError,
    ControlPlaneConnectionStatus,
    ControlPlaneFailover,
    ControlPlaneRequest,
    OtherTrustDomain,
)
from meshd.agent.graph_sender import CallReportSender
from meshd.errors import ConfigError, IdentityError
from meshd.net.address import Address
from meshd.protocol.messages.proxy import Registration, RegistrationReply, format_of, read, write
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT, unsupported_release

log = logging.getLogger(__name__)


class ProxyRegistrar:
    """The registration at one control plane. Created by ``Agent``."""

    def __init__(
        self,
        address: Address,
        control: ControlClient,
        registration: Callable[[], Registration],
        headers: Callable[[], ReportHeaders],
        *,
        rejoin: Callable[[], Awaitable[None]],
        on_other_trust_domain: Callable[[OtherTrustDomain], Awaitable[None]],
        call_reports: CallReportSender,
        on_link_change: Callable[[], None],
    ) -> None:
        """Prepare without sending anything.

        ``registration`` and ``headers`` return the present registration and the additional reports.
        ``rejoin`` is called if the control plane does not accept our certificate.
        ``on_other_trust_domain`` is called if it has another trust domain than our certificate.
        ``on_link_change`` is called when registrations begin to fail, and when they work again.
        """
        self._address = address
        self._config = config = control.config
        self._deps = control.deps
        self._is_only_control_plane = len(control.failover) == 1
        """Whether this is the only control plane. Reports about calls then use the same connection."""
        connection_status = ControlPlaneConnectionStatus(config, control.deps, ControlPlaneFailover((address,)))
        self.contact = control.contact if self._is_only_control_plane else connection_status
        """If one of several control planes is unavailable, this is not a problem of the agent."""
        self._registration = registration
        self._headers = headers
        self._rejoin = rejoin
        self._on_other_trust_domain = on_other_trust_domain
        self._call_reports = call_reports
        self._on_link_change = on_link_change
        self.failing_since: float | None = None
        """trio's clock: when the first of the failed registrations began. None: the last one has worked."""
        self.registered = False
        self._refused_reason = ""
        self._renew_now = trio.Event()
        self._renewed_early = False
        self._accepted = trio.Event()
        self._channel: Channel | None = None

    @property
    def is_connected(self) -> bool:
        """Whether the control plane that has accepted the last registration still runs."""
        return self.failing_since is None and self._channel is not None and self._channel.is_open

    async def wait_known(self) -> None:
        """Wait until the control plane has our registration."""
        await self._accepted.wait()

    def register_now(self) -> None:
        """Register again now, because the registration has changed."""
        self._renew_now.set()

    def register_soon(self) -> None:
        """Register again soon, because a report has changed.

        There is at most one additional registration between two renewals.
        """
        if not self._renewed_early:
            self._renewed_early = True
            self._renew_now.set()

    async def run(self, channel: Channel) -> NoReturn:
        """Register, and renew the registration, until cancelled."""
        failures, self._channel = 0, channel
        while True:
            self._renew_now, started = trio.Event(), trio.current_time()
            try:
                ttl = await self.register(channel)
            except EXPECTED_ERRORS as error:
                failures += 1
                self.contact.failed("registration", error, failures)
                if self.failing_since is None:
                    self.failing_since = started
                    self._on_link_change()
                await self._replace_identity(error)
                await trio.sleep(self.contact.pause(error, failures))
                continue
            failures = 0
            self.contact.worked("registration", REJOIN_ACTIVITY)
            if self.failing_since is not None:
                self.failing_since = None
                self._on_link_change()
            # Renew after a third of the lifetime, so that two renewals may fail. The time is random, to distribute the
            # load.
            pause = ttl / 3 * self._deps.rng.uniform(0.8, 1.0)
            timed_out = await self._call_reports.until(
                self._renew_now, pause, *((channel,) if self._is_only_control_plane else ())
            )
            self._renewed_early = self._renewed_early and not timed_out

    async def _replace_identity(self, error: Exception) -> None:
        """Ask for another certificate, if the present one may be the cause of an error."""
        if isinstance(error, OtherTrustDomain):
            await self._on_other_trust_domain(error)
        elif isinstance(error, IdentityError) and not self.contact.last and self._config.token:
            await self._rejoin()

    async def register(self, channel: Channel) -> float:
        """Register once. Return the lifetime of the registration in seconds.

        Raises:
            Unreachable, ControlError, IdentityError, ConfigError: the proxy is not registered.
        """
        # The last release ignores the new fields that are marked as optional, and refuses the others.
        request = ControlPlaneRequest(b"PUT", "/v1/registration", write(self._registration(), FORMAT), self._headers())
        before, self.registered = self.registered, True
        try:
            # If this request is cancelled, the proxy may be registered nevertheless, and must unregister.
            reply = await channel.request(request)
        except EXPECTED_ERRORS as error:
            self.registered = before
            if isinstance(error, ControlError) and error.code == "bad_request":
                # The proxy has checked its registration by the rules of its own release.
                raise ConfigError(
                    f"the control plane at {self._address} cannot read this proxy's registration ({error}):"
                    " upgrade the control plane to the release of this proxy"
                ) from error
            raise
        if format_of(reply.headers) < FIRST_FORMAT:
            raise ConfigError(unsupported_release(f"the control plane at {self._address}"))
        self._call_reports.read_response(reply.headers)
        self._accepted.set()
        result = read(RegistrationReply, reply.body, lenient=True)
        if result.refused and result.refused != self._refused_reason:
            log.warning("this proxy gets no requests from callers: %s", result.refused)
        elif self._refused_reason and not result.refused:
            log.info("this proxy gets requests from callers again")
        self._refused_reason = result.refused
        return float(result.ttl)

    async def leave(self, channel: Channel) -> None:
        """Unregister, if the proxy may be registered. Takes at most ``leave_timeout``, and never fails."""
        if not self.registered:
            return
        request = ControlPlaneRequest(b"DELETE", "/v1/registration", timeout=self._config.limits.leave_timeout)
        try:
            await _send_to_own_replica(channel, request)
            self.registered = False
        except EXPECTED_ERRORS as error:
            log.info(
                "the proxy stopped without deregistering from the control plane",
                extra={"control": str(self._address), "error": str(error)},
            )
        finally:
            channel.close()


async def _send_to_own_replica(channel: Channel, request: ControlPlaneRequest) -> None:
    """Repeat a request on new connections, within its timeout, while another replica has the registration."""
    deadline = trio.current_time() + request.timeout
    for redials_left in reversed(range(MAX_REDIALS)):
        try:
            await channel.request(request)
        except ControlError as error:
            remaining = deadline - trio.current_time()
            if error.code != "other_replica" or not redials_left or remaining <= 0:
                raise
            channel.close()
            request = attrs.evolve(request, timeout=remaining)
        else:
            return
