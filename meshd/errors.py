"""The classes of errors, and the response flag that each one has in access logs. Pure.

The main types have the name of the cause: ``ConfigError`` (the configuration), ``ProtocolError`` (a peer that
violates a protocol), ``UpstreamError`` (an upstream that does not respond), ``Denied`` (a policy that denies a
request) and ``IdentityError`` (a certificate or token that is not valid). ``StartError`` ends a command with an exit
code. The code that calls a library converts its errors to these types with ``raise ... from``. Only
``proxy/http/replies.py`` converts them to responses. An exception that is no ``MeshdError`` is a bug of meshd.
"""

from __future__ import annotations

from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple, Self

BUG = "a bug in meshd"


class ProblemKind(StrEnum):
    """What kind of problem a process reports. The values are part of the API."""

    RESOURCE = "resource"
    """A part of a resource does not work, and no other kind fits."""
    NOT_APPLIED = "not_applied"
    """A part of a resource is rejected. Usually its traffic is refused."""
    PREVIOUS_CODE = "previous_code"
    """The new version of an Adapter has not loaded, and the previous one still decides."""
    PREVIOUS_LIST = "previous_list"
    """A list cannot be loaded again, and its earlier content still decides."""
    MISSING_KEYS = "missing_keys"
    """A proxy has no keys of a token issuer. The resource of the problem is the issuer."""
    SKIPPED_ENTRIES = "skipped_entries"
    """Some keys of an issuer or lines of a password file cannot be used. The others work."""
    OWN_CERTIFICATE = "own_certificate"
    """The mesh certificate expires soon, and its renewal fails."""
    OWN_STATE = "own_state"
    OWN_PROCESS = "own_process"
    """A worker or an Envoy hangs, or ends again and again."""
    OWN_LISTENER = "own_listener"
    """A proxy accepts no connections at an address of its configuration."""
    TUNNEL = "tunnel"
    """A sidecar has no tunnel to a gateway, or a gateway cannot take any."""
    BUG = "bug"
    FAILING_JOB = "failing_job"
    LOST_OUTPUT = "lost_output"
    OVERLOAD = "overload"
    NEEDED_SERVICE = "needed_service"
    """The outage of a service without which requests fail."""
    OPTIONAL_SERVICE = "optional_service"
    REFUSED_CALLER = "refused_caller"
    """STRICT refuses a caller without a certificate."""
    DENIED_CALLER = "denied_caller"
    """A policy denies the TCP connections of a caller."""
    REFUSED_CLIENT = "refused_client"
    """A user or a browser of a sidecar's machine may not call with its identity."""
    UNCHECKED_USERS = "unchecked_users"
    """A sidecar cannot find out which user of its machine calls."""
    UNREACHABLE = "unreachable"
    """A proxy gets no TCP connection to an instance. The resource is its address. This has a report of its own."""
    STALLING_ADAPTER = "stalling_adapter"
    """An Adapter blocks the event loop."""
    REPLACED_ADAPTER = "replaced_adapter"
    """The process of a threaded Adapter keeps failing."""
    UNUSED_SETTING = "unused_setting"
    EXPIRING_LIST = "expiring_revocation_list"
    EXPIRED_LIST = "expired_revocation_list"


class RuntimeProblem(NamedTuple):
    """A problem that a process reports for ``meshd check``, until it reports the same ``key`` without a text."""

    kind: ProblemKind
    resource: str
    """What has the problem: a resource (``AccessList default/blocked``), a service, a flag, a file or an address."""
    text: str
    """For people only."""
    part: str = ""
    """Distinguishes several problems of one resource."""

    @property
    def key(self) -> tuple[ProblemKind, str, str]:
        """Equal for all reports about the same problem."""
        return self.kind, self.resource, self.part


class LinkFault(StrEnum):
    """Why a control plane or a node agent cannot be used, for the causes that have a hint. The values are part of the API."""

    BANNED = "banned"
    NOT_YET_VALID = "not_yet_valid"
    """A certificate is from the future, so a clock is wrong."""
    EXPIRED = "expired"
    """The certificate of the CA or of the control plane has expired, or a clock is wrong."""
    NO_CREDENTIAL = "no_credential"
    """The client has neither a valid certificate nor a token."""
    CERTIFICATE_REFUSED = "certificate_refused"
    TRUST_DOMAIN = "trust_domain"
    WRONG_SERVER = "wrong_server"
    CONTROL_STATE = "control_state"
    """The control plane cannot use its state."""
    NODE_AGENT = "node_agent"
    HANDSHAKE_CLOSED = "handshake_closed"


class ResponseFlag(StrEnum):
    """The reason for a response: Envoy's ``%RESPONSE_FLAGS%``."""

    NO_HEALTHY_UPSTREAM = "UH"
    UPSTREAM_CONNECTION_FAILURE = "UF"
    UPSTREAM_OVERFLOW = "UO"
    NO_ROUTE = "NR"
    RETRY_LIMIT_EXCEEDED = "URX"
    NO_CLUSTER = "NC"
    DURATION_TIMEOUT = "DT"
    DOWNSTREAM_TERMINATION = "DC"
    UPSTREAM_TIMEOUT = "UT"
    LOCAL_RESET = "LR"
    UPSTREAM_REMOTE_RESET = "UR"
    UPSTREAM_TERMINATION = "UC"
    DELAY_INJECTED = "DI"
    FAULT_INJECTED = "FI"
    RATE_LIMITED = "RL"
    RATE_LIMIT_SERVICE_ERROR = "RLSE"
    UNAUTHORIZED_EXTERNAL = "UAEX"
    STREAM_IDLE_TIMEOUT = "SI"
    DOWNSTREAM_PROTOCOL_ERROR = "DPE"
    UPSTREAM_PROTOCOL_ERROR = "UPE"
    OVERLOAD_MANAGER = "OM"
    DNS_FAILURE = "DF"


class TlsFault(Enum):
    """Why a TLS handshake failed, for the causes that have a hint."""

    PLAIN_TEXT = auto()
    VERSION = auto()
    CIPHER = auto()
    ALPN = auto()
    ALERT = auto()
    CLOSED = auto()
    NO_CERTIFICATE = auto()
    UNKNOWN_ISSUER = auto()
    EXPIRED = auto()
    NOT_YET_VALID = auto()
    REVOKED = auto()
    TRUST_DOMAIN = auto()


class MeshdError(Exception):
    """The base class of all errors that meshd raises on purpose."""

    tls_fault: TlsFault | None = None
    link_fault: LinkFault | None = None

    def with_link_fault(self, fault: LinkFault | None) -> Self:
        """This error, with the reason why a control plane cannot be used."""
        self.link_fault = fault
        return self

    def with_tls_fault(self, fault: TlsFault | None) -> Self:
        """This error, with the cause of a failed handshake."""
        self.tls_fault = fault
        return self


class ConfigError(MeshdError):
    """A resource, a snapshot or a setting is not valid.

    Args:
        message: What is wrong and how to fix it, in one line.
        origin: The place: ``file.yaml:9:7``, a resource name, or "".
        path: The field, as ``spec.http[0].route[0].weight``, or "".
        code: Finding code such as ``IST0106`` or ``MD0001``, or "".
    """

    exit_code: int = 65
    """The exit code of a command that ends with this error."""

    def __init__(self, message: str, *, origin: str = "", path: str = "", code: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.origin = origin
        self.path = path
        self.code = code

    def __str__(self) -> str:
        parts = [part for part in (self.origin, self.path, self.message) if part]
        return ": ".join(parts)


class DirectoryError(ConfigError):
    """A directory for the state of meshd cannot be used."""

    exit_code = 78


class ProtocolError(MeshdError):
    """The peer violated its protocol.

    Args:
        message: The violation in one line, without the received bytes.
        status: The status of the response, if a response is still possible.
        detail: Envoy-like ``%RESPONSE_CODE_DETAILS%`` token, e.g. ``http1.codec_error``.

    ``begun`` is the beginning of a request whose head was rejected, so that logs can identify the request.
    """

    begun = b""

    def __init__(self, message: str, *, status: int = 400, detail: str = "codec_error") -> None:
        super().__init__(message)
        self.status = status
        self.detail = detail


class ConnectionLost(MeshdError):
    """The peer reset the connection, or the connection ended in the middle of a message."""


class ConnectionRefused(ConnectionLost):
    """No program listens at the address."""


class TlsAlert(ConnectionLost):
    """The peer ended TLS with a fatal alert, such as ``unknown ca``."""

    tls_fault = TlsFault.ALERT

    def __init__(self, message: str, name: str = "") -> None:
        super().__init__(message)
        self.name = name


class UpstreamError(MeshdError):
    """An upstream did not send a usable response.

    Args:
        reason: Envoy's reset reason: ``remote connection failure``, ``connection timeout``, ``connection
            termination``, ``remote reset``, ``protocol error``, ``overflow``, ...
        flag: The response flag.
        cause: The detail, such as the operating system's message, or "".
        sent: True when any byte of the request may have reached the upstream.
        hint: How to correct the failure. None selects the usual hint of the flag; "" is for a cause that has its own.
        reset_code: HTTP/2's error code, if the upstream has reset the stream.
    """

    def __init__(
        self,
        reason: str,
        flag: ResponseFlag,
        *,
        cause: str = "",
        sent: bool = False,
        hint: str | None = None,
        reset_code: int | None = None,
    ) -> None:
        super().__init__(f"{reason}: {cause}" if cause else reason)
        self.reason = reason
        self.flag = flag
        self.cause = cause
        self.sent = sent
        self.hint = hint
        self.reset_code = reset_code

    @property
    def is_refused_stream(self) -> bool:
        """Whether an HTTP/2 server has said that it did not process the request."""
        return self.flag is ResponseFlag.UPSTREAM_REMOTE_RESET and not self.sent


REFUSED_STREAM_REASON: Final = r"(URX,)?UR(,URX)?; (remote refused stream reset|upstream_reset_before_response_started\{remote_refused_stream_reset)"
"""Matches the beginning of ``x-meshd-reason`` if the server of meshd's proxy or of Envoy has refused a stream."""


def upstream_protocol_error(cause: str, *, sent: bool = True) -> UpstreamError:
    """The error for a response that breaks the rules of its protocol."""
    return UpstreamError("protocol error", ResponseFlag.UPSTREAM_PROTOCOL_ERROR, cause=cause, sent=sent)


def upstream_connection_error(cause: str, hint: str | None = None) -> UpstreamError:
    """The error for a connection that could not be opened."""
    return UpstreamError("remote connection failure", ResponseFlag.UPSTREAM_CONNECTION_FAILURE, cause=cause, hint=hint)


def no_healthy_upstream_error(cause: str) -> UpstreamError:
    """The error for a destination without an endpoint that the proxy may use."""
    return UpstreamError("no healthy upstream", ResponseFlag.NO_HEALTHY_UPSTREAM, cause=cause)


class NoResponseError(UpstreamError):
    """The connection ended during a request, before any byte of a response.

    This does not mean that the upstream is unhealthy. Both sides may close a connection between two requests, while
    the next request is already on its way. If ``sent`` is False, the upstream has certainly not processed the
    request.
    """


class StreamReset(MeshdError):
    """A client gets no response, on purpose: its stream is reset, or its connection is closed.

    Args:
        code: HTTP/2's error code (RFC 9113 section 7).
    """

    def __init__(self, code: int) -> None:
        super().__init__("reset on purpose")
        self.code = code


class DeadlineExceeded(MeshdError):
    """A time limit was exceeded.

    Args:
        what: The name of the limit: ``route timeout``, ``per-try timeout``, ``request head``, ``idle``, ...
    """

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} exceeded")
        self.what = what


class Denied(MeshdError):
    """A policy denied the request.

    Args:
        detail: The policy and rule, for logs. Untrusted clients never see it.
        status: HTTP status of the response.
    """

    def __init__(self, detail: str, *, status: int = 403) -> None:
        super().__init__(detail)
        self.detail = detail
        self.status = status


class IdentityError(MeshdError):
    """A certificate, chain, SPIFFE ID or token is not valid."""


class UnknownIssuer(IdentityError):
    """No trusted certificate authority has signed the peer's certificate."""

    tls_fault = TlsFault.UNKNOWN_ISSUER


WRONG_USAGE: Final = 2
"""The exit code for invalid flags and arguments."""
UNUSABLE: Final = 65
"""The exit code for configuration and other input that cannot be used (``EX_DATAERR`` of sysexits.h)."""
UNREACHABLE: Final = 69
"""The exit code for a server that does not respond (``EX_UNAVAILABLE``)."""


class StartError(MeshdError):
    """A command cannot start or continue. The error has the exit code."""

    def __init__(self, message: str, *, exit_code: int = 78) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def describe_os_error(error: OSError) -> str:
    """The message of the system in lower case, such as ``connection refused``."""
    return (error.strerror or str(error)).lower()


def with_cause(error: Exception, cause: BaseException | None) -> Exception:
    """The error with its ``__cause__``, for compiled modules whose callers read the cause.

    mypyc ignores the ``from`` of a ``raise`` statement.
    """
    error.__cause__ = cause
    return error


def first_error(error: BaseException) -> BaseException:
    """The first exception in nested groups. Any other exception is returned itself."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


_LINK_FAULTS: Final = {
    TlsFault.EXPIRED: LinkFault.EXPIRED,
    TlsFault.NOT_YET_VALID: LinkFault.NOT_YET_VALID,
    TlsFault.ALERT: LinkFault.CERTIFICATE_REFUSED,
    TlsFault.CLOSED: LinkFault.HANDSHAKE_CLOSED,
}


def link_fault_of(error: BaseException | None) -> LinkFault | None:
    """The fault of a failed request to a control plane. That of the deepest cause counts, because it is the most exact."""
    if error is None:
        return None
    fault = link_fault_of(error.__cause__)
    if fault is not None or not isinstance(error, MeshdError):
        return fault
    if error.link_fault is None and error.tls_fault is not None:
        return _LINK_FAULTS.get(error.tls_fault)
    return error.link_fault


def strip_traceback(error: BaseException | None) -> None:
    """Remove the traceback and the causes of an error that has been handled.

    A traceback has frames, and their variables contain the error again. Such a cycle, with the connections and
    buffers of its request, would stay in memory until a collection of the oldest generation. An untrusted client
    could create thousands of them.
    """
    while error is not None and error.__traceback__ is not None:
        error.__traceback__ = None
        error = error.__cause__ or error.__context__
