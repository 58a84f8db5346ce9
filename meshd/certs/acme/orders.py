"""Sends the requests for certificates to one authority: nonces, the account, and the steps of an order.

All requests use the HTTP client for external services, which never connects to blocked addresses. An authority may use
several servers, so there is one client for each of them.

Any response can be lost, although the authority has carried out the request. Most requests are then sent again. The
start of a challenge and the certificate request change a state and are refused the second time, so the state is read
first.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Final
from urllib.parse import urljoin

import attrs
import trio

from meshd.certs.acme import messages
from meshd.certs.acme.csr import create_key, create_request
from meshd.certs.acme.jws import AccountKey, ExternalAccount
from meshd.certs.acme.messages import DNS, PENDING, PROCESSING, READY, VALID, Authorization, Challenge, Directory, Order
from meshd.certs.acme.problems import (
    BAD_NONCE,
    INVALID,
    NO_ACCOUNT,
    RATE_LIMITED,
    UNAUTHORIZED,
    UNREACHABLE,
    UNSUPPORTED,
    UNTRUSTED,
    AcmeError,
    read_problem,
)
from meshd.certs.acme.records import PendingOrder, Proof
from meshd.certs.tls.contexts import Credential
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.net.backoff import Backoff
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.service import Limits, Service, ServiceError, Trust, UntrustedServerError, origin_of
from meshd.net.http.client import ClientResponse, Origin
from meshd.net.http.retry_after import retry_after
from meshd.text import json_object
from meshd.units import MINUTES, SECONDS

LIMITS: Final = Limits(answer=30 * SECONDS, total=60 * SECONDS, body=1024 * 1024, connections=4)
MAX_NONCE_ATTEMPTS: Final = 5
"""The maximum number of attempts with new nonces. Another server of the authority may not know a nonce yet."""
MAX_SEND_ATTEMPTS: Final = 3
"""How often a request is sent if its responses are lost. After that, the order continues with the next attempt."""
RESEND_DELAY: Final = 1 * SECONDS
MAX_UNUSED_NONCES: Final = 16
"""The maximum number of unused nonces. They expire, so more are useless."""
POLL_BACKOFF: Final = Backoff(first=0.25 * SECONDS, maximum=5 * SECONDS)
"""The pauses between two requests for a state, if the authority names no other."""
STEP_TIMEOUT: Final = 5 * MINUTES
"""The time for a validation, and for the signature of a certificate. After it, the order continues with the next
attempt."""
MAX_RETRY_AFTER: Final = 1 * MINUTES
"""The longest pause between two such requests, whatever the authority asks for."""


@attrs.frozen
class Account:
    """An account at the authority."""

    key: AccountKey
    url: str
    contact: str = ""


Publish = Callable[[Proof], AbstractAsyncContextManager[None]]
"""Serves the response to a challenge. Within the block, the authority can read it."""


class Authority:
    """Sends signed requests to an authority. Its creator closes it.

    Args:
        url: The URL of the directory.
        context: The network, the clock and the random numbers.
        trust: The root certificates for the connections to the authority.
    """

    def __init__(self, url: str, context: ClientContext, trust: Trust) -> None:
        self.url = url
        self._context = context
        self._trust = trust
        self._clients: dict[Origin, ServiceClient] = {}
        self._directory: Directory | None = None
        self._nonces: list[str] = []

    def close(self) -> None:
        """Close idle connections."""
        for client in self._clients.values():
            client.close()

    async def directory(self) -> Directory:
        """Return the URLs of the authority.

        Raises:
            AcmeError: the authority does not respond, or the response is not valid. All functions here raise it.
        """
        if self._directory is None:
            self._directory = messages.read_directory((await self._send("GET", self.url)).body)
        return self._directory

    def forget_directory(self) -> None:
        """Read the directory again before the next request, because its URLs may have changed."""
        self._directory = None
        self._nonces.clear()

    async def get(self, url: str) -> tuple[bytes, float]:
        """Read a public resource. Returns its content, and the seconds that the authority asks to wait."""
        response = await self._send("GET", url)
        return response.body, retry_after(response.headers, self._context.wall_clock())

    async def post(
        self, key: AccountKey, url: str, payload: Mapping[str, Any] | None, *, account: str = ""
    ) -> ClientResponse:
        """Send a signed request that the authority may get twice. If the response is lost, it is sent again."""
        for _ in range(MAX_SEND_ATTEMPTS - 1):
            try:
                return await self.post_once(key, url, payload, account)
            except AcmeError as error:
                if not error.lost:
                    raise
            await trio.sleep(RESEND_DELAY)
        return await self.post_once(key, url, payload, account)

    async def post_once(
        self, key: AccountKey, url: str, payload: Mapping[str, Any] | None, account: str
    ) -> ClientResponse:
        """Send a signed request. If the authority refuses the nonce, the request is signed again with a new one."""
        for _ in range(MAX_NONCE_ATTEMPTS - 1):
            try:
                return await self._post(key, url, payload, account)
            except AcmeError as error:
                if error.kind != BAD_NONCE:
                    raise
                # The other ones are probably as old.
                self._nonces.clear()
        return await self._post(key, url, payload, account)

    async def _post(self, key: AccountKey, url: str, payload: Mapping[str, Any] | None, account: str) -> ClientResponse:
        nonce = self._nonces.pop() if self._nonces else await self._new_nonce()
        body = key.sign(url, nonce, payload, account)
        response = await self._send("POST", url, body)
        if len(self._nonces) < MAX_UNUSED_NONCES and (fresh := _header(response, b"replay-nonce")):
            self._nonces.append(fresh)
        return response

    async def _new_nonce(self) -> str:
        response = await self._send("HEAD", (await self.directory()).new_nonce)
        nonce = _header(response, b"replay-nonce")
        if not nonce:
            raise AcmeError(INVALID, "the CA sent no nonce")
        return nonce

    async def _send(self, method: str, url: str, body: bytes = b"") -> ClientResponse:
        try:
            origin = origin_of(url)
        except ConfigError as error:
            raise AcmeError(INVALID, f"the CA sent an unusable URL: {error}") from error
        if origin.scheme != origin_of(self.url).scheme:
            raise AcmeError(INVALID, "the CA uses both http and https")
        client = self._clients.get(origin)
        if client is None:
            client = self._clients[origin] = self._client(origin)
        headers = [("content-type", "application/jose+json")] if body else []
        _, slash, path = url.partition("//")[2].partition("/")
        try:
            return await client.request(method, slash + path, headers=headers, body=body)
        except ServiceError as error:
            if error.status:
                raise read_problem(error.body, error.status, error.retry_after) from error
            raise AcmeError(
                UNTRUSTED if isinstance(error, UntrustedServerError) else UNREACHABLE, str(error)
            ) from error

    def _client(self, origin: Origin) -> ServiceClient:
        # The requests for a certificate have their own pauses, so the client does not repeat refused requests.
        service = Service(
            f"the CA {origin.host}",
            f"{origin.scheme}://{Address(origin.host, origin.port)}",
            trust=self._trust,
            limits=LIMITS,
            temporary=frozenset(),
            external=True,
        )
        return ServiceClient(service, self._context)

    def poll_delay(self, response: ClientResponse, polls: int) -> float:
        """Return the seconds until the next request for a state."""
        requested = retry_after(response.headers, self._context.wall_clock())
        return min(requested, MAX_RETRY_AFTER) or POLL_BACKOFF.bound(polls + 1)


def _header(response: ClientResponse, name: bytes) -> str:
    return (response.headers.get(name) or b"").decode("latin-1")


def _location(response: ClientResponse, url: str, name: str) -> str:
    """Return the URL of a new resource. ``url`` is that of the request."""
    try:
        if location := _header(response, b"location"):
            return urljoin(url, location)
    except ValueError:
        pass
    raise AcmeError(INVALID, f"the CA sent no URL for the new {name}")


async def register(
    authority: Authority, key: AccountKey, contact: str, external: ExternalAccount | None = None
) -> Account:
    """Create an account, or find the existing one of this key (RFC 8555, section 7.3). This accepts the terms of service.

    Args:
        authority: The authority.
        key: The key of the account.
        contact: The email address of the operator.
        external: The existing customer account, if the authority needs one.
    """
    url = (await authority.directory()).new_account
    payload: dict[str, Any] = {"termsOfServiceAgreed": True, "contact": [f"mailto:{contact}"]}
    if external is not None:
        payload["externalAccountBinding"] = external.bind(key, url)
    response = await authority.post(key, url, payload)
    # An existing account keeps the contact of the request that created it.
    return Account(key, _location(response, url, "account"), contact if response.status == 201 else "")


async def change_contact(authority: Authority, account: Account, contact: str) -> Account:
    """Change the email address of an account."""
    await authority.post(account.key, account.url, {"contact": [f"mailto:{contact}"]}, account=account.url)
    return attrs.evolve(account, contact=contact)


async def fetch_account(authority: Authority, account: Account, external: ExternalAccount | None) -> Account | None:
    """Return an account as the authority knows it. None: it is deactivated, or the authority has lost it."""
    try:
        response = await authority.post(account.key, account.url, None, account=account.url)
    except AcmeError as error:
        if error.kind in {NO_ACCOUNT, UNAUTHORIZED}:
            return None
        if error.status != 500:
            raise
        # step-ca responds with 500 for an unknown account. If the account exists, its key leads to it again.
        return await register(authority, account.key, account.contact, external)
    status = (json_object(response.body) or {}).get("status")
    return None if status in ("deactivated", "revoked") else account


@attrs.frozen(eq=False)
class OrderRequests:
    """The steps of one order.

    Args:
        kinds: The types of challenges that the gateway can answer, the preferred one first.
        publish: Serves the response to a challenge.
        save: Stores the order, so that it continues after a restart.
    """

    authority: Authority
    account: Account
    host: str
    kinds: Sequence[str]
    publish: Publish
    save: Callable[[PendingOrder], None]

    async def obtain(self, pending: PendingOrder | None, replaces: str = "") -> Credential:
        """Get a certificate: create or continue an order, prove the control over the host, and send the request.

        Args:
            pending: An order from before a restart.
            replaces: The name of the certificate that is renewed (RFC 9773, section 5), or "".
        """
        order = await self._continue(pending) if pending is not None else None
        if pending is None or order is None:
            pending, order = await self._begin(replaces)
        if order.status == PENDING:
            for url in order.authorizations:
                await self._prove(url)
            order = await self._wait_while(pending.url, {PENDING})
        if order.status == READY:
            order = await self._finalize(pending, order)
        if order.status == PROCESSING:
            order = await self._wait_while(pending.url, {PROCESSING})
        if order.status != VALID or not order.certificate:
            raise order.error or AcmeError(INVALID, f"the CA's order is {order.status}")
        chain = (await self._post(order.certificate, None)).body.decode("ascii", "replace")
        return Credential(chain, pending.key_pem)

    async def _post(self, url: str, payload: Mapping[str, Any] | None) -> ClientResponse:
        return await self.authority.post(self.account.key, url, payload, account=self.account.url)

    async def _post_once(self, url: str, payload: Mapping[str, Any]) -> ClientResponse:
        return await self.authority.post_once(self.account.key, url, payload, self.account.url)

    async def _finalize(self, pending: PendingOrder, order: Order) -> Order:
        """Send the certificate request. Returns the next state of the order."""
        payload, sends = {"csr": create_request(self.host, pending.key_pem)}, 0
        while True:
            sends += 1
            try:
                response = await self._post_once(order.finalize, payload)
                order = messages.read_order(response.body)
            except AcmeError as error:
                if error.retry_after or error.kind == RATE_LIMITED:
                    raise
                await trio.sleep(RESEND_DELAY)
                # Even a refusal can mean that the authority has accepted an earlier request.
                order = messages.read_order((await self._post(pending.url, None)).body)
                if order.status in {PROCESSING, VALID} or order.error is not None:
                    return order
                if order.status != READY or not error.lost or sends == MAX_SEND_ATTEMPTS:
                    raise
            else:
                if order.status == PROCESSING:
                    await trio.sleep(self.authority.poll_delay(response, 0))
                return order

    async def _continue(self, pending: PendingOrder) -> Order | None:
        """Return the state of an earlier order, None if it cannot continue."""
        try:
            order = messages.read_order((await self._post(pending.url, None)).body)
        except AcmeError as error:
            if error.status in {400, 401, 403, 404, 410}:
                return None
            raise
        return order if order.status in {PENDING, READY, PROCESSING, VALID} else None

    async def _begin(self, replaces: str) -> tuple[PendingOrder, Order]:
        directory = await self.authority.directory()
        url = directory.new_order
        payload: dict[str, Any] = {"identifiers": [{"type": "dns", "value": self.host}]}
        # Only an authority that recommends times for renewals knows this field (RFC 9773, section 5).
        replaces = replaces if directory.renewal_info else ""
        try:
            response = await self._post(url, {**payload, "replaces": replaces} if replaces else payload)
        except AcmeError as error:
            # The renewal was already ordered, another account ordered the old certificate, or the authority does not
            # know it any more. Each authority has its own errors for these cases, and the field is optional.
            if not replaces or error.retry_after or error.kind in {UNREACHABLE, UNTRUSTED, RATE_LIMITED}:
                raise
            response = await self._post(url, payload)
        order = messages.read_order(response.body)
        pending = PendingOrder(_location(response, url, "order"), create_key())
        self.save(pending)
        return pending, order

    async def _prove(self, url: str) -> None:
        """Prove the control over a host of the order."""
        authorization = messages.read_authorization((await self._post(url, None)).body)
        if authorization.status == VALID:
            return
        if authorization.status != PENDING:
            raise authorization.error
        if authorization.host != self.host.removeprefix("*."):
            raise AcmeError(INVALID, f"the CA requests validation of another host: {authorization.host}")
        challenge = self._choose(authorization)
        proof = self.account.key.authorize(challenge.token)
        async with self.publish(Proof(challenge.kind, challenge.token, proof)):
            if challenge.status == PENDING:
                await self._start(url, challenge)
            await self._wait_validated(url, challenge)

    async def _wait_validated(self, url: str, challenge: Challenge) -> None:
        pause, polls, error = POLL_BACKOFF.first, 0, None
        with trio.move_on_after(STEP_TIMEOUT):
            while True:
                await trio.sleep(pause)
                response = await self._post(url, None)
                authorization = messages.read_authorization(response.body)
                if authorization.status == VALID:
                    return
                current = authorization.challenge(challenge.kind)
                error = current.error if current is not None else None
                if authorization.status != PENDING or (current is not None and current.failed):
                    raise error or authorization.error
                polls += 1
                pause = self.authority.poll_delay(response, polls)
        detail = f"the CA did not finish the validation of {self.host}"
        # Without a response, the result of the validation is unknown.
        raise error or AcmeError(UNREACHABLE, detail, validation=polls > 0)

    async def _start(self, url: str, challenge: Challenge) -> None:
        """Ask the authority to validate the host. ``url`` is that of the authorization."""
        for _ in range(MAX_SEND_ATTEMPTS):
            try:
                await self._post_once(challenge.url, {})
            except AcmeError as error:
                if error.retry_after or error.kind == RATE_LIMITED:
                    raise
                await trio.sleep(RESEND_DELAY)
                authorization = messages.read_authorization((await self._post(url, None)).body)
                current = authorization.challenge(challenge.kind)
                if authorization.status != PENDING or current != challenge or (current.failed and not challenge.failed):
                    return
                if not error.lost:
                    raise
            else:
                return
        # step-ca responds only after the validation, which takes too long if a firewall drops the connection.
        raise AcmeError(UNREACHABLE, f"the CA did not respond to the challenge for {self.host}", validation=True)

    def _choose(self, authorization: Authorization) -> Challenge:
        # A challenge that is already in progress must continue, because the authority accepts no other one.
        possible = (each for each in authorization.challenges if each.kind != DNS or DNS in self.kinds)
        started = next((each for each in possible if each.status == PROCESSING), None)
        offered = [each for kind in self.kinds if (each := authorization.challenge(kind)) is not None]
        chosen = started or min(offered, key=lambda each: each.failed, default=None)
        if chosen is None:
            raise AcmeError(UNSUPPORTED, f"the CA offers no challenge for {self.host} that this gateway can answer")
        return chosen

    async def _wait_while(self, url: str, states: set[str]) -> Order:
        """Wait until an order has none of these states any more."""
        order: Order | None = None
        http_status = 0
        with trio.move_on_after(STEP_TIMEOUT):
            polls = 0
            while True:
                response = await self._post(url, None)
                order, http_status = messages.read_order(response.body), response.status
                if order.status not in states:
                    return order
                await trio.sleep(self.authority.poll_delay(response, polls))
                polls += 1
        state = order.status if order is not None else PENDING
        detail = f"the order for {self.host} stayed {state} for {STEP_TIMEOUT / MINUTES:g} minutes"
        raise AcmeError(UNREACHABLE, detail, status=http_status)
