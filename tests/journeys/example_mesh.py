"""The mesh of examples/traffic, in which tests play the pages of docs/traffic/ and docs/gateway/.

A page shows the result of only some of its examples. For the others, a test appends steps in the format of a page.
"""

from __future__ import annotations

import textwrap
from pathlib import Path

import yaml

from tests.support.system.pages import play, read_page, steps
from tests.support.system.paths import EXAMPLES

PORTS = ("8080", "8432", "8443", "9001", "9002", "9443", "15101")
SIDECAR = "curl --silent --proxy http://127.0.0.1:15101"
GATEWAY = 'curl --silent --header "host: shop.example.com"'
STATUS = '--output /dev/null --write-out "%{http_code}\\n"'
LOCATION = '--output /dev/null --write-out "%{http_code} %{redirect_url}\\n"'
ROUTE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop, shop.example.com]
  gateways: [mesh, public]
  http:
"""


def save(file: str, text: str) -> str:
    return f"Save this as **{file}**:\n\n```file\n{text}```\n\n"


def command(line: str, *output: str) -> str:
    """A command that must succeed, and the lines that it must print."""
    expected = "```text\n" + "\n".join(output) + "\n```\n\n" if output else ""
    return f"```sh\n{line}\n```\n\n{expected}"


def reloaded() -> str:
    """A pause in which the proxies read their files, for changes that the next response does not show."""
    # The removal of a policy alone waits for three seconds.
    return command("sleep 6")


def rules(text: str = "") -> str:
    """Save these rules of a page above a rule that sends all other requests to v1, if there are any."""
    has_default = any("match" not in rule for rule in yaml.safe_load(text) or ())
    last = "" if has_default else "- route: [{destination: {host: shop, subset: v1}}]\n"
    return save("mesh/route.yaml", ROUTE + textwrap.indent(text + last, "  "))


def play_in_example_mesh(text: str, environ: dict[str, str], directory: Path, gateway_flags: str = "") -> str:
    """Start the mesh as docs/traffic/routing.md says, and play the text. Returns the logs."""
    source = EXAMPLES / "traffic"
    (directory / "mesh").mkdir()
    files = [source / "shop.py", source / "certificates.sh", *source.glob("mesh/*.yaml")]
    copies = "".join(save(str(file.relative_to(source)), file.read_text(encoding="utf-8")) for file in files)
    _, found, start = read_page("traffic/routing.md").partition("## Try the examples\n")
    assert found
    start = start.replace("meshd gateway ", f"meshd gateway {gateway_flags} ")
    return play(steps(copies + start + text, PORTS), environ, directory)
