"""The identities of callers that a resource names, in any field and at any depth. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import attrs

from meshd.config.extensions.access_list import AccessList
from meshd.config.extensions.egress_policy import EgressPolicy
from meshd.config.kinds.problems import with_paths
from meshd.config.kinds.security import (
    IDENTITY_FIELDS,
    NAMESPACES,
    PRINCIPALS,
    SERVICE_ACCOUNTS,
    CallerField,
    Condition,
    Source,
)
from meshd.config.yaml.document import Path

_BY_KEY: Final = {field.key: field for field in IDENTITY_FIELDS}
_PRINCIPAL: Final = re.compile(r"(?:spiffe://)?([^/]*)/ns/([^/]*)(?:/sa/([^/]*))?")


class Identity(NamedTuple):
    """The parts of a caller's identity, each with its wildcards; "" for a part that is not given."""

    trust_domain: str = ""
    namespace: str = ""
    account: str = ""

    @property
    def is_exact(self) -> bool:
        """Whether it is one service account."""
        return all(part and "*" not in part for part in (self.namespace, self.account))


class NamedCaller(NamedTuple):
    """One value of a field of ``IDENTITY_FIELDS``, or of its condition."""

    path: Path
    field: CallerField
    value: str

    def identity(self, own_namespace: str) -> Identity:
        """What the value says, in a resource of this namespace."""
        if self.field == PRINCIPALS:
            found = _PRINCIPAL.fullmatch(self.value)
            return Identity(*found.groups("")) if found else Identity(account=self.value.partition("sa/")[2])
        if self.field == SERVICE_ACCOUNTS:
            namespace, _, account = self.value.rpartition("/")
            return Identity("", namespace or own_namespace, account)
        return Identity(namespace=self.value) if self.field == NAMESPACES else Identity(trust_domain=self.value)


def named_callers(value: Any, path: Path = ("spec",)) -> Iterator[NamedCaller]:
    """Those of a resource, or of its part at a path."""
    if isinstance(value, Source):
        for field in IDENTITY_FIELDS:
            yield from _values(value, path, field, field.name, field.negated)
    elif isinstance(value, Condition):
        if value.key in _BY_KEY:
            yield from _values(value, path, _BY_KEY[value.key], "values", "notValues")
    elif isinstance(value, tuple):
        for item_path, item in with_paths(value, *path):
            yield from named_callers(item, item_path)
    elif attrs.has(type(value)):
        if isinstance(value, EgressPolicy):
            yield from _values(value, path, SERVICE_ACCOUNTS, "serviceAccounts")
        if isinstance(value, AccessList) and value.by in _BY_KEY:
            yield from _values(value, path, _BY_KEY[value.by], "entries")
        for attribute in attrs.fields(type(value)):
            yield from named_callers(getattr(value, attribute.name), (*path, attribute.name.removesuffix("_")))


def _values(value: object, path: Path, field: CallerField, *names: str) -> Iterator[NamedCaller]:
    for name in names:
        for value_path, text in with_paths(getattr(value, name), *path, name):
            yield NamedCaller(value_path, field, text)
