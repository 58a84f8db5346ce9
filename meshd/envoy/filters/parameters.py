"""Keeps the other parameters of a request when Envoy removes a token from its query. Pure.

``jwt_authn`` decodes and sorts the parameters, and writes them without encoding them again. So the filter state keeps
the client's URL, and a script removes from it the parameters that Envoy has removed.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from meshd.envoy.filters.attributes import string_state
from meshd.envoy.filters.predicates import created_if
from meshd.envoy.tls import HTTP_FILTER_STATE
from meshd.envoy.values import LUA, Json, extension, lua_string

_NAME: Final = "meshd.query"
_SCRIPT: Final = """
local function has(url, name)
  return url:find("?" .. name .. "=", 1, true) or url:find("&" .. name .. "=", 1, true)
end

function envoy_on_request(handle)
  local sent, changed = handle:streamInfo():filterState():get("meshd.query"), handle:headers():get(":path")
  if sent == changed then return end
  local path, query = sent:match("^([^?]*)%?(.*)$")
  local kept = {}
  for parameter in (query .. "&"):gmatch("([^&]*)&") do
    local name = parameter:match("^[^=]*")
    if not tokens[name] or has(changed, name) then kept[#kept + 1] = parameter end
  end
  local rest = table.concat(kept, "&")
  handle:headers():replace(":path", rest == "" and path or path .. "?" .. rest)
end
"""


def with_exact_query(token_filter: Json, names: Collection[str]) -> list[Json]:
    """The filter for tokens between those that repair the query. ``names``: the parameters that it may remove."""
    if not names:
        return [token_filter]
    saving = extension(f"{_NAME}.save", HTTP_FILTER_STATE, on_request_headers=[string_state(_NAME, "%REQ(:path)%")])
    table = ", ".join(f"[{lua_string(name)}] = true" for name in sorted(names))
    source = {"inline_string": f"local tokens = {{{table}}}{_SCRIPT}"}
    script = extension(_NAME, LUA, default_source_code=source, clear_route_cache=False)
    url = extension("url", "envoy.extensions.matching.common_inputs.network.v3.FilterStateInput", key=_NAME)
    pattern = rf"\C*[?&]({'|'.join(map(re.escape, sorted(names)))})=\C*"
    has_token = {"input": url, "value_match": {"safe_regex": {"google_re2": {}, "regex": pattern}}}
    return [saving, token_filter, created_if({"single_predicate": has_token}, script)]
