"""Authentication of operators: their stored credentials, and which operator sends a request.

Every user with write access to the state directory can add and remove operators, also while a control plane runs. The
control plane reads the file of operators for every request, so removing an operator takes effect immediately.
"""

from __future__ import annotations

import json
import logging
import re
import secrets
from collections.abc import Callable
from pathlib import Path

import attrs

from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.requests import Caller, Refusal
from meshd.control.ca.hashes import hash_secret, matches_secret_hash
from meshd.control.state.files import UnreadableState, list_state, load_state
from meshd.disk import files
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.messages.proxy import is_name
from meshd.units import DAYS

log = logging.getLogger(__name__)

OPERATORS_DIRECTORY = "operators"
"""The name of the directory within the state directory."""
DEFAULT_TTL = 90 * DAYS
MAX_TTL = 3650 * DAYS
MAX_CREDENTIAL_LENGTH = 512
"""The longest accepted credential, in characters."""
_CREDENTIAL = re.compile(r"meshdop1\.([A-Za-z0-9._-]{1,253})\.([A-Za-z0-9_-]{32,64})")

OWNER = Operator("owner", Role.ADMIN)
"""The holder of the local credential can read and write the state directory, and therefore already has every right."""


@attrs.frozen
class OperatorRecord:
    """The stored facts about an operator. Times are seconds since the epoch."""

    name: str
    role: str
    created: float
    expires: float
    hash: str = attrs.field(repr=False)


class OperatorStore:
    """The operators of one directory. It has no state in memory; several instances may use the same directory."""

    def __init__(self, directory: Path, wall_clock: Callable[[], float]) -> None:
        self._directory = directory
        self._wall_clock = wall_clock

    def add(self, name: str, role: Role, *, ttl: float = DEFAULT_TTL) -> tuple[OperatorRecord, str]:
        """Add an operator, or give an existing one a new role and credential.

        Returns:
            The stored record, and the credential, which is shown once and not stored.

        Raises:
            ConfigError: the name or the lifetime is not allowed, or the directory cannot be written.
        """
        if not is_name(name):
            raise ConfigError(f"{name!r} is not a valid operator name: use letters, digits, '-', '_' and '.'")
        if not 1 <= ttl <= MAX_TTL:
            raise ConfigError(f"the lifetime of a credential must be between 1 second and {MAX_TTL / DAYS:.0f} days")
        now = self._wall_clock()
        secret = secrets.token_urlsafe(32)
        record = OperatorRecord(name, role.word, float(now), float(now + ttl), hash_secret(secret))
        files.ensure_directory(self._directory)
        try:
            files.write(self._file(name), json.dumps(attrs.asdict(record)).encode())
        except OSError as error:
            raise ConfigError(
                f"the operator cannot be stored: {error.strerror}", origin=str(self._file(name))
            ) from error
        return record, f"meshdop1.{name}.{secret}"

    def list(self) -> tuple[OperatorRecord, ...]:
        """Return the readable operators by name, including those with an expired credential.

        Raises:
            UnreadableState: the directory cannot be listed.
        """
        records = []
        for path in list_state(self._directory, "*.json"):
            try:
                if record := self._load(path.stem):
                    records.append(record)
            except UnreadableState as error:
                log.warning("%s; this operator is not listed", error)
        return tuple(records)

    def remove(self, name: str) -> bool:
        """Remove an operator. Return False if the name does not exist."""
        return is_name(name) and files.remove(self._file(name))

    def check(self, credential: str) -> Operator:
        """Return the operator with this credential.

        Raises:
            IdentityError: the credential is unknown or has expired.
        """
        match = _CREDENTIAL.fullmatch(credential) if len(credential) <= MAX_CREDENTIAL_LENGTH else None
        try:
            record = self._load(match[1]) if match is not None else None
        except UnreadableState as error:
            raise IdentityError(
                "the control plane cannot read the record of this operator: run `meshd check` on its machine"
            ) from error
        if match is None or record is None or not matches_secret_hash(match[2], record.hash):
            raise IdentityError(
                "the control plane does not know this operator credential: create a new one with `meshd operator add`"
            )
        if self._wall_clock() >= record.expires:
            raise IdentityError(
                f"the credential of {record.name} has expired: create a new one with `meshd operator add`"
            )
        return Operator(record.name, Role[record.role.upper()])

    def _load(self, name: str) -> OperatorRecord | None:
        record = load_state(self._file(name), OperatorRecord, lenient=False)
        return record if record and record.name == name and record.role.upper() in Role.__members__ else None

    def _file(self, name: str) -> Path:
        return self._directory / f"{name}.json"


def check_role(operator: Operator, role: Role, what: str) -> None:
    """Raise ``Refusal`` if the operator has a lower role. ``what`` is the action, for the message."""
    if operator.role < role:
        raise Refusal(
            403,
            "not_admin",
            f"only operators with the role {role.word} can {what}; {operator.name} has the role {operator.role.word}",
            hint="run on the control plane's machine, with `sudo` if systemd runs it: "
            f"meshd operator add {operator.name} --role {role.word}",
        )


@attrs.frozen
class OperatorAuthenticator:
    """Checks the credentials of operators.

    ``is_local``: whether a caller is the control plane's own user on the same machine. ``admins``: SPIFFE IDs of
    workloads that have the role admin.
    """

    operators: OperatorStore
    is_local: Callable[[Caller], bool]
    admins: frozenset[str] = frozenset()

    def require(self, caller: Caller, role: Role, what: str) -> Operator:
        """Return the operator who sent the request, if the operator has at least this role.

        Args:
            caller: The sender of the request.
            role: The lowest role that is sufficient.
            what: The action, for the error message: "list the proxies".

        Raises:
            Refusal: the caller is not an operator, or its role is too low.
        """
        operator = self._find(caller)
        if operator is None:
            shown = "; the credential in the request is not valid for an operator" if caller.bearer else ""
            raise Refusal(
                403,
                "not_admin",
                f"only operators can {what}{shown}",
                hint="run this command on the control plane's machine as its user, or with `sudo` if systemd runs it; or log in"
                " with `meshd login`",
            )
        check_role(operator, role, what)
        return operator

    def _find(self, caller: Caller) -> Operator | None:
        if self.is_local(caller):
            return OWNER
        if caller.spiffe is not None and str(caller.spiffe) in self.admins:
            return Operator(str(caller.spiffe), Role.ADMIN)
        if not caller.bearer.startswith("meshdop1."):
            return None
        try:
            return self.operators.check(caller.bearer)
        except IdentityError as error:
            raise Refusal(401, "no_credential", str(error)) from error
