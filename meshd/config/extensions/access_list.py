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
from meshd.config.kinds.conversion import suggestion
from meshd.config.kinds.fields import Duration, PolicyTargetReference, WorkloadSelector
from meshd.config.kinds.problems import Problem, error, warning
from meshd.config.model.resource import NamedResource
from meshd.config.validation import fields
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.policy.lists.parser import read_entries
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
    """Rejects callers that are in a list (``DENY``), or callers that are in no list of the workload (``ALLOW``).

    ``by`` names the attribute that the list contains: ``remote.ip`` (the client's address, behind trusted proxies),
    ``source.ip`` (the address of the connection), ``source.principal`` or ``request.headers[name]``. Addresses are
    entries such as ``192.0.2.7`` and ``192.0.2.0/24``. Other values are compared as in an AuthorizationPolicy, with
    ``*`` at one end.

    The list is the union of ``entries``, ``file`` and ``url``. ``file`` is a file in the directory that the proxies
    got with ``--lists``. The proxies fetch ``url`` at every ``refresh``. If loading fails, the proxies keep the last
    list that they loaded. Until a list was loaded for the first time, ``failOpen`` decides whether callers are
    allowed. Without ``failOpen``, a list with ``DENY`` allows all callers until then, and a list with ``ALLOW``
    allows none.

    It applies to the workloads of its namespace that ``selector`` selects. In the root namespace it applies to
    workloads of all namespaces.
    """

    action: Action = Action.DENY
    by: str = "remote.ip"
    entries: tuple[str, ...] = ()
    file: str = ""
    url: str = ""
    refresh: Duration = Duration(60.0)
    failOpen: bool | None = None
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
    if not (policy.entries or policy.file or policy.url) and not document.has((*path, "entries")):
        yield error(path, "the list is empty: set entries: [192.0.2.0/24], a file or a url", at_value=False)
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
    if policy.failOpen is not None and not (policy.file or policy.url):
        yield warning((*path, "failOpen"), "it has no effect without a file or a url")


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
                yield error((*path, index), "it is empty")
        except ConfigError as caught:
            yield error((*path, index), caught.message.removeprefix("line 1").lstrip(": "))


def _attribute_hint(attribute: str) -> str:
    from meshd.policy.lists.filter import ATTRIBUTES

    if "header" in attribute:
        return f"; write a header as {ANY_HEADER}, and use an AuthorizationPolicy for a host"
    return suggestion(attribute, ATTRIBUTES, f"; known: {', '.join((*ATTRIBUTES, ANY_HEADER))}")


# Compilation.


def _compile(policies: Sequence[NamedResource[AccessList]], _compiler: Compiler) -> CompiledFilters:
    lists = filters.AccessLists(tuple(map(_compile_list, policies)))
    return CompiledFilters(http=(lists,), tcp=(lists,))


def _compile_list(policy: NamedResource[AccessList]) -> filters.AccessList:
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
        fail_open=not allows if spec.failOpen is None else spec.failOpen,
    )


EXTENSION: Final = Extension(AccessList, _validate, _compile, protects=True)
