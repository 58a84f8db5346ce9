"""Decides about ``match.proxy.proxyVersion``. Pure.

meshd does not know which release of Istio a resource last ran with. So a patch applies whatever its versions are,
except for an older copy of a filter. Source: ``proxyMatch`` in Istio's ``pilot/pkg/model/envoyfilter.go``.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from meshd.config.model.patches.neighbours import could_refuse
from meshd.config.model.patches.patch import Patch
from meshd.errors import ConfigError
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import compile_string

_RELEASES: Final = tuple((minor, fix) for minor in range(50) for fix in range(20))
"""The second and third numbers of the releases of Istio 1, with room for future ones."""
_CURRENT_RELEASES: Final = frozenset(each for each in _RELEASES if (20, 0) <= each < (33, 0))
"""The releases from which users are likely to come."""


@lru_cache(maxsize=256)
def _releases(expression: str) -> frozenset[tuple[int, int]]:
    try:
        matches = compile_string(StringMatch(MatchKind.REGEX, f".*(?:{expression}).*"))
    except ConfigError:
        return frozenset()
    return frozenset(each for each in _RELEASES if matches(b"1.%d.%d" % each))


def depends_on_release(patch: Patch) -> bool:
    """Whether some current releases of Istio ignore a patch."""
    return bool(patch.proxy_version) and not _releases(patch.proxy_version) >= _CURRENT_RELEASES


def is_older_copy(patch: Patch, other: Patch) -> bool:
    """Whether the filter of ``other``, which has the same name, replaces that of ``patch`` in later releases.

    A filter that could refuse requests gives way only to an equal one, because the other may have another purpose.
    """
    if not patch.proxy_version or not other.proxy_version:
        return False
    releases, later = _releases(patch.proxy_version), _releases(other.proxy_version)
    if not releases or not later or releases & later or max(releases) > max(later):
        return False
    return patch.value == other.value or not could_refuse(patch)
