"""The responses to an ACME authority that verifies a host with HTTP-01. Pure.

The authority has no credentials, and its host may have no routes. So a script responds before any policy runs.
"""

from __future__ import annotations

from typing import Final

from meshd.envoy.values import LUA, Json, extension, lua_string
from meshd.protocol.snapshot.filters import ChallengeResponses

_SCRIPT: Final = """
function envoy_on_request(handle)
  local text = responses[handle:headers():get(":path")]
  if text then handle:respond({[":status"] = "200"}, text) end
end
"""


def challenge_filter(spec: ChallengeResponses) -> Json:
    """The HTTP filter, which a chain has only during a validation."""
    entries = ", ".join(f"[{lua_string(path)}] = {lua_string(text)}" for path, text in spec.responses)
    source = {"inline_string": f"local responses = {{{entries}}}{_SCRIPT}"}
    return extension("meshd.challenges", LUA, default_source_code=source)
