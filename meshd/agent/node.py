"""The node agent: joins a machine to the mesh, and keeps the identities of its workloads current.

The node agent has a certificate for the machine, not for a workload. This certificate is on disk, so that a restart
needs no new proof. The workloads' keys are only in memory, unless the operator also wants them on disk
(``node_svids.py``). An unavailable control plane has no effect until a certificate expires.

::

    node agent
    ├ renew      the machine's own certificate, after half of its lifetime
    ├ poll       waits for changes of the identities on this machine
    └ keys       certificates for all of them, renewed after half of their lifetimes

After a bug, a loop restarts with backoff, and the others continue (``net/owners.py``).

The control plane exchanges the machine's proof for a join token (``control/ca/attestation.py``), with
which the agent gets its certificate.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import NoReturn

import trio

from meshd.agent.client import (
    EXPECTED_ERRORS,
    REJOIN_ACTIVITY,
    Channel,
    ControlClient,
    ControlError,
    ControlPlaneRequest,
    Unreachable,
    bearer_headers,
)
from meshd.agent.enrolment import Enrolment, GetToken
from meshd.agent.identity import EXPIRED, identity_problem
from meshd.agent.node_svids import NodeFile, NodeKeys, NodeTokens
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity
from meshd.certs.storage import Keystore
from meshd.certs.workload_api.identities import JwtIdentity, KeyringSnapshot, TokenUnavailable
from meshd.errors import ConfigError, IdentityError, StartError
from meshd.net.address import Address
from meshd.net.owners import Contained, Owner, process_problems, run_job, run_owned
from meshd.net.writes import STATE_WRITES
from meshd.protocol.messages.node import (
    MAX_ENTRIES_SIZE,
    REPORT_INTERVAL,
    Challenge,
    Entry,
    JoinRequest,
    JoinToken,
    read_entries,
)
from meshd.protocol.messages.proxy import BUNDLE_HEADER, FORMAT_HEADER, read, write
from meshd.protocol.messages.reports import PROBLEMS_HEADER, problem_report
from meshd.protocol.snapshot.formats import FORMAT

log = logging.getLogger(__name__)


SAVE_DELAY = 1.0
"""Seconds until a change is on disk, if the keys are stored there."""
MAX_IMMEDIATE_POLLS = 5
"""The number of immediate requests for changes. Two control planes with different data would cause requests
without end."""
POLL_ACTIVITY = "the request for the identities of this machine"
_SUPPORTED_FORMAT = (FORMAT_HEADER, str(FORMAT).encode())


class NodeAgent:
    """A ``Keyring``.

    Created by ``app``, which calls ``load``, then ``run`` in its own nursery, and ``close`` at the end.
    """

    def __init__(
        self,
        config: AgentConfig,
        deps: AgentDependencies,
        prove: GetToken | None = None,
        *,
        file: NodeFile | None = None,
    ) -> None:
        """Open the state directory. Nothing is sent yet.

        Args:
            config: The address of the control plane, and the trusted roots. If ``node`` is "", the proof determines
                it.
            deps: Network, clocks, randomness, keys.
            prove: Gets a join token if there is no certificate; by default it returns the configured one.
            file: The file for the keys of programs; None keeps them only in memory.

        Raises:
            ConfigError: the state directory cannot be used.
        """
        self._config = config
        self._deps = deps
        self._file = file
        self._may_join = prove is not None or bool(config.token)
        self._keystore = Keystore.open(config.state_dir, deps.resources) if config.state_dir is not None else None
        self._control = control = ControlClient(config, deps)
        control.origin.load(self._keystore)
        self._holder, self._failover, self._contact = control.holder, control.failover, control.contact
        self._keys = NodeKeys(config, deps, self._contact)
        self._enrolment = Enrolment(control, self._on_new_identity, prove)
        self._tokens = NodeTokens(Channel(control), deps.wall_clock)
        self._version = b""
        self._ignored_reason = ""

    @property
    def node(self) -> str:
        """The name of this machine in the mesh, "" before it has joined."""
        identity = self._holder.current
        return SpiffeId.parse(identity.spiffe_id).node if identity is not None else ""

    @property
    def snapshot(self) -> KeyringSnapshot:
        return self._keys.snapshot

    async def wait_change(self, seen: KeyringSnapshot) -> KeyringSnapshot:
        return await self._keys.wait_change(seen)

    async def token(self, entry: Entry, audiences: tuple[str, ...]) -> JwtIdentity:
        if entry not in self.snapshot.entries:
            raise IdentityError(f"the WorkloadIdentity {entry.name} no longer exists")
        if not self.node:
            raise TokenUnavailable(self.waiting_for())
        return await self._tokens.get(entry, audiences)

    @property
    def roots(self) -> str:
        """The roots of the mesh as PEM, "" before this machine has joined."""
        identity = self._holder.current
        return identity.bundle_pem if identity is not None else ""

    async def request(self, method: bytes, path: str, body: bytes) -> bytes:
        """Send one request as this machine, and return the body of the response. Raises as ``Channel.request``."""
        with closing(Channel(self._control)) as channel:
            return (await channel.request(ControlPlaneRequest(method, path, body))).body

    def waiting_for(self) -> str:
        """Return why no workload can get an identity yet, "" if they can."""
        problem = f" ({self._contact.problem})" if self._contact.problem else ""
        if not self.node:
            return f"this machine has not joined the mesh at {self._failover.current} yet{problem}"
        if not self._version:
            return f"the control plane at {self._failover.current} has not sent the identities of this machine yet{problem}"
        return ""

    def first_expiry(self) -> float:
        """When the first certificate of a program expires, in seconds since the epoch; 0 if there is none."""
        return min((each.not_after for each in self.snapshot.identities.values()), default=0.0)

    def load(self) -> bool:
        """Load this machine's certificate from the disk. Return whether there is a valid one."""
        identity = self._keystore.load_identity() if self._keystore is not None else None
        if identity is None:
            return False
        self._ignored_reason = identity_problem(identity, self._config, self._deps.wall_clock(), of_node=True)
        if self._ignored_reason == EXPIRED:
            self._enrolment.adopt_expired(identity)
            return False
        if self._ignored_reason:
            log.warning(
                "the stored identity does not match the configuration and is ignored",
                extra={"why": self._ignored_reason},
            )
            return False
        self._enrolment.adopt(identity)
        self._keys.trust(identity)
        if self._file is not None and (stored := self._file.load()) is not None:
            self._version = stored.version.encode("ascii", "replace")
            self._keys.restore(stored.entries, dict(stored.identities), stored.jwks)
        return True

    async def run(self) -> NoReturn:
        """Join the mesh if necessary. Then keep the keys up to date, until cancelled.

        Raises:
            StartError: this machine cannot join, and a retry would not help.
        """
        renewals = Channel(self._control, self._enrolment.channel_trust)
        polls, certificates = Channel(self._control), Channel(self._control)
        try:
            if self._holder.current is None:
                await self._join(renewals)
            log.info(
                "this machine has joined the mesh", extra={"node": self.node, "control": str(self._failover.current)}
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_job, self._enrolment.run, renewals)
                nursery.start_soon(run_job, self._keys.run, certificates)
                nursery.start_soon(run_job, self._poll, polls)
                for address in self._failover.addresses if len(self._failover) > 1 else ():
                    nursery.start_soon(run_job, self._report_presence, address)
                if self._file is not None:
                    nursery.start_soon(run_job, self._save_changes, self._file)
        finally:
            for channel in (renewals, polls, certificates):
                channel.close()
        raise AssertionError("the loops do not end")

    async def leave(self) -> None:
        """Tell each control plane that this agent stops. Takes at most ``leave_timeout``, and never fails.

        Cancel ``run`` first, because its next request would undo this.
        """
        request = ControlPlaneRequest(b"DELETE", "/v1/node/entries", timeout=self._config.limits.leave_timeout)

        async def send(address: Address) -> None:
            with closing(self._control.channel_to(address)) as channel, suppress(*EXPECTED_ERRORS):
                await channel.request(request)

        async with trio.open_nursery() as leave_nursery:
            for address in self._failover.addresses if self._holder.current is not None else ():
                leave_nursery.start_soon(run_owned, Contained(Owner.REQUEST, "unregister"), send, address)

    async def _report_presence(self, address: Address) -> NoReturn:
        """Poll a control plane while another one is in use, so that it does not miss this agent.

        Its entries are not used. Their version may differ, because each control plane may have its own keys.
        """
        version = b""
        with closing(self._control.channel_to(address)) as channel:
            while True:
                pause = REPORT_INTERVAL / 2
                if address != self._failover.current and self._version:
                    headers = ((b"if-none-match", version or self._version), (b"prefer", b"wait=%d" % REPORT_INTERVAL))
                    request = ControlPlaneRequest(
                        b"GET", "/v1/node/entries", headers=(*headers, _SUPPORTED_FORMAT), limit=MAX_ENTRIES_SIZE
                    )
                    with suppress(*EXPECTED_ERRORS):
                        version = (await channel.request(request)).headers.get(b"etag") or b""
                        pause = self._config.limits.poll_interval / 2
                await trio.sleep(pause)

    def close(self) -> None:
        """Release the state directory, and close the last connection. Idempotent."""
        self._tokens.close()
        if self._keystore is not None:
            self._keystore.close()

    async def _join(self, channel: Channel) -> None:
        if not (self._may_join or self._enrolment.can_return):
            hint = "Create a token with `meshd token create --node NAME`, and use it with --token or --token-file"
            raise await self._enrolment.no_token_error("machine", "proof of its name", hint, self._ignored_reason)
        await self._enrolment.join_when_reachable(channel)

    def _on_new_identity(self, identity: Identity) -> None:
        """Handle a new certificate for this machine, or new roots."""
        if not SpiffeId.parse(identity.spiffe_id).node:
            self._holder.current = None
            raise StartError(
                f"the join token is for {identity.spiffe_id}, not for a node agent:"
                " create one with `meshd token create --node NAME`"
            )
        if self._keystore is not None:
            STATE_WRITES.submit("identity", partial(self._keystore.save_identity, identity))
        self._keys.trust(identity)

    async def _save_changes(self, file: NodeFile) -> NoReturn:
        while True:
            snapshot = self.snapshot
            STATE_WRITES.submit("keys", partial(file.save, snapshot, self._version.decode("ascii", "replace")))
            await self.wait_change(snapshot)
            # Several changes often arrive together.
            await trio.sleep(SAVE_DELAY)

    async def _poll(self, channel: Channel) -> NoReturn:
        failures = immediate_polls = 0
        while True:
            started = trio.current_time()
            try:
                changed = await self._poll_once(channel)
            except EXPECTED_ERRORS as error:
                failures += 1
                self._contact.failed(POLL_ACTIVITY, error, failures)
                if isinstance(error, ControlError) and error.code == "banned":
                    self._drop_identities()
                if isinstance(error, IdentityError) and not self._contact.last and self._may_join:
                    await self._enrolment.rejoin()
                await trio.sleep(self._contact.pause(error, failures))
                continue
            failures = 0
            self._contact.worked(POLL_ACTIVITY, REJOIN_ACTIVITY)
            limits = self._config.limits
            # Pause if a control plane responds immediately without changes, or with different data each time.
            immediate_polls = immediate_polls + 1 if trio.current_time() - started < limits.poll_interval else 0
            poll_at_once = changed and immediate_polls < MAX_IMMEDIATE_POLLS
            await trio.sleep(limits.news_interval if poll_at_once or not immediate_polls else limits.poll_interval)

    def _drop_identities(self) -> None:
        """This machine is banned, so its programs lose their identities."""
        if self._version:
            log.error("this machine is banned from the mesh: its workloads have lost their identities")
            self._version = b""
            self._keys.set_entries((), "")

    async def _poll_once(self, channel: Channel) -> bool:
        limits, origin = self._config.limits, self._control.origin
        wait = limits.poll_wait if self._version and not origin.is_unconfirmed else 0.0
        headers = [_SUPPORTED_FORMAT, (BUNDLE_HEADER, self._enrolment.bundle_version.encode()), *origin.headers()]
        if self._version:
            headers += (
                (b"if-none-match", self._version),
                (b"prefer", b"wait=%d" % wait),
                (PROBLEMS_HEADER, write(problem_report(process_problems().rows()))),
            )
        request = ControlPlaneRequest(
            b"GET",
            "/v1/node/entries",
            headers=tuple(headers),
            limit=MAX_ENTRIES_SIZE,
            timeout=limits.request_timeout + wait,
        )
        reply = await channel.request(request)
        origin.take_stamp(reply.headers)
        changed = reply.status != 304
        version = reply.headers.get(b"etag")
        if not version:
            raise Unreachable(f"the response of {self._failover.current} has no version")
        if changed:
            response, ignored = read_entries(reply.body)
            for reason in ignored[:8]:
                log.warning(
                    "an entry is ignored: this agent may be older than the control plane", extra={"why": reason}
                )
            self._version = version
            if response.jwks != self.snapshot.jwks.get(self.snapshot.trust_domain):
                self._tokens.clear()
            self._keys.set_entries(response.entries, response.jwks, response.other_jwks)
            log.info(
                "the control plane has sent the identities of this machine", extra={"entries": len(response.entries)}
            )
        if bundle := reply.headers.get(BUNDLE_HEADER):
            await self._enrolment.refresh_bundle(channel, bundle.decode("ascii", "replace"))
        return changed


ChallengeResponder = Callable[[str], JoinRequest]
"""Responds to a challenge, "" if none is necessary. It may read files, because they may have been renewed. Raises
IdentityError."""


def attestation_token_getter(responder: ChallengeResponder, *, challenged: bool = False, bearer: str = "") -> GetToken:
    """Return a function that gets a join token.

    Args:
        responder: Creates the proof.
        challenged: Whether the proof signs a challenge.
        bearer: A credential to send with it.
    """

    async def prove(channel: Channel) -> str:
        challenge = ""
        try:
            if challenged:
                challenge_request = ControlPlaneRequest(b"POST", "/v1/node/challenge")
                challenge = read(Challenge, (await channel.request(challenge_request)).body, lenient=True).challenge
            request = ControlPlaneRequest(b"POST", "/v1/node/join", write(responder(challenge)), bearer_headers(bearer))
            return read(JoinToken, (await channel.request(request)).body, lenient=True).token
        except ConfigError as error:
            raise Unreachable(f"the control plane's response is invalid: {error}") from error

    return prove
