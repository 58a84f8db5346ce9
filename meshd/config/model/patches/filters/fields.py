"""Reads the messages that several HTTP filters of Envoy use: matchers, header changes, statuses and shares. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from http import HTTPStatus
from typing import Final

import attrs

from meshd.config.model.patches.values import Message
from meshd.errors import ConfigError
from meshd.policy.headers.edits import check_operations
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, MatchKind, Percent, QueryMatch, StringMatch
from meshd.protocol.snapshot.matching import compile_string
from meshd.protocol.snapshot.metadata import MetadataMatch
from meshd.protocol.snapshot.mutations import HeaderAction, HeaderMutation
from meshd.protocol.snapshot.rbac import RBAC_NAME

FILTERS: Final = "envoy.extensions.filters.http"
MILLION: Final = 1_000_000

_DENOMINATORS: Final = {"HUNDRED": 100, "TEN_THOUSAND": 10_000, "MILLION": MILLION}
_PRESENT: Final = StringMatch(MatchKind.PRESENT)
_HEADER_VALUE: Final = re.compile(r"[ -~]*")
_STATUSES: Final = {
    **{each.name.replace("_", "").lower(): each.value for each in HTTPStatus},
    "payloadtoolarge": 413,
    "uritoolong": 414,
    "rangenotsatisfiable": 416,
}
"""Envoy's names in lower case. Older versions of Python have other names for the last ones."""


def string_match(message: Message) -> StringMatch:
    """A ``StringMatcher``."""
    match = _text_match(message, "", ignore_case=message.flag("ignore_case"))
    if match is None:
        message.refuse_unread("exact", "in a matcher without a supported comparison")
    return match


def _text_match(message: Message, suffix: str, *, ignore_case: bool = False) -> StringMatch | None:
    """The fields of a ``StringMatcher``. The older fields of a ``HeaderMatcher`` have the same names with a suffix."""
    for kind in (MatchKind.EXACT, MatchKind.PREFIX, MatchKind.SUFFIX):
        if message.has(kind + suffix):
            return StringMatch(kind, message.text(kind + suffix), ignore_case)
    if message.has(f"contains{suffix}"):
        flags = "(?si)" if ignore_case else "(?s)"
        return StringMatch(MatchKind.REGEX, f"{flags}.*{re.escape(message.text(f'contains{suffix}'))}.*")
    return regex_match(message.message(f"safe_regex{suffix}")) if message.has(f"safe_regex{suffix}") else None


def regex_match(message: Message) -> StringMatch:
    """A ``RegexMatcher``."""
    message.ignore("google_re2")
    match = StringMatch(MatchKind.REGEX, message.text("regex"))
    try:
        compile_string(match)
    except ConfigError as error:
        message.refuse("regex", f"with this value ({error.message})")
    return match


def name_matches(message: Message, name: str) -> tuple[StringMatch, ...]:
    """A field with a ``ListStringMatcher``."""
    return tuple(map(string_match, message.message(name).messages("patterns")))


def header_matches(matchers: Iterable[Message]) -> Iterator[HeaderMatch]:
    """A list of ``HeaderMatcher``."""
    for each in matchers:
        name, invert = each.text("name").lower(), each.flag("invert_match")
        as_empty = each.flag("treat_missing_header_as_empty")
        match = string_match(each.message("string_match")) if each.has("string_match") else _text_match(each, "_match")
        if match is None:
            if as_empty:
                each.refuse("treat_missing_header_as_empty", "without a comparison")
            yield HeaderMatch(name, _PRESENT, invert=invert == each.flag("present_match", default=True))
            continue
        yield HeaderMatch(name, match, invert, as_empty)
        if invert and not as_empty:
            # In Envoy, a missing header fails an inverted comparison, too.
            yield HeaderMatch(name, _PRESENT)


def query_matches(matchers: Iterable[Message]) -> Iterator[QueryMatch]:
    """A list of ``QueryParameterMatcher``."""
    for each in matchers:
        each.only("present_match", True)  # noqa: FBT003 - a value of the field
        match = string_match(each.message("string_match")) if each.has("string_match") else _PRESENT
        yield QueryMatch(each.text("name"), match)


def header_value(message: Message) -> tuple[str, str]:
    """A ``HeaderValue``, with the name in lower case."""
    header = (editable_name(message, "key"), message.text("value"))
    try:
        check_operations(HeaderOperations(set=(header,)), request=False)
    except ConfigError as error:
        message.refuse("value", f"with this value ({error.message})")
    return header


def header_text(message: Message, name: str) -> str:
    """A field with a text that becomes the value of a header."""
    return message.matching(name, _HEADER_VALUE, "the value of a header")


def editable_name(message: Message, field: str) -> str:
    """The name of a header that a filter changes."""
    name = message.text(field).lower()
    if name == "host" or name.startswith(":"):
        message.refuse(field, "with the host or a pseudo-header")
    return name


def header_mutation(option: Message) -> HeaderMutation:
    """A ``HeaderValueOption``."""
    option.only_off("keep_empty_value")
    actions = [each for each in HeaderAction if each is not HeaderAction.REMOVE]
    action = HeaderAction(option.choice("append_action", actions, HeaderAction.APPEND))
    if not option.flag("append", default=True):
        action = HeaderAction.SET
    return HeaderMutation(action, *header_value(option.message("header")))


def header_mutations(message: Message, name: str) -> tuple[HeaderMutation, ...]:
    """A field with a list of ``HeaderValueOption``."""
    return tuple(map(header_mutation, message.messages(name)))


def http_status(message: Message, name: str, default: int) -> int:
    """A field with an ``HttpStatus``, whose code is a name or a number."""
    status = message.message(name)
    code = status.raw("code")
    if isinstance(code, str) and _STATUSES.get(code.lower(), 0) >= HTTPStatus.OK:
        return _STATUSES[code.lower()]
    return status.integer("code", default, minimum=200, maximum=599)


def runtime_percent(message: Message, name: str, default: int) -> Percent:
    """A field with a ``RuntimeFractionalPercent``. meshd has no runtime values, so the default value applies."""
    if not message.has(name):
        return Percent(default)
    message.message(name).ignore("runtime_key")
    return fractional_percent(message.message(name).message("default_value"))


def fractional_percent(share: Message) -> Percent:
    """A ``FractionalPercent``."""
    denominator = _DENOMINATORS[share.choice("denominator", _DENOMINATORS, "HUNDRED")]
    return Percent(min(MILLION, share.integer("numerator") * MILLION // denominator))


def require_all_requests(message: Message, name: str) -> None:
    """Accept a ``RuntimeFractionalPercent`` only with 100 %."""
    if runtime_percent(message, name, MILLION).per_million != MILLION:
        message.refuse(name, "with less than 100 %")


def metadata_path(message: Message, namespace: str, *, of_rbac: bool = False) -> tuple[str, ...]:
    """The name of a filter in the field ``namespace``, and the keys in the field ``path``.

    ``of_rbac`` also accepts the filter ``rbac``. The caller must then name the path in ``HttpTranslator.needs``.
    """
    name = message.text(namespace)
    missing = name.startswith(("istio", RBAC_NAME, "envoy.filters.network.", "envoy.filters.listener."))
    if missing and not (of_rbac and name == RBAC_NAME):
        message.refuse(namespace, "with a filter whose metadata meshd does not have")
    return (name, *(each.text("key") for each in message.messages("path")))


def metadata_match(message: Message, *, of_rbac: bool = False) -> MetadataMatch:
    """A ``MetadataMatcher``."""
    value = message.message("value")
    path, in_list = metadata_path(message, "filter", of_rbac=of_rbac), value.has("list_match")
    match = MetadataMatch(path, invert=message.flag("invert"), in_list=in_list)
    if in_list:
        value = value.message("list_match").message("one_of")
    if value.has("string_match"):
        return attrs.evolve(match, text=string_match(value.message("string_match")))
    if value.has("bool_match"):
        return attrs.evolve(match, flag=value.flag("bool_match"))
    if not value.flag("present_match"):
        message.refuse("value", "without string_match, bool_match or present_match")
    return match
