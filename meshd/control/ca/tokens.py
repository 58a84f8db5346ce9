"""Join tokens, which a proxy or a node agent presents for its first certificate.

A token is valid for one identity, once. The state directory contains only a hash of its secret, its expiry time and
its identity. Using a token creates a file that only one process can create, so control planes that share the
directory cannot both accept it. The file contains the pin of the public key in the certificate request. If the first
response was lost, a request with the *same* key may use the token again, and no other request can.

Every user with write access to the state directory can create tokens: ``meshd token create`` does not need a running
control plane.
"""

from __future__ import annotations

import hmac
import json
import re
import secrets
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import attrs

from meshd.certs.spiffe.id import NODE_PATH
from meshd.control.audit import AuditWriteError
from meshd.control.ca.hashes import hash_secret, matches_secret_hash
from meshd.control.state.files import CorruptState, UnreadableState, list_state, load_state
from meshd.disk import files
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.messages.proxy import is_name
from meshd.units import DAYS, MINUTES

DEFAULT_TTL = 10 * MINUTES
"""Source: SPIRE's join_token TTL of 600 s."""
MAX_TTL = 30 * DAYS
USED_TOKEN_RETENTION = 1 * DAYS
"""How long a used or expired token stays in the list, so that the error message can give the reason."""
MAX_CLOCK_SKEW = 120 * MINUTES
"""A token from further in the future is refused. After a correction of the clock, it would be valid for too long."""
MAX_TOKEN_LENGTH = 256
"""The longest accepted token, in characters."""

_TOKEN = re.compile(r"meshd1\.([0-9a-f]{16})\.([A-Za-z0-9_-]{32,64})")
_ID = re.compile(r"[0-9a-f]{16}")


@attrs.frozen
class Token:
    """The stored facts about a token. Times are seconds since the epoch; ``used`` 0: not used yet."""

    id: str
    namespace: str
    service_account: str
    node: str
    """The only node that may use it, "" for any node. Without a service account: the machine whose agent joins
    with it."""
    created: float
    expires: float
    hash: str = attrs.field(repr=False)
    used: float = 0.0
    used_by: str = attrs.field(default="", repr=False)
    """The pin of the public key that it was used for."""
    machine: str = ""
    """The Docker machine whose agent has requested it for a container."""

    @property
    def for_machine(self) -> bool:
        """Whether it is for a node agent, and not for a workload."""
        return not self.service_account

    @property
    def identity(self) -> str:
        """The path of the SPIFFE ID: ``ns/default/sa/reviews``, or ``meshd/node/web-1``."""
        if self.for_machine:
            return f"{NODE_PATH}{self.node}".removeprefix("/")
        return f"ns/{self.namespace}/sa/{self.service_account}"

    def state(self, now: float) -> str:
        """``used``, ``expired`` or ``valid``."""
        if self.used:
            return "used"
        return "valid" if self.created - MAX_CLOCK_SKEW <= now < self.expires else "expired"


@attrs.frozen
class TokenUse:
    """The file that marks a token as used."""

    used: float
    used_by: str


class TokenStore:
    """The tokens of one directory. It has no state in memory; several instances may use the same directory."""

    def __init__(self, directory: Path, wall_clock: Callable[[], float]) -> None:
        """Use a directory. Create it with the mode 0700 if necessary.

        Raises:
            ConfigError: it cannot be made private.
        """
        self._directory = files.ensure_directory(directory)
        self._wall_clock = wall_clock

    def create(
        self,
        namespace: str,
        service_account: str,
        *,
        ttl: float = DEFAULT_TTL,
        node: str = "",
        prune: bool = True,
        machine: str = "",
    ) -> tuple[Token, str]:
        """Create a token for a workload or a node agent.

        Without a namespace and a service account, the token is for the agent of the machine ``node``. With ``prune``,
        old tokens are removed, which reads all tokens. ``machine``: see ``Token``.

        Returns:
            The stored facts, and the token's text, which is shown once and not stored.

        Raises:
            ConfigError: a name or the lifetime is not allowed, or the directory cannot be written.
        """
        names = (("namespace", namespace), ("service account", service_account), ("node", node or "any"))
        for what, name in names if namespace or service_account else (("machine", node),):
            if not is_name(name):
                raise ConfigError(f"{name!r} is not a valid {what} name: use letters, digits, '-', '_' and '.'")
        if not 1 <= ttl <= MAX_TTL:
            raise ConfigError(f"the lifetime of a token must be between 1 second and {MAX_TTL / DAYS:.0f} days")
        now = self._wall_clock()
        identifier, secret = secrets.token_hex(8), secrets.token_urlsafe(32)
        token = Token(
            identifier,
            namespace,
            service_account,
            node,
            float(now),
            float(now + ttl),
            hash_secret(secret),
            machine=machine,
        )
        try:
            if prune:
                self.prune()
            files.create(self._record_path(identifier), json.dumps(attrs.asdict(token)).encode())
        except OSError as error:
            raise ConfigError(f"the token cannot be stored: {error.strerror}", origin=str(self._directory)) from error
        return token, f"meshd1.{identifier}.{secret}"

    def list(self) -> tuple[Token, ...]:
        """Return the readable tokens, the oldest first, including used and expired ones of the last day.

        Raises:
            UnreadableState: the directory cannot be listed.
        """
        tokens = []
        for path in list_state(self._directory, "*.json"):
            # `meshd check` reports the file. It must not prevent new tokens.
            with suppress(UnreadableState):
                if token := self._load(path.stem):
                    tokens.append(token)
        return tuple(sorted(tokens, key=lambda token: (token.created, token.id)))

    def revoke(self, identifier: str) -> bool:
        """Revoke a token. Return False if the ID does not exist. Certificates that were issued for it stay valid."""
        if not _ID.fullmatch(identifier):
            return False
        found = files.remove(self._record_path(identifier))
        files.remove(self._used_path(identifier))
        return found

    def check(self, text: str, *, node: str = "") -> Token:
        """Check a token without using it.

        Raises:
            IdentityError: it is unknown, expired, or for another node.
            AuditWriteError: it cannot be read at the moment.
        """
        match = _TOKEN.fullmatch(text.strip()) if len(text) <= MAX_TOKEN_LENGTH else None
        if match is None:
            raise IdentityError("this is not a join token: expected the whole line that `meshd token create` printed")
        token = self._load_for_use(match[1])
        if token is None or not matches_secret_hash(match[2], token.hash):
            raise IdentityError("the control plane does not know this join token: create one with `meshd token create`")
        # An agent may not know its machine's name in the mesh yet. The token contains it.
        if token.node and token.node != node and (node or not token.for_machine):
            raise IdentityError(f"the join token is only for the node {token.node!r}")
        if self._wall_clock() < token.created - MAX_CLOCK_SKEW:
            raise IdentityError(
                "the join token has a date in the future: check the clock of the control plane, and create a new "
                "token with `meshd token create`"
            )
        if self._wall_clock() >= token.expires:
            what = "been used already" if token.used else "expired"
            raise IdentityError(f"the join token has {what}: create a new one with `meshd token create`")
        return token

    def redeem(self, text: str, pin: str, *, node: str = "") -> Token:
        """Use a token for the public key with this pin. The same key may use it again until the token expires.

        Raises:
            IdentityError: as ``check``; or it was used for another key.
            AuditWriteError: it cannot be marked as used.
        """
        token = self.check(text, node=node)
        if not token.used:
            self._mark_used(token.id, pin)
            # The first process that created the file has used the token. The content of the file decides.
            token = self._load_for_use(token.id) or token
        if not token.used or not hmac.compare_digest(token.used_by, pin):
            raise IdentityError("the join token has been used already: create a new one with `meshd token create`")
        return token

    def prune(self) -> None:
        """Remove tokens that expired more than a day ago."""
        horizon = self._wall_clock() - USED_TOKEN_RETENTION
        for token in self.list():
            if token.expires < horizon:
                self.revoke(token.id)

    def _mark_used(self, identifier: str, pin: str) -> None:
        mark = {"used": float(self._wall_clock()), "used_by": pin}
        try:
            files.create(self._used_path(identifier), json.dumps(mark).encode())
        except OSError as error:
            # If the token cannot be marked as used, it must be rejected. Otherwise it could be used again.
            raise AuditWriteError(f"the join token cannot be marked as used: {error.strerror}") from error

    def _load_for_use(self, identifier: str) -> Token | None:
        try:
            return self._load(identifier)
        except CorruptState as error:
            raise IdentityError(
                "the record of this join token is corrupt: create a new one with `meshd token create`"
            ) from error
        except UnreadableState as error:
            # After this error, a proxy tries the same token again.
            raise AuditWriteError("the record of this join token cannot be read; see `meshd check`") from error

    def _load(self, identifier: str) -> Token | None:
        token = load_state(self._record_path(identifier), Token, lenient=False)
        if token is None:
            return None
        try:
            use = load_state(self._used_path(identifier), TokenUse)
        except CorruptState:
            use = TokenUse(1.0, "unreadable")
        if use is None:
            return token
        return attrs.evolve(token, used=use.used, used_by=use.used_by)

    def _record_path(self, identifier: str) -> Path:
        return self._directory / f"{identifier}.json"

    def _used_path(self, identifier: str) -> Path:
        return self._directory / f"{identifier}.used"
