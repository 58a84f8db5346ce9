"""The annotations that meshd writes: on the resources of published sites, and on those that it never stores. Pure."""

from meshd.config.kinds.fields import Labels, Map

SHARED_GATEWAY_ANNOTATION = "meshd.dev/shared-gateway"
"""On routes of `meshd publish` at a user's Gateway. They count as written, so a rule for all requests follows them."""
PUBLISHED_ANNOTATION = "meshd.dev/published"
"""From ``meshd publish``: on a VirtualService ``SITE=SERVICE:PORT`` for each site, and on a Password its site."""
SERVICE_ANNOTATION = "meshd.dev/service"
"""On a Password: ``SERVICE[:PORT][/PREFIX]``, whose other routes it covers. Its own site strips the prefix."""
OWN_PASSWORD_ANNOTATION = "meshd.dev/own-password"  # noqa: S105 - the name of an annotation
"""On the resource of a route: each ``HOST[/PATH]`` that the passwords of other sites do not cover."""
REDIRECT_CODE_ANNOTATION = "meshd.dev/https-redirect-code"
"""On a Gateway: the status for ``httpsRedirect``. After Istio's 301, clients repeat a POST as a GET."""

INTERNAL_MARKS = frozenset(
    f"meshd.dev/{name}"
    for name in (
        "added-port", "app-port", "closed-in", "container-ports", "failed-probe", "hostname", "inbound-port",
        "last-choice", "machine", "rollout-problem", "tunnel", "unready",
    )
)  # fmt: skip
"""Annotations and labels with what the control plane knows from registrations. Only its own objects have them."""


def without_internal_marks(written: Labels) -> Labels:
    """The annotations or labels of a document that was read from text."""
    if INTERNAL_MARKS.isdisjoint(written):
        return written
    return Map({name: value for name, value in written.items() if name not in INTERNAL_MARKS})
