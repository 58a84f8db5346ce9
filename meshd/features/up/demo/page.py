"""Bookinfo's product page as HTML. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from html import escape
from typing import Any

import attrs

DETAIL_ROWS = (
    ("Type", "type"),
    ("Pages", "pages"),
    ("Publisher", "publisher"),
    ("Language", "language"),
    ("ISBN-10", "ISBN-10"),
    ("ISBN-13", "ISBN-13"),
)
MAX_STARS = 5


@attrs.frozen
class Hop:
    """One call for the page.

    It has the workload that responded, and the caller's certificate that it received ("" without mutual TLS).
    """

    service: str
    version: str
    caller: str
    certificate: str = ""
    """SHA-256, hexadecimal."""


@attrs.frozen
class ProductPage:
    """The content of the page. ``details`` and ``reviews`` are the services' responses, or ``{"error": ...}``."""

    product: Mapping[str, Any]
    details: Mapping[str, Any]
    reviews: Mapping[str, Any]
    hops: Sequence[Hop]
    user: str = ""
    """The logged-in user; "" without one."""


def render(page: ProductPage) -> str:
    """The page as HTML. All values are escaped."""
    return _render_document(
        title=str(page.product["title"]),
        header=_render_header(page.user),
        body=f"""
<section class="book">
  <div class="cover" aria-hidden="true"><span>The<br>Comedy<br>of<br>Errors</span></div>
  <div>
    <h1>{escape(str(page.product["title"]))}</h1>
    <p class="author">{escape(str(page.details.get("author", "")))}{_render_year(page.details)}</p>
    <p class="summary">{escape(str(page.product["description"]))}</p>
  </div>
</section>
<div class="columns">
  {_render_details(page.details)}
  {_render_reviews(page.reviews)}
</div>
{_render_hops(page.hops)}""",
    )


def _render_document(*, title: str, header: str, body: str) -> str:
    return f"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{escape(title)} · Bookinfo</title>
<link rel="stylesheet" href="/static/bookinfo.css">
<link rel="icon" href="/static/book.svg">
</head>
<body>
{header}
<main>{body}
</main>
</body>
</html>
"""


def _render_header(user: str) -> str:
    if user:
        login_form = f"""<form class="who" method="post" action="/logout">
  <span>Signed in as <strong>{escape(user)}</strong></span><button>Sign out</button></form>"""
    else:
        login_form = """<form class="who" method="post" action="/login">
  <label for="username">Name</label><input id="username" name="username" maxlength="40" placeholder="jason"
   autocomplete="username" required><button>Sign in</button></form>"""
    return f"""<header><a class="brand" href="/productpage"><img src="/static/book.svg" alt="">Bookinfo</a>{login_form}</header>"""


def _render_year(details: Mapping[str, Any]) -> str:
    return f" · {escape(str(details['year']))}" if "year" in details else ""


def _render_error(section: str, error: object) -> str:
    return f"""<p class="error" role="alert"><strong>Error fetching product {section}!</strong><br>{escape(str(error))}</p>"""


def _render_details(details: Mapping[str, Any]) -> str:
    if "error" in details:
        content = _render_error("details", details["error"])
    else:
        rows = "".join(
            f"<tr><th>{label}</th><td>{escape(str(details[key]))}</td></tr>"
            for label, key in DETAIL_ROWS
            if key in details
        )
        content = f"<table>{rows}</table>"
    return f"""<section class="card" id="details"><h2>Book Details</h2>{content}</section>"""


def _render_reviews(reviews: Mapping[str, Any]) -> str:
    if "error" in reviews:
        content = _render_error("reviews", reviews["error"])
        served = ""
    else:
        content = "".join(_render_review(review) for review in reviews["reviews"])
        served = f"""<p class="served">Reviews served by <code>{escape(str(reviews["podname"]))}</code></p>"""
    return f"""<section class="card" id="reviews"><h2>Book Reviews</h2>{content}{served}</section>"""


def _render_review(review: Mapping[str, Any]) -> str:
    rating = review.get("rating")
    return f"""
<blockquote>
  <p>{escape(str(review["text"]))}</p>
  <footer>{escape(str(review["reviewer"]))}</footer>
  {_render_stars(rating) if rating is not None else ""}
</blockquote>"""


def _render_stars(rating: Mapping[str, Any]) -> str:
    if "error" in rating:
        return f"""<p class="rating unavailable"><em>{escape(str(rating["error"]))}</em></p>"""
    stars = max(0, min(MAX_STARS, int(rating["stars"])))
    colour = "red" if rating.get("color") == "red" else "black"
    return (
        f"""<p class="rating {colour}" role="img" aria-label="{stars} of {MAX_STARS} stars, {colour}">"""
        f"""{"★" * stars}<span class="missing">{"☆" * (MAX_STARS - stars)}</span></p>"""
    )


def _render_hops(hops: Sequence[Hop]) -> str:
    if not hops:
        return ""
    rows = "".join(
        f"""<tr class="{"locked" if hop.caller else "open"}"><td><span class="lock" aria-hidden="true"></span>
<strong>{escape(hop.service)}</strong> <code>{escape(hop.version)}</code></td><td>{_render_caller(hop)}</td></tr>"""
        for hop in hops
    )
    return f"""<section class="card" id="hops"><h2>Services behind this page</h2>
<table><thead><tr><th>Service</th><th>Caller's identity</th></tr></thead><tbody>{rows}</tbody></table></section>"""


def _render_caller(hop: Hop) -> str:
    if not hop.caller:
        return "none: plaintext"
    return f"""<code title="SHA-256 {escape(hop.certificate)}">{escape(hop.caller)}</code>"""
