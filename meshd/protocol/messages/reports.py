"""The reports of a proxy to its control plane about ejected endpoints and about resources that it cannot apply completely. Pure.

Each report is a header of polls and registrations; older control planes ignore it. The report about ejected endpoints
has the remaining seconds of each ejection, so the clocks of the two machines may differ. These reports have their own
module, because most proxies never need them.
"""

from __future__ import annotations

from typing import Any, Final

import attrs

from meshd.errors import ConfigError

# Reports of a proxy to the control plane about its ejected endpoints.

EJECTED_HEADER: Final = b"meshd-ejected"
"""An ``Ejections`` as JSON in ASCII; absent if no endpoint is ejected."""
MOST_EJECTED: Final = 32
"""The maximum number of endpoints in a report: about 5 KiB. The head of a request may have 60 KiB."""
MOST_TEXT: Final = 512
LONGEST_EJECTION: Final = 365 * 86400
"""The longest reported time in seconds; longer ejections are reported with this time."""


def _check_ejection_text(_: Any, attribute: attrs.Attribute[Any], value: str) -> None:
    if len(value) > MOST_TEXT or not value.isprintable():
        raise ConfigError(f"expected one line of at most {MOST_TEXT} printable characters", path=attribute.name)


def _count(_: Any, attribute: attrs.Attribute[Any], value: int) -> None:
    if not 0 <= value <= LONGEST_EJECTION:
        raise ConfigError(f"expected a number from 0 to {LONGEST_EJECTION}, found {value}", path=attribute.name)


def _check_ejection_count(_: Any, attribute: attrs.Attribute[Any], value: tuple[Ejected, ...]) -> None:
    if len(value) > MOST_EJECTED:
        raise ConfigError(f"{len(value)} endpoints; the limit is {MOST_EJECTED}", path=attribute.name)


@attrs.frozen
class Ejected:
    """An ejected endpoint of a cluster, with the reason and the remaining seconds."""

    cluster: str = attrs.field(validator=_check_ejection_text)
    host: str = attrs.field(validator=_check_ejection_text)
    why: str = attrs.field(validator=_check_ejection_text)
    seconds: int = attrs.field(validator=_count)


@attrs.frozen
class Ejections:
    """All ejections of one proxy. ``more``: the number of ejections that are not listed."""

    hosts: tuple[Ejected, ...] = attrs.field(default=(), validator=_check_ejection_count)
    more: int = attrs.field(default=0, validator=_count)

    def __len__(self) -> int:
        return len(self.hosts) + self.more

    def after(self, seconds: float) -> Ejections:
        """The ejections that remain after a number of seconds. Those that are not listed remain until the next report."""
        left = (
            attrs.evolve(each, seconds=round(each.seconds - seconds))
            for each in self.hosts
            if each.seconds > seconds + 0.5
        )
        return attrs.evolve(self, hosts=tuple(left))


NONE: Final = Ejections()


# Reports of a proxy to the control plane about resources that it cannot apply completely.

TROUBLES_HEADER: Final = b"meshd-troubles"
"""``Troubles`` as JSON in ASCII; absent when there are none."""
MOST_TROUBLES: Final = 8
"""The maximum number of resources in a report: about 5 KiB. The head of a request may have 60 KiB."""
LONGEST_TROUBLE: Final = 300
"""The maximum number of characters for one problem."""


def _check_trouble_text(_: Any, attribute: attrs.Attribute[Any], value: str) -> None:
    if len(value) > LONGEST_TROUBLE or not value.isprintable():
        raise ConfigError(f"expected one line of at most {LONGEST_TROUBLE} printable characters", path=attribute.name)


def _check_trouble_count(_: Any, attribute: attrs.Attribute[Any], value: tuple[Trouble, ...]) -> None:
    if len(value) > MOST_TROUBLES:
        raise ConfigError(f"{len(value)} resources; the limit is {MOST_TROUBLES}", path=attribute.name)


@attrs.frozen
class Trouble:
    """A resource (``AccessList default/blocked``) and its problem."""

    resource: str = attrs.field(validator=_check_trouble_text)
    problem: str = attrs.field(validator=_check_trouble_text)


@attrs.frozen
class Troubles:
    """All problems of one proxy."""

    rows: tuple[Trouble, ...] = attrs.field(default=(), validator=_check_trouble_count)


def one_line(text: str) -> str:
    """Make text from another program safe for a report."""
    return "".join(each if each.isprintable() else "?" for each in text[:LONGEST_TROUBLE])
