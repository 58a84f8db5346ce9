"""A condition for the data that filters store for later filters (Envoy's dynamic metadata). Pure values."""

from __future__ import annotations

import attrs

from meshd.protocol.snapshot.matches import StringMatch


@attrs.frozen
class MetadataMatch:
    """A condition for a value that an earlier filter has stored. Without ``text`` and ``flag``, any value matches."""

    path: tuple[str, ...]
    """The name of the filter, then the keys."""
    text: StringMatch | None = None
    flag: bool | None = None
    invert: bool = False
    in_list: bool = False
    """The value must be a list, and one of its items must match."""
