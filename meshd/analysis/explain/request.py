"""The request or connection that `meshd explain` explains, read from command-line options or from a line of a file. Pure.

``Call.of`` reads a request as a user writes it (a method, a URL, a few options) and adds what a real client would
send.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from typing import Any, Final, TypeVar
from urllib.parse import quote, urlsplit

import attrs

from meshd.certs.jwt.tokens import make_unsigned_token
from meshd.errors import ConfigError
from meshd.net.address import Address, is_ip_literal
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.names import H2_OFFER, HTTP1_OFFER, TCP_OFFER
from meshd.text import similar_names


class InvalidRequestSpec(ConfigError):
    """The user's request is invalid. The mesh itself may have no problem."""


Choice = TypeVar("Choice", bound=StrEnum)


class Protocol(StrEnum):
    """The protocol of the client, without TLS."""

    HTTP = "http"
    HTTP2 = "http2"
    TCP = "tcp"


class Tls(StrEnum):
    """The TLS mode of the client's connection."""

    PLAINTEXT = "plaintext"
    TLS = "tls"
    """TLS without a client certificate."""
    MTLS = "mtls"
    """Mutual TLS: that of the mesh, or with a client certificate that a server requires."""


SCHEME_PORTS: Final = {"http": 80, "https": 443, "tcp": 0}
MESH_OFFERS: Final = {Protocol.HTTP: HTTP1_OFFER, Protocol.HTTP2: H2_OFFER, Protocol.TCP: TCP_OFFER}
WEB_ALPN: Final = {Protocol.HTTP: ("http/1.1",), Protocol.HTTP2: ("h2",), Protocol.TCP: ()}
SNIFFED_PROTOCOLS: Final = {Protocol.HTTP: ("http/1.1",), Protocol.HTTP2: ("h2c",), Protocol.TCP: ()}

_METHOD = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_HEADER_NAME = re.compile(r":authority|[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.\-]*://")
_SAFE_CHARACTERS = "/:@!$&'()*+,;=-._~%?[]"
"""Characters of a target that stay unchanged. Others, such as a space, are escaped."""


@attrs.frozen
class RequestOptions:
    """The options of a call besides its URL; "" means "like a real client".

    ``headers`` are pairs (``host`` is the authority); ``address`` is ``IP:PORT``, ``IP`` or ``:PORT``; ``alpn`` is a
    list with commas; ``client`` is an IP address.
    """

    headers: tuple[tuple[str, str], ...] = ()
    address: str = ""
    protocol: str = ""
    tls: str = ""
    sni: str = ""
    alpn: str = ""
    peer: str = ""
    client: str = ""


@attrs.frozen
class Call:
    """One request (or connection) to explain.

    ``address`` is the IP address to which the client connected, "" if unknown. ``client`` is the client's own
    address. ``peer`` is the SPIFFE ID of a client with mesh mTLS.
    """

    method: str = "GET"
    authority: str = ""
    target: str = "/"
    port: int = 80
    address: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    protocol: Protocol = Protocol.HTTP
    tls: Tls = Tls.PLAINTEXT
    sni: str = ""
    alpn: tuple[str, ...] = ()
    peer: str = ""
    client: str = ""
    caller: Peer | None = None
    """The labels and namespace of the caller, from its own sidecar."""
    url_host: str = ""
    """The host that the client resolves, if the Host header names another one."""
    service: str = ""
    """The service that the client names, if ``address`` is unknown."""

    @property
    def host(self) -> str:
        """The authority without its port."""
        return split_authority(self.authority)[0]

    @property
    def url(self) -> str:
        """The call as a URL."""
        if self.protocol is Protocol.TCP:
            return f"tcp://{self.authority}"
        return f"{'http' if self.tls is Tls.PLAINTEXT else 'https'}://{self.authority}{self.target}"

    @property
    def application_protocols(self) -> tuple[str, ...]:
        """The protocol that a listener sees: the client's ALPN, or the detected protocol."""
        return SNIFFED_PROTOCOLS[self.protocol] if self.tls is Tls.PLAINTEXT else self.alpn

    @classmethod
    def of(cls, method: str, url: str, options: RequestOptions = RequestOptions()) -> Call:
        """A call from its text form.

        Args:
            method: ``GET``; any word without spaces.
            url: ``http://reviews:9080/reviews/0``; ``https`` means TLS, ``tcp`` opaque bytes; no scheme means http.
            options: The other options.

        Raises:
            InvalidRequestSpec: The call is not possible. The message says what to write instead.
        """
        if not _METHOD.fullmatch(method):
            raise InvalidRequestSpec(f"{method!r} is not an HTTP method: expected a word such as GET")
        scheme, authority, target = _read_url(url)
        headers = tuple(_parse_header(name, value) for name, value in options.headers)
        host_headers = [value for name, value in headers if name == "host"]
        protocol = _parse_choice(
            Protocol, options.protocol, Protocol.TCP if scheme == "tcp" else Protocol.HTTP, "--protocol"
        )
        # Only TLS has a server name.
        tls = _parse_choice(Tls, options.tls, Tls.TLS if scheme == "https" or options.sni else Tls.PLAINTEXT, "--tls")
        address, port = _destination_address(authority, scheme, options.address)
        url_host = split_authority(authority)[0] if host_headers else ""
        if host_headers:
            authority = host_headers[-1]
        host = split_authority(authority)[0]
        # A sidecar (--peer) sends no server name. Other https clients send it like a browser, even with a client
        # certificate.
        as_browser = tls is Tls.TLS or (tls is Tls.MTLS and scheme == "https" and not options.peer)
        if options.peer and tls is not Tls.MTLS:
            raise InvalidRequestSpec(
                f"--peer {options.peer} needs --tls mtls: only mesh mTLS proves the caller's identity"
            )
        return cls(
            method=method,
            authority=authority,
            target=target,
            port=port,
            address=address,
            headers=tuple(pair for pair in headers if pair[0] != "host"),
            protocol=protocol,
            tls=tls,
            sni=options.sni or (host if as_browser and not is_ip_literal(host) else ""),
            alpn=_parse_alpn(options.alpn, tls, WEB_ALPN[protocol] if as_browser else MESH_OFFERS[protocol]),
            peer=_parse_spiffe_id(options.peer),
            client=_parse_ip(options.client, "--client"),
            url_host=url_host,
        )


def split_authority(authority: str) -> tuple[str, int]:
    """Host (IPv6 without brackets) and port (0 if there is none)."""
    host, colon, port = authority.rpartition(":")
    if colon and port.isdigit() and (":" not in host or host.endswith("]")):
        return host.strip("[]"), int(port)
    return authority.strip("[]"), 0


def _read_url(url: str) -> tuple[str, str, str]:
    """Scheme, authority and target."""
    if not _SCHEME.match(url):
        url = f"http:{url}" if url.startswith("//") else f"http://{url}"
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as error:
        raise InvalidRequestSpec(f"{url!r} is not a valid URL: {error}") from error
    if parts.scheme not in SCHEME_PORTS:
        raise InvalidRequestSpec(f"{url!r} has an unsupported scheme: expected http, https or tcp")
    authority = parts.netloc.rpartition("@")[2]
    if not authority or (port is not None and not 0 < port < 65536) or any(c.isspace() for c in authority):
        raise InvalidRequestSpec(f"{url!r} is not a complete URL: expected one such as http://reviews:9080/reviews/0")
    target = quote(parts.path or "/", safe=_SAFE_CHARACTERS) + (
        f"?{quote(parts.query, safe=_SAFE_CHARACTERS)}" if parts.query else ""
    )
    return parts.scheme, authority, target


def _destination_address(authority: str, scheme: str, address: str) -> tuple[str, int]:
    """IP address and port to which the client connected."""
    host, port = split_authority(authority)
    ip = host if is_ip_literal(host) else ""
    port = port or SCHEME_PORTS[scheme]
    if address:
        if is_ip_literal(address.strip("[]")):
            ip = address.strip("[]")
        else:
            parsed = _parse_address(address)
            ip = _parse_ip(parsed.host, "--address") if parsed.host else ip
            port = parsed.port or port
    if not port:
        raise InvalidRequestSpec(f"tcp://{authority} has no port: add one, as in tcp://{authority}:5432")
    return ip, port


def _parse_address(address: str) -> Address:
    try:
        return Address.parse(address)
    except ConfigError as error:
        raise InvalidRequestSpec(f"--address {error.message}") from error


def _parse_ip(text: str, flag: str) -> str:
    if text and not is_ip_literal(text):
        raise InvalidRequestSpec(f"{flag} {text!r} is not an IP address")
    return text


def _parse_alpn(text: str, tls: Tls, default: tuple[str, ...]) -> tuple[str, ...]:
    if not text:
        return () if tls is Tls.PLAINTEXT else default
    if tls is Tls.PLAINTEXT:
        raise InvalidRequestSpec("--alpn needs TLS: add --tls tls or --tls mtls")
    return tuple(each.strip() for each in text.split(",") if each.strip())


def _parse_header(name: str, value: str) -> tuple[str, str]:
    if not _HEADER_NAME.fullmatch(name):
        raise InvalidRequestSpec(f"{name!r} is not a valid header name: write -H 'name: value'")
    if any(each in value for each in "\r\n\0"):
        raise InvalidRequestSpec(f"the value of header {name} contains a line break or NUL")
    lower = name.lower()
    return "host" if lower == ":authority" else lower, value.strip()


def _parse_spiffe_id(peer: str) -> str:
    if peer and not peer.startswith("spiffe://"):
        raise InvalidRequestSpec(
            f"--peer {peer!r} is not a valid SPIFFE ID: expected one such as spiffe://cluster.local/ns/default/sa/web"
        )
    return peer


def _parse_choice(kind: type[Choice], text: str, default: Choice, flag: str) -> Choice:
    try:
        return kind(text.lower()) if text else default
    except ValueError:
        raise InvalidRequestSpec(f"{flag} {text!r}: expected {', '.join(kind)}") from None


MODES: Final = ("outbound", "inbound", "gateway")


@attrs.frozen
class ExplainRequest:
    """A call, and the proxy whose decision to explain; "" means "not set"."""

    method: str = "GET"
    url: str = ""
    sender: str = ""
    through: str = ""
    mode: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    namespace: str = ""
    proxy_ip: str = ""
    options: RequestOptions = RequestOptions()

    def __attrs_post_init__(self) -> None:
        try:
            for text in _nested_texts(attrs.astuple(self)):
                text.encode()
        except UnicodeEncodeError as error:
            raise InvalidRequestSpec(f"{error.object!r} contains an invalid character") from error
        if self.mode and self.mode not in MODES:
            raise InvalidRequestSpec(f"--mode {self.mode!r}: expected {', '.join(MODES)}")
        if self.sender and self.through:
            raise InvalidRequestSpec("use either --from or --through: a call starts at one proxy")
        if self.through and self.mode in {"outbound", "inbound"}:
            raise InvalidRequestSpec(f"--through selects a gateway, but --mode {self.mode} selects a sidecar")
        if self.sender and self.mode == "gateway":
            raise InvalidRequestSpec(
                "--from selects the workload of a sidecar; select a gateway with --through or --labels"
            )

    def call(self) -> Call:
        """The call.

        Raises:
            InvalidRequestSpec: The options are invalid.
        """
        return Call.of(self.method, self.url, self.options)

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> ExplainRequest:
        """The options from plain data. The keys are the names of the flags without dashes.

        Raises:
            InvalidRequestSpec: A key is unknown, a value has the wrong type, or there is no URL.
        """
        unknown = [key for key in values if key not in KEYS]
        if unknown:
            similar = similar_names(str(unknown[0]), KEYS)
            hint = f"; did you mean {similar[0]!r}?" if similar else f": the options are {', '.join(KEYS)}"
            raise InvalidRequestSpec(f"{unknown[0]!r} is not an option of a call{hint}")
        if not values.get("url"):
            raise InvalidRequestSpec("a call needs a url")
        options = RequestOptions(
            headers=(*_read_pairs(values.get("headers"), "headers", ":"), *token_header(values.get("claims"))),
            **{key: _read_text(values, key) for key in _OPTION_KEYS},
        )
        return cls(
            method=_read_text(values, "method") or "GET",
            url=_read_text(values, "url"),
            sender=_read_text(values, "from"),
            through=_read_text(values, "through"),
            mode=_read_text(values, "mode"),
            labels=_read_pairs(values.get("labels"), "labels", "="),
            namespace=_read_text(values, "namespace"),
            proxy_ip=_read_text(values, "proxy-ip"),
            options=options,
        )

    def to_data(self) -> dict[str, Any]:
        """The opposite of ``of``."""
        data: dict[str, Any] = {
            "method": self.method,
            "url": self.url,
            "from": self.sender,
            "through": self.through,
            "mode": self.mode,
            "labels": [f"{key}={value}" for key, value in self.labels],
            "namespace": self.namespace,
            "proxy-ip": self.proxy_ip,
            "headers": [f"{name}: {value}" for name, value in self.options.headers],
            **{key: getattr(self.options, key) for key in _OPTION_KEYS},
        }
        return {key: value for key, value in data.items() if value}


_OPTION_KEYS: Final = ("address", "protocol", "tls", "sni", "alpn", "peer", "client")
KEYS: Final = (
    "method",
    "url",
    "from",
    "through",
    "mode",
    "labels",
    "namespace",
    "proxy-ip",
    "headers",
    "claims",
    *_OPTION_KEYS,
)


def _nested_texts(values: Iterable[Any]) -> Iterator[str]:
    """Every text within tuples."""
    for value in values:
        if isinstance(value, str):
            yield value
        else:
            yield from _nested_texts(value)


def _read_text(values: Mapping[str, Any], key: str) -> str:
    value = values.get(key)
    if value is None:
        return ""
    if key == "alpn" and isinstance(value, list):
        return ",".join(str(each) for each in value)
    return _read_scalar(value, key)


def _read_pairs(value: Any, key: str, separator: str) -> tuple[tuple[str, str], ...]:
    """A mapping, or a list of texts such as ``name: value`` or ``key=value``."""
    if value is None:
        return ()
    if isinstance(value, str):
        value = [value]
    if isinstance(value, Mapping):
        return tuple((str(name), _read_scalar(each, key)) for name, each in value.items())
    if not isinstance(value, list):
        raise InvalidRequestSpec(f"{key}: expected a mapping or a list, found {value!r}")
    pairs: list[tuple[str, str]] = []
    for each in value:
        # YAML reads `- end-user: jason` as a mapping, which means the same.
        if isinstance(each, Mapping):
            pairs += _read_pairs(each, key, separator)
        else:
            pairs.append(parse_pair(_read_scalar(each, key), separator))
    return tuple(pairs)


def token_header(claims: Any) -> tuple[tuple[str, str], ...]:
    """The header with which a caller sends a token with these claims: a mapping, or JSON."""
    if claims is None:
        return ()
    try:
        parsed = json.loads(claims) if isinstance(claims, str) else claims
        if isinstance(parsed, Mapping):
            return (("authorization", f"Bearer {make_unsigned_token(parsed)}"),)
    except (TypeError, ValueError, RecursionError):
        pass
    raise InvalidRequestSpec(
        f"""claims: expected JSON as in '{{"iss": "https://issuer", "sub": "anna"}}', found {claims!r}"""
    )


def _read_scalar(value: Any, key: str) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise InvalidRequestSpec(f"{key}: expected text, found {value!r}: put it in quotes")
    return str(value)


def parse_pair(text: str, separator: str) -> tuple[str, str]:
    """Reads ``name: value`` or ``key=value``.

    Raises:
        InvalidRequestSpec: The text has neither form.
    """
    name, found, value = text.partition(separator)
    if not found or not name.strip():
        form = "'name: value'" if separator == ":" else "KEY=VALUE"
        raise InvalidRequestSpec(f"{text!r}: expected {form}")
    return name.strip(), value.strip()
