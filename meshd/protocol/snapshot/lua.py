"""The configuration of Envoy's Lua filter. Pure values."""

from __future__ import annotations

import attrs


@attrs.frozen
class LuaScript:
    """A script with the functions ``envoy_on_request`` and ``envoy_on_response``."""

    resource: str
    """The resource, such as ``EnvoyFilter default/login``."""
    code: str
    reroute: bool = True
    """Whether the proxy selects the route again after the script has changed a request header."""
    context: str = "{}"
    """The JSON object of ``handle:filterContext()``."""
    metadata: str = "{}"
    """The JSON object of ``handle:metadata()``."""
