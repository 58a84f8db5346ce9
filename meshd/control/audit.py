"""The audit log: one JSON object a line for each issued certificate and each refused attempt.

The file is append-only, has the mode 0600, and is flushed after each line. A line contains the peer, identity and
node, the action, the serial number, and the reason for the decision. It never contains a key, a token or a request.
If the audit log cannot be written, the action is rejected, so that nothing is signed without a record.

Bans need the certificates that are still valid. They are rare, so they read the log, and no separate list is kept.
"""

from __future__ import annotations

import contextlib
import datetime
import gzip
import json
import os
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path

import attrs

from meshd.control.state.files import UnreadableState, list_state
from meshd.disk.deadlines import DISKS
from meshd.disk.files import ensure_directory
from meshd.errors import ConfigError, MeshdError
from meshd.masking import mask_url

MAX_FIELD_LENGTH = 512
"""Characters of one value. The limit prevents a peer from filling the disk with long values."""
SHARED_EVENTS = frozenset(
    {
        "certificate_used",
        "configuration_changed",
        "rollout",
        "configuration_not_changed",
        "quota_reset",
        "service_forgotten",
        "request_recalled",
        "requests_watched",
        "intercept_started",
        "intercept_ended",
        "intercept_refused",
    }
)
"""The events that all control planes need, and that do not change the shared state."""


class AuditWriteError(MeshdError):
    """The disk rejected a record that must be written before the action.

    The caller did nothing wrong, and a retry may succeed.
    """


class AuditLog:
    """An open audit log file. The control plane opens and closes it. Several processes may append to the same file."""

    def __init__(
        self, path: Path, wall_clock: Callable[[], float], share: Callable[[bytes], object] | None = None
    ) -> None:
        """Open the file for appending. Create it if it does not exist.

        Raises:
            ConfigError: its directory cannot be made private, or the file cannot be opened.
        """
        ensure_directory(path.parent)
        self._path = path
        self._wall_clock = wall_clock
        try:
            self._descriptor = _open(path)
        except OSError as error:
            raise ConfigError(f"the audit log cannot be opened: {error.strerror}", origin=str(path)) from error
        self._incomplete = _ends_within_a_line(path)
        self._held: list[bytes] | None = None
        self._failed = False
        self.share = share
        """Takes the lines of ``SHARED_EVENTS`` instead of the file, if that is lost with its pod. May raise OSError."""

    @contextlib.contextmanager
    def holding(self) -> Iterator[list[bytes]]:
        """Collect the lines that are written within the block, and write none of them to the file.

        The caller must store them.
        """
        held = self._held = []
        try:
            yield held
        finally:
            self._held = None

    def write(self, event: str, **fields: str | float) -> None:
        """Append one event.

        Raises:
            AuditWriteError: the file could not be written.
        """
        now = datetime.datetime.fromtimestamp(self._wall_clock(), tz=datetime.UTC)
        record: dict[str, str | float] = {"time": now.isoformat(timespec="milliseconds"), "event": event}
        for name, value in fields.items():
            record[name] = mask_url(value)[:MAX_FIELD_LENGTH] if isinstance(value, str) else value
        line = json.dumps(record, separators=(",", ":")).encode("ascii") + b"\n"
        if self.share is None or self._held is not None or event not in SHARED_EVENTS:
            self.append(line)
            return
        try:
            self.share(line)
        except (OSError, ConfigError) as error:
            raise AuditWriteError(f"the audit log entry cannot be stored: {error}") from error

    def append(self, line: bytes) -> None:
        """Append whole lines.

        Raises:
            AuditWriteError: the file could not be written.
        """
        if self._held is not None:
            self._held.append(line)
            return
        if self._incomplete:
            # After a full disk the last line may be incomplete. The new record must begin on a line of its own.
            line = b"\n" + line
        try:
            # A single write that is shorter than PIPE_BUF is not mixed with an append by another process.
            written = DISKS.change(self._path.parent, lambda: os.write(self._descriptor, line))
        except OSError as error:
            self._failed = True
            raise AuditWriteError(f"the audit log {self._path} cannot be written: {error.strerror}") from error
        self._failed = self._incomplete = is_short = written != len(line)
        if is_short:
            raise AuditWriteError(f"the audit log {self._path} cannot be written: the disk is full")

    def probe(self) -> str:
        """Return why the file cannot be written; "" if it can. After a failure, this writes an event to find it out."""
        try:
            if self._failed:
                self.write("audit_log_tested")
        except AuditWriteError as error:
            return str(error)
        return ""

    def tail(self, size: int) -> frozenset[bytes]:
        """Return the last lines, at most this number of bytes."""
        with contextlib.suppress(OSError), self._path.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - size))
            return frozenset(file.read(size).splitlines(keepends=True))
        return frozenset()

    def reopen(self) -> None:
        """Continue in a new file, after a log rotation moved the old one away.

        Raises:
            OSError: the new file cannot be opened. The old file stays in use.
        """
        descriptor = _open(self._path)
        # The number stays valid, because a thread may be about to write.
        os.dup2(descriptor, self._descriptor, inheritable=False)
        os.close(descriptor)
        self._incomplete = False

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)


def _open(path: Path) -> int:
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
    return DISKS.change(path.parent, lambda: os.open(path, flags, 0o600), undo=os.close)


def _ends_within_a_line(path: Path) -> bool:
    try:
        with path.open("rb") as file:
            return file.seek(0, os.SEEK_END) > 0 and file.seek(-1, os.SEEK_END) >= 0 and file.read(1) != b"\n"
    except OSError:
        return False


def certificate_expiry(line: bytes) -> float:
    """Return when the certificate of a log line expires, or 0 if the line has no certificate."""
    if b'"not_after"' in line:
        with contextlib.suppress(ValueError, KeyError, TypeError):
            return float(json.loads(line)["not_after"])
    return 0.0


def latest_expiry(path: Path) -> float:
    """Return when the last certificate in an audit log expires, or 0 if the log has no certificate. Raises UnreadableState."""
    try:
        with path.open("rb") as file:
            return max((certificate_expiry(line) for line in file if b'"certificate_issued"' in line), default=0.0)
    except FileNotFoundError:
        return 0.0
    except OSError as error:
        raise UnreadableState(path, error.strerror or str(error)) from error


@attrs.frozen
class IssuedCertificate:
    """One certificate. ``not_after``: seconds since the epoch."""

    identity: str
    serial: str
    not_after: float
    node: str


def unexpired_certificates(log: Path, now: float) -> Iterator[IssuedCertificate]:
    """Yield the certificates of the log that have not expired, once for each node that has got or used them.

    Raises:
        OSError: a file of the log cannot be read.
    """
    return (issued for _, issued in _read_unexpired(log, now))


def unexpired_lines(log: Path, now: float) -> Iterator[tuple[bytes, float]]:
    """Yield the same certificates as log lines, each with its expiry time. Raises as ``unexpired_certificates``."""
    return ((line, issued.not_after) for line, issued in _read_unexpired(log, now))


def _read_unexpired(log: Path, now: float) -> Iterator[tuple[bytes, IssuedCertificate]]:
    for path in list_state(log.parent, f"{log.name}*"):
        for line in _read_lines(path):
            if b'"certificate_issued"' not in line and b'"certificate_used"' not in line:
                continue
            try:
                row = json.loads(line)
                issued = IssuedCertificate(row["identity"], row["serial"], float(row["not_after"]), row["node"])
            except (ValueError, KeyError, TypeError):
                # An incomplete line after a full disk.
                continue
            if issued.not_after > now:
                yield line, issued


def _read_lines(path: Path) -> Iterator[bytes]:
    """Yield the lines of one log file, which ``logrotate`` may have compressed."""
    with gzip.open(path) if path.suffix == ".gz" else path.open("rb") as stream:
        try:
            yield from stream
        except (EOFError, zlib.error):
            # The file is being compressed.
            return
