"""Types that several parts of a snapshot use: string, header, query and route matches, header operations, redirects, percentages and the steps of a selection. Pure."""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import Final

import attrs

PATH_CHARACTERS: Final = r"a-zA-Z0-9\-._~%!$&'()*+,;:@="
"""The characters that the operators of a path template match, as in Envoy."""


class Direction(StrEnum):
    """The direction of a listener's requests, seen from the workload."""

    INBOUND = "inbound"
    OUTBOUND = "outbound"
    GATEWAY = "gateway"


class MatchKind(StrEnum):
    """The method to compare a string."""

    EXACT = "exact"
    PREFIX = "prefix"
    SUFFIX = "suffix"
    REGEX = "regex"
    PRESENT = "present"
    """Any value, including an empty one."""
    NON_EMPTY = "non_empty"
    """Any value except an empty one (``*`` in policies)."""
    PATH_PREFIX = "path_prefix"
    """Whole path segments (Gateway API): ``/foo`` matches ``/foo/x``, but not ``/foobar``."""


@attrs.frozen
class StringMatch:
    """One comparison. ``REGEX`` is an RE2 expression that must match the whole string."""

    kind: MatchKind
    value: str = ""
    ignore_case: bool = False
    decoded: bool = False
    """For paths: compare the form that nginx compares (``matching.decoded_path``), with its expressions (``pcre.py``)."""


@attrs.frozen
class HeaderMatch:
    """A condition for a header (with its name in lower case).

    A repeated header matches if one of its values matches (as in Envoy 1.40), or if all values joined by ``,`` match
    (as in Istio's reference).

    ``treat_missing_as_empty``: a missing header counts as ``""`` (``withoutHeaders`` of Istio). Otherwise a missing
    header never matches, and always matches with ``invert``.
    """

    name: str
    match: StringMatch
    invert: bool = False
    treat_missing_as_empty: bool = False


@attrs.frozen
class HeaderOperations:
    """Changes of headers in this order: remove, set (overwrite), the two with a condition, add (append)."""

    remove: tuple[str, ...] = ()
    set: tuple[tuple[str, str], ...] = ()
    add: tuple[tuple[str, str], ...] = ()
    set_if_present: tuple[tuple[str, str], ...] = ()
    add_if_absent: tuple[tuple[str, str], ...] = ()


@attrs.frozen
class Percent:
    """A share of requests in millionths (Envoy's FractionalPercent with a denominator of one million)."""

    per_million: int


WORKLOAD: Final = "default"
"""The secret with the certificate of the workload itself."""
MESH_ROOTS: Final = "ROOTCA"
"""The secret with the root certificates of the mesh."""


def single_secrets(names: str) -> tuple[str, ...]:
    """The secrets in a list of names that are separated by commas.

    A file name is always one secret, even if it contains commas.
    """
    return (names,) if names.startswith("file-") else tuple(names.split(","))


@attrs.frozen
class QueryMatch:
    """A condition for the first value of a query parameter, without percent-decoding (Envoy)."""

    name: str
    match: StringMatch


@attrs.frozen
class RouteMatch:
    """All conditions must match; missing ones always match. ``path`` is compared without the query."""

    path: StringMatch | None = None
    method: StringMatch | None = None
    authority: StringMatch | None = None
    scheme: StringMatch | None = None
    headers: tuple[HeaderMatch, ...] = ()
    query: tuple[QueryMatch, ...] = ()
    claims: tuple[HeaderMatch, ...] = ()
    """Conditions for claims of a verified token; the names have the form ``[group][id]``."""


@attrs.frozen
class Redirect:
    """Respond with a Location header. Empty parts keep the values of the request."""

    status: int = 301
    scheme: str = ""
    host: str = ""
    port: int = 0
    """0 if no port is configured."""
    port_from_request: bool = False
    path: str = ""
    prefix: str | None = None


@attrs.frozen
class Step:
    """One checked candidate on the way to a decision.

    ``at`` is ``chain``, ``virtual_host``, ``route`` or ``authorization``. ``rule`` is the index in the list.
    ``because`` is the failed condition with its values, or the reason for the match. ``resource`` is the resource
    that defines the candidate, ``name`` its name, and ``match`` the index of the match block in the rule.
    ``is_uncertain``: only a proxy can decide this step, and the explanation continues as if the request passed it.
    """

    at: str
    rule: int
    matched: bool
    because: str = ""
    resource: str = ""
    name: str = ""
    match: int = -1
    is_uncertain: bool = False


Recorder = Callable[[Step], None]
