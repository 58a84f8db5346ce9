"""Writes docs/reference/ingress-nginx-index.md from the table of names."""

from __future__ import annotations

from meshd.features.nginx.model.support import ANNOTATIONS, DIRECTIVES, FLAGS, KEYS, Entry, Support

HEAD = """# All annotations, keys, flags and directives of ingress-nginx

This page lists the names of ingress-nginx 1.15 and of its nginx modules. `make docs-reference` generates it.
[The reference](ingress-nginx.md) describes the supported values, and what fails closed.
A value in parentheses is accepted, because the gateway behaves in this way.

| group | meaning |
|---|---|
"""
GROUPS = {
    Support.ENFORCED: ("Supported, controls access", "An unsupported value fails closed."),
    Support.CARRIED_OUT: ("Supported", "An unsupported value gets a warning."),
    Support.PROTECTING: ("Unsupported, controls access", "It fails closed for the requests that it could deny."),
    Support.IGNORED: ("Unsupported, no effect on access", "It gets a warning. Rate limits are in this group."),
    Support.TUNING: (
        "Not needed, no effect on access",
        "It tunes nginx, or works only through another name. It has no finding.",
    ),
}
SECTIONS = {
    "Annotations": (
        ANNOTATIONS,
        "They have the prefix `nginx.ingress.kubernetes.io/`. Like the controller, meshd ignores others. It reports each annotation with this prefix that has no effect ([MD0268](analysis.md#md0268)).",
    ),
    "ConfigMap keys": (KEYS, "Like the controller, meshd ignores other keys."),
    "Flags": (
        FLAGS,
        (
            "meshd cannot see the flags, so they neither fail closed nor get a warning.\n"
            "[Copy them to the settings](../kubernetes/ingress-nginx.md#settings)."
        ),
    ),
    "Directives": (DIRECTIVES, "Any other directive fails closed."),
}


def _item(name: str, entry: Entry) -> str:
    return f"`{name}` (`{' '.join(entry.neutral)}`)" if entry.neutral else f"`{name}`"


def page() -> str:
    """The text of the page."""
    text = HEAD + "".join(f"| {title} | {meaning} |\n" for title, meaning in GROUPS.values())
    for heading, (table, note) in SECTIONS.items():
        text += f"\n## {heading}\n\n{note}\n"
        for support, (title, _) in GROUPS.items():
            items = (_item(name, entry) for name, entry in sorted(table.items()) if entry.support is support)
            text += f"\n**{title}:**\n{', '.join(items)}\n"
    return text
