"""The attributes of a request or connection that authorization rules can test, such as principal, service account, address and path. Pure.

Every identity from Istio or meshd has the form ``DOMAIN/ns/NAMESPACE/sa/ACCOUNT``, so one lookup is enough. Istio
also accepts additional parts in between. Only such identities are compared with the patterns, which are compiled for
the first of them, because the library for patterns costs a sidecar memory.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import Predicate, compile_any, host_of
from meshd.request.exchange import ConnectionInfo

_ACCOUNT_PATTERN: Final = re.compile(r"\.\+/ns/(.+)/\(\.\+/\|\)sa/(.+)\(/\.\+\)\?")
"""The pattern that the compiler writes for a service account."""
_ESCAPED: Final = re.compile(r"\\(.)")
_MAX_SLASHES: Final = 4


def account_pattern(namespace: str, account: str) -> str:
    """A pattern for the principals of a service account in any trust domain.

    Source: Istio's ``pilot/pkg/security/authz/model/generator.go`` (``serviceAccountRegex``).
    """
    return rf".+/ns/{re.escape(namespace)}/(.+/|)sa/{re.escape(account)}(/.+)?"


def accounts_of(matches: Iterable[StringMatch]) -> frozenset[bytes]:
    """The form ``ns/NAMESPACE/sa/ACCOUNT`` of each pattern; empty if one of them is not for a service account."""
    accounts = set()
    for match in matches:
        parsed = _ACCOUNT_PATTERN.fullmatch(match.value) if match.kind is MatchKind.REGEX else None
        if parsed is None:
            return frozenset()
        namespace, account = (_ESCAPED.sub(r"\1", part) for part in parsed.groups())
        accounts.add(f"ns/{namespace}/sa/{account}".encode())
    return frozenset(accounts)


def account_of_principal(principal: bytes) -> bytes | None:
    """The form ``ns/NAMESPACE/sa/ACCOUNT`` of a principal; None if it has additional parts."""
    return principal.partition(b"/")[2] if principal.count(b"/") <= _MAX_SLASHES else None


def compile_accounts(matches: tuple[StringMatch, ...], accounts: frozenset[bytes]) -> Predicate:
    """A predicate that tells whether a principal belongs to one of the accounts."""
    # The patterns are compiled at their first use.
    patterns: list[Callable[[bytes], object]] = []

    def is_member(principal: bytes) -> object:
        caller_account = account_of_principal(principal)
        if caller_account is not None:
            return caller_account in accounts
        if not patterns:
            patterns.append(compile_any(matches))
        return patterns[0](principal)

    return is_member


# The attributes of a request or a TCP connection for authorization.


class Subject(Protocol):
    """The attributes that rules need; an ``Exchange`` has them."""

    @property
    def connection(self) -> ConnectionInfo: ...
    @property
    def request(self) -> RequestHead: ...
    @property
    def remote_host(self) -> str: ...


def principal(subject: Subject) -> bytes:
    """The identity of the caller without ``spiffe://``; b"" without mutual TLS."""
    return subject.connection.principal.encode()


def account(subject: Subject) -> bytes | None:
    """The service account of the caller, in the form of ``account_of_principal``."""
    return account_of_principal(subject.connection.principal.encode())


def namespace(subject: Subject) -> bytes:
    """The namespace of the caller."""
    return subject.connection.namespace.encode()


def server_name(subject: Subject) -> bytes:
    """The server name in the TLS handshake of the client."""
    return subject.connection.server_name.encode()


def source_ip(subject: Subject) -> str:
    """The address that opened the connection."""
    connection = subject.connection
    return (connection.direct or connection.peer).host


def remote_ip(subject: Subject) -> str:
    """The address of the client, as reported by trusted proxies."""
    return subject.remote_host or subject.connection.peer.host


def destination_ip(subject: Subject) -> str:
    """The original destination address of the client."""
    return subject.connection.local.host


def destination_port(subject: Subject) -> int:
    """The port of the application."""
    return subject.connection.destination_port


def host(subject: Subject) -> bytes:
    """The authority as the client sent it."""
    return subject.request.authority


def host_without_port(subject: Subject) -> bytes:
    """The host without its port, in lower case."""
    return host_of(subject.request.authority)


def method(subject: Subject) -> bytes:
    """The method."""
    return subject.request.method


def path(subject: Subject) -> bytes:
    """The path without the query."""
    return subject.request.target.partition(b"?")[0]
