"""Checks of single fields that several kinds share, such as hosts, ports, durations and protocols. Pure.

Each check yields the problems of one value at one path, and nothing if the value is valid. Source of the rules:
Istio's ``pkg/config/validation`` and ``pkg/config/protocol``.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from typing import TypeVar

import attrs

from meshd.certs.local.names import LOCALHOST
from meshd.config.kinds.fields import Duration, Percent, StringMatch
from meshd.config.kinds.problems import FIELD_WITHOUT_EFFECT, Level, Problem, error, no_effect, warning
from meshd.config.model.hosts import is_ip
from meshd.config.yaml.origins import Path
from meshd.durations import format_duration
from meshd.errors import ConfigError, ProtocolError
from meshd.net.http.validation import check_authority
from meshd.protocol.snapshot.ciphers import (
    ECDH_CURVES,
    allowed_suites,
    is_exclusion,
    is_needless_in_envoy,
    is_supported,
    split_suites,
)
from meshd.protocol.snapshot.regex import full_match, substitute

LABEL = re.compile(r"[a-zA-Z0-9](?:[-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?")
"""One part of a DNS name (RFC 1123)."""

_SNI_FORM = re.compile(r"outbound_\.?[0-9]+\.?_\.?[^_]*\.?_\.?[^_]*[a-zA-Z][^_]*")
"""Istio's own server names (``outbound_.9080_.v1_.reviews...``), which are not DNS names."""

_WILDCARD_LABEL = re.compile(r"\*|\*-?[a-zA-Z0-9](?:[-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?")
_HEADER_NAME = re.compile(r"[-!#$%&'*+.^_`|~A-Za-z0-9]+")
"""A token of RFC 9110."""
_PLAIN_HEADER_NAME = re.compile(r"[-_A-Za-z0-9]+")
"""Characters that Istio accepts in headers that a proxy sets."""
_HEADER_VALUE = re.compile(r"[^\x00-\x08\x0a-\x1f\x7f]*")
_URI_PATH = re.compile(r"[\x21\x22\x24-\x7e]*")
_LABEL_KEY = re.compile(r"[A-Za-z0-9](?:[-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?")
_LABEL_VALUE = re.compile(r"(?:[A-Za-z0-9](?:[-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?")
_OBJECT_NAME = re.compile(r"[a-z0-9](?:[-a-z0-9.]*[a-z0-9])?")
_NAMESPACE = re.compile(r"[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?")

MAX_NAME_LENGTH = 255
MAX_REGEX_SIZE = 1024
"""Bytes; Istio's ``maxRegexLength``."""
MIN_DURATION = 0.001
MAX_PORT = 65535
NEEDS_ENCODING = "contains a character that must be percent-encoded (such as %20 for a space)"


T = TypeVar("T")


def check_optional(check: Callable[[T, Path], Iterable[Problem]], value: T | None, path: Path) -> Iterable[Problem]:
    """A field that may be missing."""
    return () if value is None else check(value, path)


def check_each(check: Callable[[T, Path], Iterable[Problem]], values: Iterable[T], path: Path) -> Iterator[Problem]:
    """Each item of a list."""
    for index, value in enumerate(values):
        yield from check(value, (*path, index))


def check_count(values: Sized, maximum: int, path: Path, noun: str) -> Iterator[Problem]:
    """The number of items in a list or a mapping."""
    if len(values) > maximum:
        yield error(path, f"more than {maximum} {noun}", at_value=False)


def check_not_empty(values: Iterable[str], path: Path, noun: str) -> Iterator[Problem]:
    """A list of texts."""
    return (error((*path, index), f"the {noun} is empty") for index, value in enumerate(values) if not value)


def check_with(parse: Callable[[str], object], text: str, path: Path) -> Iterator[Problem]:
    """A text that may be empty. ``parse`` is the function of the proxies, which raises ``ConfigError``."""
    try:
        if text:
            parse(text)
    except ConfigError as caught:
        yield error(path, caught.message)


def given_fields(block: object, names: Iterable[str]) -> list[str]:
    """Those of the names whose fields are set."""
    return [name for name in names if getattr(block, name) is not None]


def as_warnings(problems: Iterable[Problem]) -> Iterator[Problem]:
    """The same finding as a warning, for values that Istio accepts."""
    for problem in problems:
        yield attrs.evolve(problem, level=Level.WARNING, code=FIELD_WITHOUT_EFFECT)


def check_at_most_one(present: list[str], path: Path) -> Iterator[Problem]:
    """Fields that exclude each other; ``present`` are the names of those that are set."""
    if len(present) > 1:
        yield error(path, f"{' and '.join(present)} cannot both be given: choose one", at_value=False)


def check_exclusive(block: object, path: Path, *names: str) -> Iterator[Problem]:
    """The same for fields that are None if they are not set."""
    return check_at_most_one(given_fields(block, names), path)


def known_curves(names: tuple[str, ...]) -> tuple[str, ...]:
    """The supported curves of a list. If it has none, it stays unchanged, so that no connection uses other curves."""
    return tuple(name for name in dict.fromkeys(names) if name in ECDH_CURVES) or names


def check_cipher_suites(texts: Iterable[tuple[Path, str]]) -> Iterator[Problem]:
    """A list of cipher suites. Each of its texts has a path."""
    entries = [(path, entry) for path, text in texts for entry in split_suites((text,))]
    seen: set[str] = set()
    for path, entry in entries:
        if not (is_supported(entry) or is_exclusion(entry)):
            yield warning(path, f'proxies do not support the cipher suite "{entry}" and ignore it', at_value=True)
        elif not (is_supported(entry) or is_needless_in_envoy(entry)):
            message = (
                f'Envoy does not know "{entry}", and OpenSSL may not either: list the suites that you allow instead'
            )
            yield warning(path, message, at_value=True)
        elif entry in seen:
            yield warning(path, f'"{entry}" appears twice', at_value=True)
        seen.add(entry)
    if allowed_suites(entry for _, entry in entries) is None:
        message = (
            "the list leaves no supported cipher suite, so proxies refuse TLS 1.2: add ECDHE-ECDSA-AES128-GCM-SHA256 and "
            "ECDHE-RSA-AES128-GCM-SHA256"
        )
        yield warning(entries[0][0], message, at_value=True)


def check_ecdh_curves(names: Iterable[str], path: Path) -> Iterator[Problem]:
    """A list of elliptic curves."""
    seen: set[str] = set()
    for index, curve in enumerate(names):
        if curve and curve not in ECDH_CURVES:
            message = f'proxies do not support the curve "{curve}" and ignore it: use {", ".join(ECDH_CURVES[1:5])}'
            yield warning((*path, index), message, at_value=True)
        elif curve in seen:
            yield warning((*path, index), f'"{curve}" appears twice', at_value=True)
        seen.add(curve)


def check_object_name(name: str, path: Path) -> Iterator[Problem]:
    """``metadata.name``, with the rules of Kubernetes."""
    if len(name) > 253 or not _OBJECT_NAME.fullmatch(name):
        yield error(
            path,
            f'"{name}" is not a name: use only lower-case letters, digits, "-" and ".", at most 253 characters',
        )


def check_namespace(name: str, path: Path) -> Iterator[Problem]:
    """``metadata.namespace``."""
    if not _NAMESPACE.fullmatch(name):
        yield error(
            path,
            f'"{name}" is not a namespace: use only lower-case letters, digits and "-", at most 63 characters',
        )


def check_foreign_namespace(name: str, path: Path) -> Iterator[Problem]:
    """A namespace in a rule. Istio accepts capital letters, but no namespace has them."""
    if not LABEL.fullmatch(name):
        yield from check_namespace(name, path)
    elif name != name.lower():
        message = f'no namespace has the name "{name}": namespaces have only lower-case letters'
        yield no_effect(path, message, at_value=True)


def check_fqdn(name: str, path: Path, *, full_name: str = "") -> Iterator[Problem]:
    """A DNS name without a wildcard. If ``name`` is only a part of the value, ``full_name`` is the text for messages."""
    text = full_name or name
    bare = name.removesuffix(".")
    if not bare:
        yield error(path, "the host (a domain name) is missing")
    elif len(name) > MAX_NAME_LENGTH:
        yield error(path, f"the domain name is longer than {MAX_NAME_LENGTH}")
    else:
        labels = bare.split(".")
        for label in labels:
            if not LABEL.fullmatch(label):
                yield error(path, f'"{text}" is not a domain name{_host_problem(text, label)}')
                return
        if labels[-1].isdecimal() and not name.endswith("."):
            reason = "an IP address is not allowed here" if is_ip(text) else "its last part is a number"
            yield error(path, f'"{text}" is not a domain name: {reason}')


def _host_problem(name: str, label: str) -> str:
    if "://" in name:
        return ": remove the scheme"
    if "/" in name:
        return ": remove the path"
    if ":" in name:
        return ": remove the port"
    if "*" in label:
        return ': "*" is only allowed at the beginning, as in "*.example.com"'
    return f': "{label}" is not a valid part' if label else ": it has an empty part"


def check_wildcard_host(name: str, path: Path) -> Iterator[Problem]:
    """A DNS name, ``*``, ``*.example.com``, ``*-x.example.com`` or ``*x.example.com``."""
    first, _, domain = name.partition(".")
    if not _WILDCARD_LABEL.fullmatch(first):
        yield from check_fqdn(name, path)
    elif len(name) > MAX_NAME_LENGTH:
        yield error(path, f"the domain name is longer than {MAX_NAME_LENGTH}")
    elif domain:
        yield from check_fqdn(domain, path, full_name=name)
    elif name.endswith("."):
        yield error(path, f'"{name}" is not a domain name')


def check_sni_host(name: str, path: Path) -> Iterator[Problem]:
    """A wildcard host, or one of Istio's own server names for connections that a gateway passes through."""
    if not name.startswith("outbound_"):
        yield from check_wildcard_host(name, path)
    elif not _SNI_FORM.fullmatch(name):
        yield error(path, f'"{name}" is not of the form outbound_.PORT_.SUBSET_.HOST')


def is_partial_wildcard(name: str) -> bool:
    """``*bar.com`` and ``*-bar.com``: a wildcard that is only a part of the first label."""
    return name.startswith("*") and name != "*" and not name.startswith("*.")


def check_host_or_address(name: str, path: Path) -> Iterator[Problem]:
    """A wildcard host or an IP address."""
    if not is_ip(name):
        yield from check_wildcard_host(name, path)


def check_scoped_host(text: str, path: Path, *, sidecar: bool = False) -> Iterator[Problem]:
    """``namespace/host`` of a Gateway's server (where the namespace is optional) or of a Sidecar's listener.

    With ``sidecar``, the namespace is required, and it may also be ``~`` (nothing) or ``~name`` (all except this
    one).
    """
    namespace, slash, name = text.partition("/")
    if not slash:
        name = text
        if sidecar:
            yield error(
                path,
                f'"{text}" is not of the form namespace/host; write "./{text}" for this namespace, or "*/{text}" for any',
            )
            return
    elif not namespace or not name:
        yield error(path, f'"{text}" needs both a namespace and a host')
        return
    elif namespace not in ("*", ".") and not (sidecar and namespace == "~"):
        bare = namespace.removeprefix("~") if sidecar else namespace
        if not LABEL.fullmatch(bare):
            yield error(path, f'invalid namespace value "{namespace}": a namespace, "." (its own) or "*" (all)')
    yield from _check_qualified_host(name, path, sidecar=sidecar)


def _check_qualified_host(name: str, path: Path, *, sidecar: bool) -> Iterator[Problem]:
    """``*`` or a name with a dot. A Gateway also accepts IP addresses, and ``localhost`` for its certificate."""
    if not sidecar and (is_ip(name) or name == LOCALHOST):
        return
    if name != "*" and "." not in name:
        yield error(
            path, f'"{name}" is a short name: write the full domain name, such as {name}.default.svc.cluster.local'
        )
        return
    if is_partial_wildcard(name):
        yield error(path, f'partial wildcard "{name}" not allowed: "*" must replace whole parts of a name')
        return
    yield from check_wildcard_host(name, path)


def check_subnet(text: str, path: Path) -> Iterator[Problem]:
    """An IP address or a CIDR block."""
    try:
        ipaddress.ip_network(text, strict=False)
    except ValueError:
        yield error(path, f'"{text}" is not an IP address or a block such as 10.0.0.0/8')


def check_port(number: int, path: Path) -> Iterator[Problem]:
    """1 to 65535."""
    if not 1 <= number <= MAX_PORT:
        yield error(path, f"{number} is not a port: use 1 to {MAX_PORT}")


def check_duration(seconds: Duration | None, path: Path, *, minimum: float = MIN_DURATION) -> Iterator[Problem]:
    """A duration of at least a millisecond, or of ``minimum``, and in whole milliseconds (Istio)."""
    if seconds is None:
        return
    if seconds < minimum:
        yield error(path, f"{format_duration(seconds)} is too short: the minimum is {format_duration(minimum)}")
    elif abs(seconds * 1000 - round(seconds * 1000)) > 1e-7:
        yield error(path, f"{format_duration(seconds)} is more precise than a millisecond")


def check_port_text(text: str, path: Path, *, at_value: bool = True, minimum: int = 1) -> Iterator[Problem]:
    """A port written as text."""
    if not (text.isascii() and text.isdigit() and len(text) <= 6 and minimum <= int(text) <= MAX_PORT):
        yield error(path, f'"{text}" is not a port: use 1 to {MAX_PORT}', at_value=at_value)


def check_percent(value: Percent | float | None, path: Path, *, minimum: float = 0.0) -> Iterator[Problem]:
    """A percentage from 0 to 100. With ``minimum``, it must be 0 or at least this value."""
    number = value.value if isinstance(value, Percent) else value
    if number is None:
        return
    if not 0 <= number <= 100:
        yield error(path, f"{number:g} is not a percentage: use 0 to 100")
    elif 0 < number < minimum:
        yield error(path, f"{number:g} is too small a percentage: use 0, or at least {minimum:g}")


def check_not_negative(number: int | None, path: Path) -> Iterator[Problem]:
    """Zero or more."""
    if number is not None and number < 0:
        yield error(path, f"{number} is negative")


def check_regex(pattern: str, path: Path, replacement: str | None = None) -> Iterator[Problem]:
    """An RE2 expression of at most 1024 bytes. A ``replacement`` may only name groups that the expression has."""
    if len(pattern.encode()) > MAX_REGEX_SIZE:
        yield error(path, f"the regular expression is longer than {MAX_REGEX_SIZE} bytes")
        return
    try:
        # The check uses the functions of the proxies, because every accepted value must work there.
        if replacement is None:
            full_match(pattern)
        else:
            substitute(pattern, replacement)
    except ConfigError as caught:
        yield error(path, caught.message)


def check_string_match(match: StringMatch | None, path: Path, *, empty_prefix: bool = False) -> Iterator[Problem]:
    """At most one of the three forms, a valid regular expression, and no empty value except for ``exact``.

    With ``empty_prefix``, the prefix may be empty too, which matches any value.
    """
    if match is None:
        return
    yield from check_exclusive(match, path, "exact", "prefix", "regex")
    if match.prefix == "" and not empty_prefix:
        yield error((*path, "prefix"), "the prefix is empty: write {} to match any value")
    if match.regex == "":
        yield error((*path, "regex"), "the regular expression is empty: write {} to match any value")
    elif match.regex == "*":
        yield error((*path, "regex"), '"*" alone is not a regular expression: write ".*", or {} to match any value')
    elif match.regex is not None:
        yield from check_regex(match.regex, (*path, "regex"))


def check_header_name(name: str, path: Path, *, plain: bool = False) -> Iterator[Problem]:
    """The name of a header. With ``plain``, only letters, digits, "-" and "_" are allowed."""
    if not name:
        yield error(path, "the header name is empty", at_value=False)
    elif not (_PLAIN_HEADER_NAME if plain else _HEADER_NAME).fullmatch(name):
        form = 'letters, digits, "-" and "_"' if plain else "no spaces, colons, slashes or brackets"
        yield error(path, f'"{name}" is not a valid header name: {form}', at_value=False)


def check_uri_path(text: str, path: Path) -> Iterator[Problem]:
    """The characters of a request line: visible ASCII without ``#``."""
    if not _URI_PATH.fullmatch(text):
        yield error(path, f'"{text}" {NEEDS_ENCODING}')


def check_host_header(text: str, path: Path) -> Iterator[Problem]:
    """A host with or without a port, as in the Host header; "" means none."""
    if not text:
        return
    try:
        check_authority(text.encode())
    except ProtocolError:
        yield error(path, f'"{text}" is not a host with or without a port')


def check_header_value(value: str, path: Path) -> Iterator[Problem]:
    """A header value without control characters except the tab."""
    if not _HEADER_VALUE.fullmatch(value):
        yield error(path, "a header value cannot contain line breaks, NUL or other control characters")


def check_labels(values: Mapping[str, str], path: Path) -> Iterator[Problem]:
    """Kubernetes labels."""
    for key, value in values.items():
        prefix, slash, name = key.rpartition("/")
        if not _LABEL_KEY.fullmatch(name) or (slash and not _OBJECT_NAME.fullmatch(prefix)):
            yield error((*path, key), f'"{key}" is not a valid label name', at_value=False)
        if not _LABEL_VALUE.fullmatch(value):
            yield error(
                (*path, key),
                f'"{value}" is not a valid label value: use letters, digits, "-", "_", ".", at most 63 characters',
            )


def check_response_status(status: int, path: Path) -> Iterator[Problem]:
    """A status with which a proxy can respond itself."""
    if not 200 <= status <= 600:
        yield error(path, f"a proxy cannot respond with the HTTP status {status}: use 200 to 599")
    elif status == 600:  # Istio accepts this status, but clients do not.
        yield no_effect(path, "clients do not understand status 600: use 200 to 599")


def check_socket_path(address: str, path: Path) -> Iterator[Problem]:
    """``unix://`` with the absolute path of a file, or with an abstract name (``@...``)."""
    socket_path = address.removeprefix("unix://")
    if socket_path.startswith("@"):
        return
    if not socket_path.startswith("/"):
        yield error(path, f'"{address}" is not an absolute socket path')
    elif socket_path.endswith("/"):
        yield error(path, f'"{address}" is a directory: write the path of the socket')


# The protocols of ports, with their names in documents.

HTTP = frozenset({"HTTP", "HTTP2", "HTTP_PROXY", "GRPC", "GRPC-WEB"})
"""Plain-text HTTP in all its forms."""
TLS = frozenset({"HTTPS", "TLS"})
OPAQUE = frozenset({"TCP", "MONGO", "MYSQL", "REDIS", "UDP"})
"""Protocols that are neither HTTP nor TLS."""
STREAM_PROTOCOLS = frozenset({"TCP", "HTTPS", "TLS", "MONGO", "MYSQL", "REDIS"})
"""Protocols whose connections are routed as a whole."""
GATEWAY_PROTOCOLS = ("HTTP", "HTTPS", "HTTP2", "GRPC", "GRPC-WEB", "TLS", "TCP", "MONGO", "MYSQL", "REDIS")

ALL_PROTOCOLS = tuple(sorted(HTTP | TLS | OPAQUE))


def parse_protocol_name(text: str) -> str:
    """The name of a protocol in capitals; "" if it does not exist."""
    name = text.upper()
    return name if name in ALL_PROTOCOLS else ""


def check_protocol(text: str, path: Path) -> Iterator[Problem]:
    """The protocol of a port; "" means none."""
    if text and not parse_protocol_name(text):
        yield error(path, f'"{text}" is not a protocol: use one of {", ".join(ALL_PROTOCOLS)}')
