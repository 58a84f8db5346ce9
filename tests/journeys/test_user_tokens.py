"""Run every step of docs/security/user-tokens.md and compare the output with the page."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from tests.support.system.pages import GATEWAY_FILE, example, play, read_strictly, steps, with_gateway
from tests.support.system.paths import DOCS

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl (Debian package curl)"),
]

PAGE = "security/user-tokens.md"
# What the page says without a command.
FURTHER_STEPS = """
```sh
set -e
curl --silent --fail http://127.0.0.1:8098/keys.json
curl --silent http://127.0.0.1:8098/api | grep "RBAC: access denied"
curl --silent --header "authorization: Bearer $(cat staff.jwt)x" http://127.0.0.1:8098/ | grep "invalid Base64url"
meshd explain GET http://any.example/admin --through ingressgateway -f gateway.yaml -f tokens.yaml %s
```

Save this as **gateway.yaml**:

```yaml
%s```

```sh
set -e
ask() { curl --silent --include --header "authorization: Bearer $(cat $1)" http://127.0.0.1:8098/; }
ask admin.jwt | grep "x-served-to: admins"
! ask staff.jwt | grep "x-served-to"
```
"""


@pytest.mark.timeout(300)
def test_the_page_works(place: dict[str, str], tmp_path: Path) -> None:
    text = read_strictly(PAGE)
    (claims,) = re.findall(r"`(--claims [^`]+)`", text)
    rule = example(PAGE, "@request.auth.claims").replace("admin.example", "hello.example")
    routes, _, _ = (DOCS.parent / GATEWAY_FILE).read_text(encoding="utf-8").rpartition("  http:")
    routes += f"  http:\n{rule}    headers: {{response: {{set: {{x-served-to: admins}}}}}}\n"
    routes += "  - route: [{destination: {host: hello.example}}]\n"
    played = steps(with_gateway(text) + FURTHER_STEPS % (claims, routes), ("8098", "8099"))
    assert [step["file"] for step in played if step["file"]] == ["gateway.yaml", "tokens.yaml", "gateway.yaml"]
    play(played, place, tmp_path)
