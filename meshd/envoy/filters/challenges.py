"""The responses to an ACME authority that verifies a host with HTTP-01. Pure.

The authority has no credentials, and its host may have no routes. So a script responds before any policy runs.
"""

from __future__ import annotations

from typing import Final

from meshd.envoy.values import Json, extension
from meshd.protocol.snapshot.filters import ChallengeResponses

_SCRIPT: Final = """
function envoy_on_request(handle)
  local text = responses[handle:headers():get(":path")]
  if text then handle:respond({[":status"] = "200"}, text) end
end
"""


def challenge_filter(spec: ChallengeResponses) -> Json:
    """The HTTP filter, which a chain has only during a validation."""
    entries = ", ".join(f"[{_lua_string(path)}] = {_lua_string(text)}" for path, text in spec.responses)
    source = {"inline_string": f"local responses = {{{entries}}}{_SCRIPT}"}
    return extension("meshd.challenges", "envoy.extensions.filters.http.lua.v3.Lua", default_source_code=source)


def _lua_string(text: str) -> str:
    """The authority chooses the tokens, so each byte is escaped."""
    return '"' + "".join(f"\\{byte:03}" for byte in text.encode()) + '"'
