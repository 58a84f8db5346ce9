"""The filter for access lists: it refuses callers that are on a DENY list, or on no ALLOW list.

A caller on any DENY list is refused. If there are ALLOW lists, a caller must be on one of them. A lookup takes as
long in a list of ten entries as in one of a hundred thousand.

The lists apply to requests and to TCP connections. TCP connections have no headers, so no list of header values
contains them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

import attrs

from meshd.errors import ConfigError
from meshd.net.http.headers import UNDERSCORED, ResponseHead
from meshd.policy.authz import attributes
from meshd.policy.authz.attributes import Subject
from meshd.policy.authz.filter import ConnectionSubject
from meshd.policy.authz.rules import HEADER_KEY
from meshd.policy.context import FilterContext
from meshd.policy.lists.parser import EntryType, SearchableList, read_entries, read_list, run_all_steps
from meshd.policy.lists.secret import SecretContent
from meshd.protocol.snapshot.filters import AccessList, AccessLists
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.protocol.snapshot.matching import HEAD_ATTRIBUTES, text
from meshd.request.exchange import ConnectionInfo, Denial, Exchange, Next, Reply, Response, SendSubrequest
from meshd.text import first_names

if TYPE_CHECKING:
    from meshd.policy.lists.loader import Content

DENIED_BODY: Final = b"access denied"
ATTRIBUTES: Final = ("remote.ip", "source.ip", "source.principal")
"""The attributes that lists can use in addition to ``request.headers[name]``."""


Find = Callable[[SearchableList, Subject], int]
"""Returns the line of a list that contains the caller; 0 if none does."""
DescribeCaller = Callable[[Subject], str]
"""The known attribute of a caller as text; "" if it is unknown. Header values can be keys, so they are not shown."""


def kind_of(by: str) -> EntryType:
    """The type of the entries for a list with this attribute.

    Raises:
        ConfigError: callers have no such attribute.
    """
    if by.endswith(".ip") and by in ATTRIBUTES:
        return EntryType.ADDRESSES
    if by == "source.principal":
        return EntryType.PRINCIPALS
    header = HEADER_KEY.fullmatch(by)
    if header is not None and header[1].lower() not in HEAD_ATTRIBUTES:
        return EntryType.VALUES
    raise ConfigError(f"access lists cannot use the attribute {by!r:.80}")


def _lookup_functions(by: str, *, allows: bool) -> tuple[Find, DescribeCaller]:
    if by == "source.principal":
        return (
            lambda members, subject: members.find(key) if (key := attributes.principal(subject)) else 0,
            lambda subject: f"{by} {text(key)}" if (key := attributes.principal(subject)) else "",
        )
    if by in ATTRIBUTES:
        read = attributes.remote_ip if by == "remote.ip" else attributes.source_ip
        return (
            lambda members, subject: members.find(read(subject)),
            lambda subject: f"{by} {key}" if (key := read(subject)) else "",
        )
    header = HEADER_KEY.fullmatch(by)
    assert header is not None
    name = header[1].lower().encode()

    def find_allowed(members: SearchableList, subject: Subject) -> int:
        """Every value of the header must be on the list, because the application may use any of them."""
        lines = [members.find(value) for value in subject.request.headers.get_all(name)]
        return min(lines, default=0)

    def find_denied(members: SearchableList, subject: Subject) -> int:
        return next((line for value in _header_values(subject, name) if (line := members.find(value))), 0)

    def describe_caller(subject: Subject) -> str:
        return by if name in subject.request.headers else ""

    return find_allowed if allows else find_denied, describe_caller


def _header_values(subject: Subject, name: bytes) -> Iterator[bytes]:
    """All values that an application could read for a header.

    These are also the members of comma-separated lists, and the values of names that CGI treats as equal.
    """
    headers = subject.request.headers
    values = headers.get_all(name)
    if headers.has_any(UNDERSCORED) or b"_" in name:
        normalized = name.replace(b"_", b"-")
        values = [value for other, value in headers.items() if other.replace(b"_", b"-") == normalized]
    for value in values:
        yield value
        if b"," in value:
            yield from (member.strip(b" \t") for member in value.split(b","))


@attrs.frozen(eq=False)
class CompiledList:
    """One compiled list."""

    specification: AccessList
    inline: SearchableList | None
    """The entries in the resource."""
    contents: tuple[Content | SecretContent, ...]
    """The entries that the proxy loads."""
    find: Find
    describe_caller: DescribeCaller

    def contains(self, subject: Subject) -> bool:
        """Tell whether a caller is on the list, or counts as such because the list was never loaded."""
        if self.inline is not None and self.find(self.inline, subject):
            return True
        for content in self.contents:
            if content.members is None:
                if self.specification.fail_open is self.specification.allows:
                    return True
            elif self.find(content.members, subject):
                return True
        return False

    def locate(self, subject: Subject) -> tuple[int, str]:
        """The number of the matching entry in the resource (0 for none), and the matching entry as text."""
        line = self.find(self.inline, subject) if self.inline is not None else 0
        if line:
            return line, f"entry {line}"
        for content in self.contents:
            line = self.find(content.members, subject) if content.members is not None else 0
            if line:
                return 0, f"line {line} of {content.name}"
        return 0, ""

    def load_problems(self) -> str:
        """The parts of the list that were never loaded, with the reasons; "" if there are none."""
        return "; ".join(
            f"{each.name} was never loaded: {each.problem}" for each in self.contents if each.members is None
        )


class CompiledLists:
    """All lists of a proxy. It decides about requests and connections."""

    def __init__(self, specification: AccessLists, context: FilterContext) -> None:
        """Start to load the lists from files and URLs.

        Raises:
            ConfigError: a list is invalid.
        """
        self.lists = tuple(_compile_list(each, context) for each in specification.lists)
        self._denying = tuple(each for each in self.lists if not each.specification.allows)
        self._allowing = tuple(each for each in self.lists if each.specification.allows)
        self._contents = tuple(
            content for each in self.lists for content in each.contents if not isinstance(content, SecretContent)
        )
        self.waits = bool(self._contents) and context.surroundings is not None
        """Whether the proxy loads lists that may not be available yet."""
        self._refused = context.registry.counter(
            "meshd_access_list_refusals_total", "Requests and connections that an AccessList refused.", ("policy",)
        )

    async def wait_loaded(self) -> None:
        """Wait for the first attempt to load each list, up to a limit."""
        for content in self._contents:
            if not content.attempted.is_set():
                await content.wait_loaded()

    def decide(self, subject: Subject) -> Denial | None:
        """The reason why a caller is refused; None if it is allowed."""
        for access_list in self._denying:
            if access_list.contains(subject):
                return self._refuse(access_list, _denied_reason(access_list, subject))
        if not self._allowing:
            return None
        for access_list in self._allowing:
            if access_list.contains(subject):
                return None
        return self._refuse(self._allowing[0], _not_allowed_reason(self._allowing, subject))

    def _refuse(self, access_list: CompiledList, reason: str) -> Denial:
        name = access_list.specification.resource.partition(" ")[2]
        self._refused.labels(name).inc()
        return Denial(f"access_list_denied[{name}]", reason)

    def explain(self, subject: Subject, record: Recorder) -> Denial | None:
        """Decide with the entries in the resources, and name the other sources that the proxy would use."""
        is_allowed = any(access_list.contains(subject) for access_list in self._allowing)
        for access_list in (*self._denying, *self._allowing):
            specification = access_list.specification
            entry, position = access_list.locate(subject)
            sources = (specification.file if not specification.content else "", specification.url.partition("?")[0])
            other_sources = " and ".join(filter(None, (*sources, specification.secret and SecretContent.name)))
            caller = access_list.describe_caller(subject)
            result = f"on the list ({position})" if position else "not on the list"
            reason = f"{caller} is {result}" if caller else f"the request has no {specification.by}"
            if other_sources and not position:
                reason += f"; the proxy also uses {other_sources}, which this explanation does not load"
            may_be_listed = bool(other_sources) and bool(caller or not specification.by.startswith("request."))
            is_settled = bool(position) or (specification.allows and is_allowed)
            step = Step("filter", entry - 1, bool(position), reason, specification.resource, specification.resource)
            record(attrs.evolve(step, is_uncertain=may_be_listed and not is_settled))
            if position:
                break
            if may_be_listed and specification.allows:
                return None
        return self.decide(subject)


def _denied_reason(access_list: CompiledList, subject: Subject) -> str:
    specification = access_list.specification
    _, position = access_list.locate(subject)
    if not position:
        return f"{specification.resource} refuses all callers: {access_list.load_problems()}"
    return f"denied by {specification.resource}: {access_list.describe_caller(subject) or specification.by} is on the list ({position})"


def _not_allowed_reason(lists: tuple[CompiledList, ...], subject: Subject) -> str:
    callers = ", ".join(dict.fromkeys(each.describe_caller(subject) or f"no {each.specification.by}" for each in lists))
    names = first_names(each.specification.resource for each in lists)
    missing = "; ".join(filter(None, (each.load_problems() for each in lists)))
    return f"not on any list of allowed callers ({names}): {callers}{'; ' if missing else ''}{missing}"


def _compile_list(specification: AccessList, context: FilterContext) -> CompiledList:
    kind = kind_of(specification.by)
    inline = None
    if specification.entries:
        # Every filter chain of a proxy has the same lists.
        key = ("entries of a list", specification.resource, kind, specification.entries)
        inline = context.kept.find(key, lambda: read_entries(specification.entries, kind))
    contents: tuple[Content | SecretContent, ...] = ()
    if context.surroundings is None and specification.content:
        from meshd.policy.lists.loader import Content

        members = run_all_steps(read_list(specification.content.encode("utf-8", "surrogateescape"), kind))
        contents = (Content(specification.file, members),)
    if context.surroundings is not None and (specification.file or specification.url):
        # Most lists are part of their resource.
        from meshd.policy.lists.loader import ListReader, keep_list

        def reader_for(source: str) -> ListReader:
            return ListReader(kind, partial(read_list, kind=kind, quote_entries=source == specification.file))

        contents = tuple(
            keep_list(specification.resource, source, specification.refresh, reader_for(source), context)
            for source in (specification.file, specification.url)
            if source
        )
    if context.surroundings is not None and specification.secret:
        read = partial(context.secret, specification.secret)
        contents += (context.kept.find(("list", specification.secret, kind), lambda: SecretContent(read, kind)),)
    return CompiledList(
        specification, inline, contents, *_lookup_functions(specification.by, allows=specification.allows)
    )


class AccessCheck:
    """The head filter, which decides without waiting."""

    decides_only = True

    def __init__(self, lists: CompiledLists) -> None:
        self._lists = lists

    def request(self, exchange: Exchange) -> Reply | None:
        """Refuse the request with 403."""
        return _reply(self._lists.decide(exchange))

    async def check(self, exchange: Exchange) -> Reply | None:
        """The same, for ``merge_checks``."""
        return self.request(exchange)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        return _reply(self._lists.explain(exchange, record))


def _reply(denial: Denial | None) -> Reply | None:
    return None if denial is None else Reply(403, DENIED_BODY, detail=denial.detail, reason=denial.reason)


class WaitingAccessCheck:
    """The filter for loaded lists. The first requests wait until the lists are available."""

    def __init__(self, lists: CompiledLists) -> None:
        self._lists = lists

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        await self._lists.wait_loaded()
        reply = _reply(self._lists.decide(exchange))
        return reply if reply is not None else await next(exchange)

    async def check(self, exchange: Exchange) -> Reply | None:
        """Only the decision, for ``merge_checks``."""
        await self._lists.wait_loaded()
        return _reply(self._lists.decide(exchange))


class ConnectionAccessCheck:
    """The filter for TCP connections. It may wait."""

    def __init__(self, specification: AccessLists, context: FilterContext) -> None:
        self._lists = CompiledLists(specification, context)

    async def __call__(self, connection: ConnectionInfo, send_subrequest: SendSubrequest) -> Denial | None:
        del send_subrequest
        await self._lists.wait_loaded()
        return self._lists.decide(ConnectionSubject(connection))

    def explain(self, connection: ConnectionInfo, record: Recorder) -> Denial | None:
        return self._lists.explain(ConnectionSubject(connection), record)


def make_access_list(specification: AccessLists, context: FilterContext) -> AccessCheck | WaitingAccessCheck:
    """Create the filter for requests. It waits only if the proxy loads a list."""
    lists = CompiledLists(specification, context)
    return WaitingAccessCheck(lists) if lists.waits else AccessCheck(lists)
