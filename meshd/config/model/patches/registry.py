"""The table of translators. A new one needs a module and one line here. Pure values."""

from __future__ import annotations

from typing import Final

from meshd.config.model.patches import cluster_settings, listeners, manager, routes
from meshd.config.model.patches.effects import HttpTranslator, SettingsTranslators
from meshd.config.model.patches.filters import lua

HTTP_FILTERS: Final[tuple[HttpTranslator, ...]] = (lua.TRANSLATOR,)

SETTINGS: Final[SettingsTranslators] = {
    "LISTENER": (listeners.LISTENER,),
    "LISTENER_FILTER": (listeners.LISTENER_FILTER,),
    "HttpConnectionManager": (manager.MANAGER,),
    "TcpProxy": (listeners.TCP_PROXY,),
    "ROUTE_CONFIGURATION": (routes.TABLE,),
    "VIRTUAL_HOST": (routes.HOST,),
    "HTTP_ROUTE": (routes.ROUTE, lua.ROUTE_METADATA),
    "CLUSTER": (cluster_settings.CLUSTER,),
    "new CLUSTER": (),
}
"""The translators for the value of a MERGE, by its ``applyTo`` or the type of its network filter.

``LISTENER_FILTER`` and ``new CLUSTER`` are for added parts.
"""
