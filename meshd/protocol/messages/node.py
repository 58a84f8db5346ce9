"""The messages between the control plane and a node agent: join requests, workload entries, and certificates for workloads. Pure.

The rules are those of ``proxy.py``; ``docs/develop/private-api.md`` describes the messages. A
release without these messages has no node agents, so they need no format number.
"""

from __future__ import annotations

from typing import Any

import attrs

from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import MAX_PEM_SIZE
from meshd.protocol.messages.validators import (
    at_most,
)
from meshd.protocol.snapshot.codec import cached_codec
from meshd.text import json_object

REPORT_INTERVAL = 10.0
"""A running agent sends a request to each control plane within this number of seconds."""


@attrs.frozen
class Selectors:
    """The conditions for a process. All configured kinds must match; one value of each kind is enough.

    Without any condition, no process matches: ``bool()`` is False, and both the control plane and the agent reject
    such a selector.
    """

    uids: tuple[int, ...] = ()
    gids: tuple[int, ...] = ()
    """The group of the process or one of its supplementary groups."""
    users: tuple[str, ...] = ()
    """User names of the node."""
    groups: tuple[str, ...] = ()
    """Group names of the node; otherwise as ``gids``."""
    paths: tuple[str, ...] = ()
    """The absolute path of the running program, with resolved links."""
    sha256: tuple[str, ...] = ()
    """The hash of the program's file: 64 hexadecimal digits in lower case."""
    units: tuple[str, ...] = ()
    """The systemd unit of the process: ``payments.service``."""

    def __bool__(self) -> bool:
        return any(attrs.astuple(self, recurse=False))


@attrs.frozen
class Entry:
    """An identity that processes of a node may have."""

    name: str
    """The resource that defines the identity: ``default/payments``. Unique among the entries of a node."""
    spiffe_id: str
    selectors: Selectors
    hint: str = ""
    """A name for this identity, for processes that have several."""
    dns_names: tuple[str, ...] = ()
    """Additional DNS names in the certificates."""


MAX_NODE_ENTRIES = 10_000
"""The maximum number of entries for one node."""
MAX_ENTRIES_SIZE = 16 * 1024 * 1024
"""The maximum size of the response with the entries in bytes."""
MAX_CERTIFICATE_BATCH = 32
"""The maximum number of certificates in one request: signing takes some milliseconds, and the message stays far below
its limit."""
MAX_AUDIENCES = 32
MAX_AUDIENCE_LENGTH = 1024
MAX_PROOF_SIZE = 48 * 1024


def _audiences(_: Any, attribute: attrs.Attribute[Any], value: tuple[str, ...]) -> None:
    if not 0 < len(value) <= MAX_AUDIENCES:
        raise ConfigError(
            f"a token needs at least one audience and can have at most {MAX_AUDIENCES}", path=attribute.name
        )
    if not all(each and len(each) <= MAX_AUDIENCE_LENGTH and each.isprintable() for each in value):
        raise ConfigError(
            f"an audience must be one line of 1 to {MAX_AUDIENCE_LENGTH} printable characters", path=attribute.name
        )


@attrs.frozen
class Challenge:
    """Data to sign. The agent returns it with the signature before it expires."""

    challenge: str


@attrs.frozen
class JoinRequest:
    """The proof of a machine's identity. The response is a join token for its agent.

    With an existing certificate of the machine: ``certificate`` (the chain, leaf first), ``challenge``, and
    ``signature`` (base64), made with the key of the certificate. With Kubernetes: ``service_account_token``,
    projected into the pod of the agent. With the local credential: no fields.
    """

    node: str = ""
    """The expected name of the node; "" accepts the name in the proof."""
    certificate: str = attrs.field(default="", validator=at_most(MAX_PROOF_SIZE))
    challenge: str = attrs.field(default="", validator=at_most(512))
    signature: str = attrs.field(default="", validator=at_most(4096))
    service_account_token: str = attrs.field(default="", repr=False, validator=at_most(MAX_PROOF_SIZE))


@attrs.frozen
class JoinToken:
    """A token for the agent of this machine. It is valid once, at ``POST /v1/certificates``."""

    node: str
    token: str = attrs.field(repr=False)


@attrs.frozen
class EntriesResponse:
    """The identities that processes of a node may have, and the keys that verify tokens of the mesh."""

    node: str
    entries: tuple[Entry, ...] = attrs.field(default=(), validator=at_most(MAX_NODE_ENTRIES))
    jwks: str = attrs.field(default="", validator=at_most(MAX_PEM_SIZE))
    """A JSON Web Key Set (RFC 7517), as text."""
    other_jwks: tuple[tuple[str, str], ...] = ()
    """The key sets of other trust domains."""


def read_entries(data: bytes) -> tuple[EntriesResponse, tuple[str, ...]]:
    """Read the response with the entries of a node. The second value has the reasons for ignored entries.

    Readers of other responses ignore unknown members. Here an unknown member can be a condition, and more processes
    would get the identity without it. Therefore an entry with an unknown member is ignored as a whole.

    Raises:
        ConfigError: the data is not such a response.
    """
    if len(data) > MAX_ENTRIES_SIZE:
        raise ConfigError(f"a message of {len(data)} bytes; the limit is {MAX_ENTRIES_SIZE}")
    fields = json_object(data)
    if fields is None:
        raise ConfigError("expected a JSON object")
    listed = fields.pop("entries", [])
    response: EntriesResponse = cached_codec(EntriesResponse, lenient=True).read(fields, "")
    strict = cached_codec(Entry)
    entries, reasons = [], []
    for each in listed if isinstance(listed, list) else ():
        try:
            entry: Entry = strict.read(each, "")
            if entry.selectors:
                entries.append(entry)
        except ConfigError as error:
            reasons.append(str(error))
    return attrs.evolve(response, entries=tuple(entries)), tuple(reasons)


@attrs.frozen
class WorkloadRequest:
    """A request for a certificate with the identity of an entry, for the key of this signing request."""

    entry: str
    csr: str = attrs.field(validator=at_most(MAX_PEM_SIZE))


@attrs.frozen
class WorkloadRequests:
    """Several requests at once."""

    requests: tuple[WorkloadRequest, ...] = attrs.field(validator=at_most(MAX_CERTIFICATE_BATCH))


@attrs.frozen
class WorkloadCertificate:
    """The response to one request: a chain (leaf first, without the root), or the reason why there is none."""

    entry: str
    chain: str = attrs.field(default="", validator=at_most(MAX_PEM_SIZE))
    refused: str = ""


@attrs.frozen
class WorkloadCertificates:
    """One response for each request, in the same order."""

    certificates: tuple[WorkloadCertificate, ...]


@attrs.frozen
class JwtRequest:
    """A request for a token that proves the identity of an entry to these audiences."""

    entry: str
    audiences: tuple[str, ...] = attrs.field(validator=_audiences)


@attrs.frozen
class JwtResponse:
    """A JWT-SVID. Times are seconds since the epoch."""

    token: str = attrs.field(repr=False)
    issued_at: int
    expires_at: int
