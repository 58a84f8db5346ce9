"""WorkloadIdentity: which processes on which machines get an identity. Pure.

Istio does not need it, because Kubernetes knows which workload each pod runs. Users of SPIRE write registration
entries for this.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.extensions.abc import Extension
from meshd.config.kinds.fields import UInt32
from meshd.config.kinds.problems import Problem, error, with_paths
from meshd.config.validation import fields
from meshd.config.yaml.document import Document, Path
from meshd.protocol.messages.proxy import CONTROL_ACCOUNT, CONTROL_NAMESPACE, is_name


@attrs.frozen
class ProcessSelectors:
    """Conditions on a process. All fields that you set must match, each with one of its values."""

    users: tuple[str, ...] = ()
    """Names of the process's user."""
    uids: tuple[UInt32, ...] = ()
    """Numbers of the process's user."""
    groups: tuple[str, ...] = ()
    """Names of its group, or of one of its supplementary groups."""
    gids: tuple[UInt32, ...] = ()
    """Numbers of these groups."""
    paths: tuple[str, ...] = ()
    """Paths of the program file, after resolving links."""
    sha256: tuple[str, ...] = ()
    """Hashes of this file, as ``sha256sum`` prints them."""
    systemdUnits: tuple[str, ...] = ()
    """The process's systemd unit, such as ``payments.service``."""


@attrs.frozen
class WorkloadIdentity:
    """Gives processes without a sidecar a SPIFFE certificate, which they get from their machine's node agent."""

    serviceAccount: str = ""
    """The service account of this namespace whose identity they get. You must set it."""
    nodes: tuple[str, ...] = ()
    """The machines, by the names with which their node agents have joined: ``web-1``, ``web-*``, ``*.example.com``, or
    ``*`` for all. You must name one."""
    selectors: ProcessSelectors = ProcessSelectors()
    """Conditions on a process, of which you must set at least one."""
    hint: str = ""
    """A text by which a process with several identities can tell them apart."""
    dnsNames: tuple[str, ...] = ()
    """Further names in the certificate, for clients that identify servers by hostname."""


# Validation.

MAX_SELECTOR_VALUES = 64
"""The maximum number of values of a field, because the node agent compares every process with all of them."""
MAX_DNS_NAMES = 16
MAX_HINT_LENGTH = 256

_HASH = re.compile(r"[0-9a-f]{64}")
_UNIT = re.compile(r"[-A-Za-z0-9:_.\\@]{1,200}\.(?:service|scope)")
_USER = re.compile(r"[^\s:/]{1,256}")


def _validate(document: Document) -> Iterator[Problem]:
    identity: WorkloadIdentity = document.resource
    path: Path = ("spec",)
    yield from _check_account(identity.serviceAccount, document.namespace, path)
    if not identity.nodes:
        reason = (
            'no machine gets this identity: list machines under nodes, such as nodes: [web-1], or write ["*"] for all'
        )
        yield error((*path, "nodes"), reason, at_value=False)
    for index, node in enumerate(identity.nodes):
        if not _is_pattern(node):
            reason = f'"{node}" is not the name of a machine: write a name, "web-*", "*.example.com" or "*"'
            yield error((*path, "nodes", index), reason)
    yield from _check_selectors(identity.selectors, (*path, "selectors"))
    yield from fields.check_count(identity.dnsNames, MAX_DNS_NAMES, (*path, "dnsNames"), "names")
    for name_path, name in with_paths(identity.dnsNames, *path, "dnsNames"):
        yield from (
            [error(name_path, "the certificate would be valid for every host")]
            if name == "*"
            else fields.check_wildcard_host(name, name_path)
        )
    if len(identity.hint) > MAX_HINT_LENGTH or not identity.hint.isprintable():
        yield error((*path, "hint"), f"a hint must be one line with at most {MAX_HINT_LENGTH} characters")


def _check_account(account: str, namespace: str, path: Path) -> Iterator[Problem]:
    if not account:
        yield error(
            path,
            "serviceAccount is missing: write the service account whose identity the processes get",
            at_value=False,
        )
    elif not is_name(account):
        yield error((*path, "serviceAccount"), f'"{account}" is not a valid service account name')
    elif (namespace, account) == (CONTROL_NAMESPACE, CONTROL_ACCOUNT):
        yield error(
            (*path, "serviceAccount"), "this is the identity of the control plane, which no other process may have"
        )


def _is_pattern(node: str) -> bool:
    """Whether it is a name, or the beginning or end of a name with ``*``.

    The ``*`` stands for at least one character; alone it matches all names.
    """
    plain = node.removeprefix("*") if node.startswith("*") else node.removesuffix("*")
    return node == "*" or (is_name(f"a{plain}a") and "*" not in plain and plain.strip(".-_") != "")


def _check_selectors(selectors: ProcessSelectors, path: Path) -> Iterator[Problem]:
    given = attrs.asdict(selectors, recurse=False)
    if not any(given.values()):
        reason = "without a selector every process would get this identity: add one, such as users: [payments]"
        yield error(path, reason, at_value=False)
    for name, values in given.items():
        yield from fields.check_count(values, MAX_SELECTOR_VALUES, (*path, name), "values")
        for index, value in enumerate(values):
            if reason := _unmatchable_reason(name, value):
                yield error((*path, name, index), reason)


def _unmatchable_reason(name: str, value: str | int) -> str:
    """The reason why a value matches no process; "" if it can match."""
    match name, value:
        case "users" | "groups", str(user) if not _USER.fullmatch(user):
            return f'"{user}" is not the name of a user or group; write numbers under uids and gids'
        case "paths", str(program) if not program.startswith("/") or "\0" in program or _has_dots(program):
            return f'"{program}" is not the absolute path of an executable, such as /usr/bin/payments'
        case "sha256", str(digest) if not _HASH.fullmatch(digest):
            return f'"{digest}" is not a SHA-256: write 64 hexadecimal digits in lower case, as sha256sum prints them'
        case "systemdUnits", str(unit) if not _UNIT.fullmatch(unit):
            return f'"{unit}" is not a systemd unit: write its full name, such as payments.service'
    return ""


def _has_dots(path: str) -> bool:
    return any(part in {"", ".", ".."} for part in path.split("/")[1:])


EXTENSION: Final = Extension(WorkloadIdentity, _validate)
