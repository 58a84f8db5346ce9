"""AccessList: allow lists and block lists for the callers of a workload. Pure.

In Istio 1.4, Mixer's listchecker did this. Later releases have only AuthorizationPolicy, which contains the values
itself.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum
from itertools import islice
from typing import TYPE_CHECKING, Final

import attrs

from meshd.config.extensions.abc import CompiledFilters, Compiler, Extension
from meshd.config.extensions.scope import check_scope, check_secret_name, connection_scope, scope_of
from meshd.config.kinds.conversion import suggestion
from meshd.config.kinds.fields import Duration, PolicyTargetReference, WorkloadSelector
from meshd.config.kinds.problems import Problem, error, warning
from meshd.config.kinds.security import Condition, From, Rule, To
from meshd.config.model.resource import NamedResource
from meshd.config.validation import fields
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.policy.lists.parser import read_entries
from meshd.policy.lists.secret import read_secret_list
from meshd.policy.lists.urls import FILE, check_url
from meshd.protocol.snapshot import filters

if TYPE_CHECKING:
    from meshd.policy.lists.parser import EntryType


class Action(StrEnum):
    """Whether the callers in a list are allowed or denied."""

    DENY = "DENY"
    ALLOW = "ALLOW"


@attrs.frozen
class AccessList:
    """Blocks or admits callers by a list of addresses, identities or API keys.

    The list is the union of ``entries``, ``file``, ``url`` and ``secret``. If a file or URL fails to load, the proxies
    keep its last entries.

    ``from``, ``to`` and ``when`` limit it to some requests. Several ``ALLOW`` lists are alternatives only if these
    fields and ``by`` are equal.
    """

    action: Action = Action.DENY
    """``DENY`` rejects the callers in the list. ``ALLOW`` rejects those that are not in it."""
    by: str = "remote.ip"
    """What the list contains: ``remote.ip`` (the client's address, behind trusted proxies), ``source.ip`` (the address
    of the connection), ``source.principal`` or ``request.headers[NAME]``."""
    entries: tuple[str, ...] = ()
    """Addresses such as ``192.0.2.7`` and ``192.0.2.0/24``, or other values, which can have ``*`` at one end."""
    file: str = ""
    """A file with further entries, in the directory that the proxies got with ``--lists``."""
    url: str = ""
    """A URL from which the proxies fetch further entries."""
    refresh: Duration = Duration(60.0)
    """The time between two fetches of ``url``."""
    failOpen: bool | None = None
    """Whether callers pass while the file or URL has never loaded, or the Secret is missing or invalid. By default,
    they pass only a ``DENY`` list without a ``secret``."""
    secret: str = ""
    """A Secret of this namespace, whose key ``entries`` has further entries. In the root namespace, the sidecars of
    other namespaces do not get it, so they need a ``file`` or ``url``."""
    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()
    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()


@attrs.frozen
class AccessListRead(AccessList):
    """An access list together with the content of its file, for ``meshd explain``. No document sets this."""

    content: str = ""


# Validation.

MAX_ENTRIES: Final = 2000
"""The maximum number of entries in a document. Every proxy gets them for every inbound port of its workload, about eight
times."""
MAX_REPORTED_ENTRIES: Final = 20
"""The number of wrong entries that are reported."""
ANY_HEADER: Final = "request.headers[name]"


def _validate(document: Document) -> Iterator[Problem]:
    from meshd.policy.lists.filter import kind_of

    policy: AccessList = document.resource
    path: Path = ("spec",)
    if not (policy.entries or policy.file or policy.url or policy.secret) and not document.has((*path, "entries")):
        yield error(path, "the list is empty: set entries: [192.0.2.0/24], a secret, a file or a url", at_value=False)
    try:
        kind = kind_of(policy.by)
    except ConfigError as caught:
        yield error((*path, "by"), f"{caught.message}{_attribute_hint(policy.by)}")
    else:
        yield from islice(_check_entries(policy.entries, kind, (*path, "entries")), MAX_REPORTED_ENTRIES)
    if policy.file and not FILE.fullmatch(policy.file):
        reason = f'"{policy.file}" is not a file name without a path, such as blocked.txt or partners.csv'
        yield error((*path, "file"), reason)
    yield from _check_url(policy, document, path)
    yield from check_secret_name(policy.secret)
    yield from check_scope(document)
    if policy.failOpen is not None and not (policy.file or policy.url or policy.secret):
        yield warning((*path, "failOpen"), "it has no effect without a secret, a file or a url")


def list_problem(policy: AccessList, text: str) -> str:
    """Why proxies cannot use the text of a Secret; "" if they can."""
    from meshd.policy.lists.filter import kind_of

    try:
        read_secret_list(text, kind_of(policy.by))
    except ConfigError as caught:
        return caught.message
    return ""


def _check_url(policy: AccessList, document: Document, path: Path) -> Iterator[Problem]:
    if policy.url:
        yield from fields.check_with(check_url, policy.url, (*path, "url"))
        yield from fields.check_duration(policy.refresh, (*path, "refresh"), minimum=1.0)
    elif document.has((*path, "refresh")):
        yield warning((*path, "refresh"), "it has no effect without a url: proxies check files every second")


def _check_entries(entries: tuple[str, ...], kind: EntryType, path: Path) -> Iterator[Problem]:
    if len(entries) > MAX_ENTRIES:
        yield error(path, f"more than {MAX_ENTRIES} entries: move them to a file or a url", at_value=False)
        return
    for index, entry in enumerate(entries):
        try:
            if not read_entries((entry,), kind).entries:
                yield error((*path, index), "the entry is empty")
        except ConfigError as caught:
            yield error((*path, index), caught.message.removeprefix("line 1").lstrip(": "))


def _attribute_hint(attribute: str) -> str:
    from meshd.policy.lists.filter import ATTRIBUTES

    if "header" in attribute:
        return f"; write a header as {ANY_HEADER}, and use an AuthorizationPolicy for a host"
    return suggestion(attribute, ATTRIBUTES, f"; known: {', '.join((*ATTRIBUTES, ANY_HEADER))}")


# Compilation.


def _compile(policies: Sequence[NamedResource[AccessList]], compiler: Compiler) -> CompiledFilters:
    """One filter for each scope. Otherwise, the key for one path would admit requests that a wider list protects."""
    by_scope: dict[filters.AuthorizationRule, list[NamedResource[AccessList]]] = {}
    for policy in policies:
        rule = compiler.rule(policy, scope_of(policy.resource)) or filters.AuthorizationRule()
        by_scope.setdefault(rule, []).append(policy)
    groups = (group for of_scope in by_scope.values() for group in _alternatives(of_scope))
    return CompiledFilters.joined(_compile_scope(group, compiler) for group in groups)


def _alternatives(policies: Sequence[NamedResource[AccessList]]) -> list[list[NamedResource[AccessList]]]:
    """One group for each ``by`` of the ALLOW lists, because a CDN's addresses must not replace an API key.

    The DENY lists are in the first group.
    """
    attributes = [policy.resource.by.lower() for policy in policies if policy.resource.action is Action.ALLOW]
    groups: dict[str, list[NamedResource[AccessList]]] = {by: [] for by in attributes or [""]}
    for policy in policies:
        allows = policy.resource.action is Action.ALLOW
        groups[policy.resource.by.lower() if allows else next(iter(groups))].append(policy)
    return [*groups.values()]


def _compile_scope(policies: Sequence[NamedResource[AccessList]], compiler: Compiler) -> CompiledFilters:
    lists = filters.AccessLists(tuple(_compile_list(each, compiler) for each in policies))
    first, names = policies[0], tuple(map(str, policies))
    rule = scope_of(first.resource)
    if rule == Rule() and not any(each.secret for each in lists.lists):
        return CompiledFilters(http=(lists,), tcp=(lists,))
    tcp_rule = connection_scope(rule)
    return CompiledFilters(
        http=(filters.Scoped(names, compiler.scope(first, rule), lists),),
        tcp=() if tcp_rule is None else (filters.Scoped(names, compiler.scope(first, tcp_rule, tcp=True), lists),),
    )


def _compile_list(policy: NamedResource[AccessList], compiler: Compiler) -> filters.AccessList:
    spec = policy.resource
    allows = spec.action is Action.ALLOW
    return filters.AccessList(
        resource=str(policy),
        allows=allows,
        by=spec.by,
        entries=spec.entries,
        file=spec.file,
        url=spec.url,
        refresh=spec.refresh,
        content=spec.content if isinstance(spec, AccessListRead) else "",
        secret=compiler.secret(policy),
        fail_open=not (allows or spec.secret) if spec.failOpen is None else spec.failOpen,
    )


EXTENSION: Final = Extension(AccessList, _validate, _compile, protects=True)
