"""The pages on security, each with the set-up that it refers to."""

from __future__ import annotations

from tests.journeys.pages import DOCS

GATEWAY_FILE = "examples/security/gateway.yaml"


def read(page: str) -> str:
    """A page whose blocks fail at the first command that fails, not only at the last."""
    return (DOCS / page).read_text(encoding="utf-8").replace("```sh\n", "```sh\nset -e\n")


def after_playground(text: str) -> str:
    """The steps of the playground, and then this text. The sidecar of hello has the port 15006 of the pages."""
    start, _, _ = read("start/playground.md").partition("## Run meshd commands")
    assert "--upstream :8081" in start
    return start.replace("--upstream :8081", "--upstream :8081 --inbound 127.0.0.1:15006") + text


def with_gateway(text: str) -> str:
    """This text with its own copy of the example gateway, so that the ports in that file are replaced, too."""
    gateway = (DOCS.parent / GATEWAY_FILE).read_text(encoding="utf-8")
    return f"Save this as **gateway.yaml**:\n\n```yaml\n{gateway}```\n\n" + text.replace(GATEWAY_FILE, "gateway.yaml")
