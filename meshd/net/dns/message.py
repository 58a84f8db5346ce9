"""Reads and writes DNS messages, as far as queries for addresses need it. Pure.

A query is parsed completely and strictly. All other parts of a message are forwarded unchanged, so this module need
not understand them.

Source: RFC 1035, RFC 6891 (EDNS).
"""

from __future__ import annotations

import ipaddress
import struct
from enum import IntEnum
from typing import NamedTuple

import attrs

HEADER = struct.Struct("!HHHHHH")
_RECORD = struct.Struct("!HHIH")
MAX_NAME_SIZE = 255
"""Maximum bytes of a name in a message (RFC 1035, section 2.3.4)."""
MAX_LABEL_SIZE = 63
DEFAULT_UDP_SIZE = 512
"""Maximum bytes of a response over UDP to a client that does not allow more (RFC 1035, section 2.3.4)."""
MAX_UDP_SIZE = 1232
"""Bytes of a UDP message that no network fragments (DNS flag day 2020)."""

RESPONSE = 0x8000
AUTHORITATIVE = 0x0400
TRUNCATED = 0x0200
RECURSION_DESIRED = 0x0100
RECURSION_AVAILABLE = 0x0080
_OPCODE = 0x7800

IN = 1
OPT = 41


class Kind(IntEnum):
    """The record types that meshd reads and writes itself."""

    A = 1
    CNAME = 5
    AAAA = 28


class Code(IntEnum):
    """The result of a query (RCODE)."""

    NO_ERROR = 0
    FORMAT_ERROR = 1
    SERVER_FAILURE = 2
    NAME_ERROR = 3
    NOT_IMPLEMENTED = 4
    REFUSED = 5


class Malformed(Exception):
    """The message is not a valid query; ``code`` is the response, None when no response is possible."""

    def __init__(self, code: Code | None) -> None:
        super().__init__("malformed")
        self.code = code


@attrs.frozen
class Question:
    """A query of a client.

    ``name`` is in lower case without the dot at the end. ``raw`` is the question as received, because a response
    repeats its spelling. ``size`` is the largest response that the client accepts over UDP.
    """

    id: int
    flags: int
    name: str
    kind: int
    record_class: int
    raw: bytes = attrs.field(repr=False)
    size: int = DEFAULT_UDP_SIZE


def read_question(message: bytes) -> Question:
    """Parse a query.

    Raises:
        Malformed: the message is not a valid query.
    """
    if len(message) < HEADER.size:
        raise Malformed(None)
    ident, flags, questions, answers, authorities, additional = HEADER.unpack_from(message)
    if flags & RESPONSE:
        # A response to a response could cause an endless loop.
        raise Malformed(None)
    if flags & _OPCODE:
        raise Malformed(Code.NOT_IMPLEMENTED)
    if questions != 1 or answers or authorities:
        raise Malformed(Code.FORMAT_ERROR)
    name, offset = _read_name(message, HEADER.size)
    if offset + 4 > len(message):
        raise Malformed(Code.FORMAT_ERROR)
    kind, record_class = struct.unpack_from("!HH", message, offset)
    end = offset + 4
    size = _udp_size(message, end) if additional else DEFAULT_UDP_SIZE
    return Question(ident, flags, name, kind, record_class, message[HEADER.size : end], size)


def _read_name(message: bytes, offset: int) -> tuple[str, int]:
    """A name without compression, which a question never needs."""
    labels: list[str] = []
    begin = offset
    while offset < len(message):
        length = message[offset]
        offset += 1
        if length == 0:
            return ".".join(labels), offset
        if length > MAX_LABEL_SIZE or offset + length > len(message) or offset + length - begin >= MAX_NAME_SIZE:
            break
        # A dot inside a label would change the name. It is escaped, and such names do not exist.
        labels.append(message[offset : offset + length].decode("latin-1").lower().replace(".", "\\."))
        offset += length
    raise Malformed(Code.FORMAT_ERROR)


def _udp_size(message: bytes, offset: int) -> int:
    """The size in the OPT record, if it is the first additional record (as all clients send it)."""
    if len(message) < offset + 1 + _RECORD.size or message[offset] != 0:
        return DEFAULT_UDP_SIZE
    kind, size, _, _ = _RECORD.unpack_from(message, offset + 1)
    return min(max(size, DEFAULT_UDP_SIZE), MAX_UDP_SIZE) if kind == OPT else DEFAULT_UDP_SIZE


def make_error_response(message: bytes, code: Code) -> bytes:
    """A response without records. It repeats the question, if that can be parsed."""
    ident, flags, *_ = HEADER.unpack_from(message)
    flags = RESPONSE | (flags & (_OPCODE | RECURSION_DESIRED)) | RECURSION_AVAILABLE | code
    try:
        raw = read_question(message).raw
    except Malformed:
        return HEADER.pack(ident, flags, 0, 0, 0, 0)
    return HEADER.pack(ident, flags, 1, 0, 0, 0) + raw


def answer(question: Question, addresses: tuple[str, ...], *, ttl: int, alias: str = "", limit: int = 0) -> bytes:
    """A response with addresses of the requested kind.

    Args:
        question: The question.
        addresses: IP addresses of one family. An empty list means that the name has no such address.
        ttl: Seconds for which clients may cache the response.
        alias: The name to which the requested name is an alias.
        limit: Maximum bytes. Further addresses are left out, and the response says so. 0: no limit.
    """
    owner = b"\xc0\x0c"  # A pointer to the name in the question (RFC 1035, section 4.1.4).
    records: list[bytes] = []
    if alias:
        target = encode_name(alias)
        records.append(owner + _RECORD.pack(Kind.CNAME, IN, ttl, len(target)) + target)
        owner = target
    for address in addresses:
        packed = ipaddress.ip_address(address).packed
        records.append(owner + _RECORD.pack(question.kind, IN, ttl, len(packed)) + packed)
    size = HEADER.size + len(question.raw)
    fitting: list[bytes] = []
    for record in records:
        size += len(record)
        if limit and size > limit:
            break
        fitting.append(record)
    flags = RESPONSE | AUTHORITATIVE | RECURSION_AVAILABLE | (question.flags & RECURSION_DESIRED)
    if len(fitting) < len(records):
        flags |= TRUNCATED
    return HEADER.pack(question.id, flags, 1, len(fitting), 0, 0) + question.raw + b"".join(fitting)


def encode_name(name: str) -> bytes:
    """A name as labels, without compression.

    Raises:
        ValueError: the name is invalid.
    """
    encoded = b""
    for label in name.rstrip(".").split("."):
        raw = label.encode("ascii")
        if not 0 < len(raw) <= MAX_LABEL_SIZE:
            raise ValueError(f"{name!r} is not a valid host name")
        encoded += bytes([len(raw)]) + raw
    if len(encoded) + 1 > MAX_NAME_SIZE:
        raise ValueError(f"{name!r} is too long for a host name")
    return encoded + b"\0"


def make_query(name: str, kind: int, ident: int = 0) -> bytes:
    """Create a query for a name."""
    return HEADER.pack(ident, RECURSION_DESIRED, 1, 0, 0, 0) + encode_name(name) + struct.pack("!HH", kind, IN)


def is_server_failure(message: bytes) -> bool:
    """Whether a response means that the server cannot help, so that another server should be asked.

    The response that a name does not exist is valid. A referral to other servers is not, if the server is neither
    authoritative nor recursive.
    """
    flags, _, answer_count = struct.unpack_from("!HHH", message, 2)
    code = flags & 0xF
    if code == Code.NO_ERROR:
        return not (answer_count or flags & (AUTHORITATIVE | RECURSION_AVAILABLE | TRUNCATED))
    return code in {Code.SERVER_FAILURE, Code.NOT_IMPLEMENTED, Code.REFUSED}


def denies_name(message: bytes) -> bool:
    """Whether a response says that the name does not exist, or that the server does not answer for such names."""
    return message[3] & 0xF in {Code.NAME_ERROR, Code.REFUSED}


def is_response_to(message: bytes, query: bytes) -> bool:
    """Whether this is the response to a query: the same id and the same question, ignoring upper and lower case."""
    if len(message) < HEADER.size or message[:2] != query[:2] or not message[2] & 0x80:
        return False
    end = _read_name(query, HEADER.size)[1] + 4
    return message[HEADER.size : end].lower() == query[HEADER.size : end].lower()


def min_ttl(message: bytes) -> int | None:
    """The lowest TTL of the addresses in a response and the aliases to them; None without addresses.

    Raises:
        ValueError: the response is invalid.
    """
    records = _read_answers(message)
    has_addresses = any(each.kind != Kind.CNAME for each in records)
    return min(each.ttl for each in records) if has_addresses else None


def read_addresses(message: bytes) -> tuple[str, ...]:
    """The addresses in a response.

    Raises:
        ValueError: the response is invalid.
    """
    return tuple(str(ipaddress.ip_address(each.data)) for each in _read_answers(message) if each.kind != Kind.CNAME)


def is_truncated(message: bytes) -> bool:
    """Whether a response lacks records, which a query over TCP would get."""
    return bool(HEADER.unpack_from(message)[1] & TRUNCATED)


class _Answer(NamedTuple):
    kind: int
    ttl: int
    data: bytes


def _read_answers(message: bytes) -> list[_Answer]:
    """The addresses and aliases in a response."""
    *_, questions, answer_count, _, _ = HEADER.unpack_from(message)
    offset = HEADER.size
    for _ in range(questions):
        offset = _skip_name(message, offset) + 4
    answers = []
    for _ in range(answer_count):
        offset = _skip_name(message, offset)
        if offset + _RECORD.size > len(message):
            raise ValueError("the DNS response is incomplete")
        kind, _, ttl, size = _RECORD.unpack_from(message, offset)
        offset += _RECORD.size + size
        if kind in (Kind.A, Kind.AAAA, Kind.CNAME):
            # Negative values count as 0 (RFC 2181, section 8).
            answers.append(_Answer(kind, ttl if ttl < 0x80000000 else 0, message[offset - size : offset]))
    return answers


def _skip_name(message: bytes, offset: int) -> int:
    """The index after a name. A name may end with a pointer to another one (RFC 1035, section 4.1.4)."""
    while offset < len(message):
        length = message[offset]
        if length >= 0xC0:
            return offset + 2
        offset += 1 + length
        if length == 0:
            return offset
    raise ValueError("the DNS response is incomplete")
