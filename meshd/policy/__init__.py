"""Filters that authorize, limit or change requests. `chain.py` lists them all.

For users, this package exports the names for adapters (``adapter.py``).
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from meshd.policy.adapter import Answer, Fetched, Request, Response

__all__ = ["Answer", "Fetched", "Request", "Response"]


def __getattr__(name: str) -> Any:
    # Only proxies with adapters load this module.
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from meshd.policy import adapter

    return getattr(adapter, name)
