"""The table of translators. A new one needs a module and one line here. Pure values."""

from __future__ import annotations

from typing import Final

from meshd.config.model.patches.effects import HttpTranslator, SettingsTranslators

HTTP_FILTERS: Final[tuple[HttpTranslator, ...]] = ()

SETTINGS: Final[SettingsTranslators] = {
    "LISTENER": (),
    "LISTENER_FILTER": (),
    "HttpConnectionManager": (),
    "TcpProxy": (),
    "ROUTE_CONFIGURATION": (),
    "VIRTUAL_HOST": (),
    "HTTP_ROUTE": (),
    "CLUSTER": (),
    "new CLUSTER": (),
}
"""The translators for the value of a MERGE, by its ``applyTo`` or the type of its network filter.

``LISTENER_FILTER`` and ``new CLUSTER`` are for added parts.
"""
