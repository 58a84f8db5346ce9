"""The list of the console's pages, and the control of a page's clock."""

from __future__ import annotations

from typing import Any

import attrs

REVIEWS = "reviews.default.svc.cluster.local"
RATINGS = "ratings.default.svc.cluster.local"


@attrs.frozen
class ConsolePage:
    """A page of the mesh ``failing``."""

    place: str
    content: str
    """Selects what it shows once it has its data."""
    path: str
    """Of the request for that data."""
    has_period: bool = False
    is_live: bool = True
    needs_editor: bool = False
    choices: dict[str, str] = attrs.Factory(dict)
    """Other values than the defaults, by the labels of its controls."""
    button: str = ""
    """Submits its form. The page has no content before that."""

    @property
    def route(self) -> str:
        return self.place.partition("/")[0]

    def __str__(self) -> str:
        return self.place[:12] or "map"


FILTERS = {"Filter by name": "e", "Namespace": "default"}
PAGES = (
    ConsolePage("", ".box", "/debug/graph", has_period=True, choices=FILTERS),
    ConsolePage("table", "tbody tr", "/debug/graph", has_period=True, choices=FILTERS),
    ConsolePage(f"service/{REVIEWS}", ".chart", "/debug/graph", has_period=True),
    ConsolePage(f"call/{REVIEWS}/{RATINGS}", ".chart", "/debug/graph", has_period=True),
    ConsolePage("sites", "tbody tr", "/debug/sites"),
    ConsolePage("findings", ".mend", "/debug/findings"),
    ConsolePage(
        "explain",
        ".way",
        "/debug/explain",
        is_live=False,
        choices={"Method": "POST", "URL": "http://reviews:9080/"},
        button="Explain",
    ),
    ConsolePage(
        "requests",
        "tbody tr",
        "/debug/requests",
        has_period=True,
        needs_editor=True,
        choices={"Service or proxy": "reviews", "Status": "4xx", "Path": "/r"},
    ),
    ConsolePage("requests/88875c58", ".hops", "/debug/requests", is_live=False, needs_editor=True),
    ConsolePage(
        "preview",
        ".result .steps",
        "/debug/apply",
        is_live=False,
        choices={"New or changed resources (YAML)": "kind: Service", "Test with requests from the": "1d"},
        button="Preview",
    ),
)

COUNT_REQUESTS = """{
  const send = fetch;
  window.pending = 0;
  window.fetch = async (...parameters) => {
    pending++;
    try {
      const response = await send(...parameters);
      const text = await response.clone().text();
      return Object.assign(response, { text: async () => text });
    } finally {
      pending--;
    }
  };
}"""
"""Runs before the scripts of a page."""


def settle(page: Any) -> None:
    """Wait until the page has handled the responses to all its requests."""
    page.wait_for_function("() => pending === 0")


def advance(page: Any, seconds: float) -> None:
    """Let time pass at once, with a control plane that responds."""
    settle(page)
    page.clock.fast_forward(round(seconds * 1000))
    settle(page)


def choose(page: Any, choices: dict[str, str]) -> None:
    for label, value in choices.items():
        control = page.get_by_label(label, exact=True).and_(page.locator("input, select, textarea"))
        if control.evaluate("(each) => each.tagName") == "SELECT":
            control.select_option(value)
        else:
            control.fill(value)
            control.blur()


def complete(page: Any, shown: ConsolePage) -> None:
    """Submit the page's form if it has one, and wait for its content."""
    if shown.button:
        choose(page, shown.choices)
        page.get_by_role("button", name=shown.button).click()
    page.locator(shown.content).first.wait_for()
    settle(page)


def log_in(page: Any, credential: str) -> None:
    page.get_by_label("credential").fill(credential)
    page.get_by_role("button", name="Log in").click()
    settle(page)
