"""Run the steps of pages that need little set-up, and compare the output with the page."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from tests.support.system.pages import (
    GATEWAY_FILE,
    after_playground,
    example,
    needs_curl,
    play,
    read_page,
    read_strictly,
    saved_files,
    steps,
    with_gateway,
)
from tests.support.system.paths import DOCS

pytestmark = pytest.mark.slow


@needs_curl
def test_the_quickstart_works(environ: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "examples").unlink()  # The page needs no checkout.
    text = read_page("start/quickstart.md").replace("\nmeshd up\n", "\nmeshd up --port :15080\n")
    # A reader who is faster than the change repeats the request.
    request = "curl --silent http://web.localhost:15080/slow"
    text = text.replace(request, f"{request} --write-out 'took %{{time_total}}' | grep 'took [2-9]'")
    text = text.replace("')\n```", "') | grep -F 'response  200 (DI)'\n```")
    told = steps(text, ("15080",))
    assert saved_files(told) == ["app.py", "Procfile", "mesh/deny.yaml", "mesh/delay.yaml"]
    assert not re.search("warning|error|Traceback", play(told, environ, tmp_path))


@needs_curl
def test_the_playground_works(environ: dict[str, str], tmp_path: Path) -> None:
    play(steps(after_playground(""), ("8081", "15006", "15101")), environ, tmp_path)


@needs_curl
def test_a_policy_that_protects_nothing_is_found_and_fixed(environ: dict[str, str], tmp_path: Path) -> None:
    text = after_playground(read_strictly("security/coverage.md"))
    # `meshd analyze` prints the address of the control plane, so its port must be known.
    text = text.replace("meshd control --store mesh", "meshd control --store mesh --listen 127.0.0.1:15012")
    played = steps(text, ("8081", "15006", "15012", "15101"))
    assert saved_files(played) == ["mesh/hello.yaml"]
    play(played, environ, tmp_path)


def test_change_configuration(environ: dict[str, str], tmp_path: Path) -> None:
    text = read_page("operate/change-configuration.md")
    told = steps(text, ("8080",))
    assert saved_files(told) == ["door.yaml", "wrong.yaml"]
    logged = play(told, environ, tmp_path)
    assert "the configuration has changed by=owner" in logged


@needs_curl
def test_recover(environ: dict[str, str], tmp_path: Path) -> None:
    # `meshd wait` prints to standard error, and its version is a hash that other releases may compute differently.
    text = re.sub(r"version [0-9a-f]{12}", "version HASH", read_strictly("operate/recover.md"))
    text = re.sub(r"(?m)^meshd wait.*", r"{ \g<0>; } 2>&1 | sed -E 's/version [0-9a-f]{12}/version HASH/'", text)
    played = steps(after_playground(text), ("8081", "15006", "15101"))
    assert saved_files(played) == ["policy.yaml"]
    assert "a policy was removed" not in play(played, environ, tmp_path)


@needs_curl
def test_egress(environ: dict[str, str], tmp_path: Path) -> None:
    text = read_strictly("traffic/egress.md")
    played = steps(after_playground(text), ("8081", "9001", "15006", "15101"))
    assert saved_files(played) == ["mesh/payments.yaml", "mesh/settings.yaml", "mesh/payments.yaml"]
    play(played, environ, tmp_path)


@needs_curl
def test_python_filters(environ: dict[str, str], tmp_path: Path) -> None:
    played = steps(with_gateway(read_strictly("operate/python-filters.md")), ("8098", "8099"))
    assert saved_files(played) == ["gateway.yaml", "adapters/plans.py", "adapter.yaml"]
    play(played, environ, tmp_path)


@needs_curl
def test_allow_and_block_lists(environ: dict[str, str], tmp_path: Path) -> None:
    played = steps(with_gateway(read_strictly("security/allow-and-block-lists.md")), ("8098", "8099"))
    assert saved_files(played) == ["gateway.yaml", "partners.yaml"]
    assert "access_list_denied" in play(played, environ, tmp_path)


TOKENS_PAGE = "security/user-tokens.md"
# What the page says without a command.
FURTHER_TOKEN_STEPS = """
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


@needs_curl
def test_user_tokens(environ: dict[str, str], tmp_path: Path) -> None:
    text = read_strictly(TOKENS_PAGE)
    (claims,) = re.findall(r"`(--claims [^`]+)`", text)
    rule = example(TOKENS_PAGE, "@request.auth.claims").replace("admin.example", "hello.example")
    routes, _, _ = (DOCS.parent / GATEWAY_FILE).read_text(encoding="utf-8").rpartition("  http:")
    routes += f"  http:\n{rule}    headers: {{response: {{set: {{x-served-to: admins}}}}}}\n"
    routes += "  - route: [{destination: {host: hello.example}}]\n"
    played = steps(with_gateway(text) + FURTHER_TOKEN_STEPS % (claims, routes), ("8098", "8099"))
    assert saved_files(played) == ["gateway.yaml", "tokens.yaml", "gateway.yaml"]
    play(played, environ, tmp_path)


@pytest.mark.skipif(not all(map(shutil.which, ("curl", "openssl"))), reason="needs curl and openssl")
def test_certificate_authority(environ: dict[str, str], tmp_path: Path) -> None:
    text = read_strictly("security/certificate-authority.md") + read_strictly("security/revoke-and-recover.md")
    played = steps(after_playground(text), ("8081", "15006", "15101"))
    commands = "".join(step["text"] for step in played if step["kind"] == "sh")
    assert "meshd ca rotate activate\n" in commands
    assert "meshd cert ban " in commands
    play(played, environ, tmp_path)


def test_from_mixer(environ: dict[str, str], tmp_path: Path) -> None:
    played = steps((DOCS / "migrate" / "from-mixer.md").read_text(encoding="utf-8"), ())
    files = saved_files(played)
    assert files == ["policies.yaml", "services.yaml", "request.yaml"]
    play(played, environ, tmp_path)


TOP = "meshd top --sort time\n"


def test_the_slow_workload_is_found(environ: dict[str, str], tmp_path: Path) -> None:
    text = read_page("troubleshoot/slow-requests.md")
    assert text.count(TOP) == 1
    # The first row below the head of the table.
    text = text.replace(TOP, "meshd top --sort time | sed -n 2p | grep ratings-v1\n")
    text = text.replace("--visits 1h", "--visits 1h --port 127.0.0.1:8080")
    # The demo runs in the background, and creates the directory.
    text = text.replace("cp bookinfo/", "curl --silent --fail http://127.0.0.1:8080/productpage && cp bookinfo/")
    play(steps(text, ("8080",)), environ, tmp_path)


START_REVIEWS = """
```sh
mkdir mesh
```

```sh background
meshd control --store mesh
```

```sh
meshd proxy-status
```

```sh background
meshd sidecar --service reviews --upstream 127.0.0.1:8081 --inbound 127.0.0.1:15006
```
"""


def test_tls_errors(environ: dict[str, str], tmp_path: Path) -> None:
    text = read_page("troubleshoot/tls.md").replace("10.0.0.5", "127.0.0.1")
    told = steps(START_REVIEWS + text, ("8081", "15006"))
    assert sum(step["kind"] == "sh" and step["text"].startswith("meshd cert") for step in told) == 3
    play(told, environ, tmp_path)
