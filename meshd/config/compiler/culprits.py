"""Finds the resources that cause a failure of the mesh model or the compiler. Pure.

``quarantine.py`` rejects them. For a bug, it is one resource, which a bisection finds. For an exceeded limit, they are
the largest resources of the largest namespace.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import cache, partial
from typing import Final

from meshd.config.compiler.origins import Origins
from meshd.config.compiler.usage import Excess
from meshd.config.documents.installation import SETTINGS_KEY
from meshd.config.model.discovery.endpoints import ENDPOINT_KINDS
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.settings import config_of
from meshd.config.yaml.document import Document, Key

_NEVER_REJECTED: Final = frozenset({"Namespace", "WorkloadGroup"})
"""Policies select workloads by the labels of these kinds."""
_SHARED_KINDS: Final = ENDPOINT_KINDS | {"Service", "ServiceEntry", "Secret", "ConfigMap", "GatewayClass", "Gateway"}
"""Other resources depend on these kinds."""


def find_cause(
    documents: Sequence[Document], fails: Callable[[Sequence[Document]], bool], recent: Iterable[Key]
) -> Document | None:
    """The resource that causes a bug; None if the bug also occurs without any resource that may be rejected.

    Args:
        documents: Resources with which the work fails.
        fails: Tries the work with other resources.
        recent: The resources that have changed last. Two trials confirm one of them, and a bisection needs many.
    """
    fixed = [each for each in documents if _is_fixed(each)]
    suspects = _ordered_suspects(documents)

    @cache
    def fails_with_first(count: int) -> bool:
        return count == len(suspects) or fails((*fixed, *suspects[:count]))

    if fails_with_first(0):
        return None
    counts = {each.key: count for count, each in enumerate(suspects, 1)}
    for count in (counts[key] for key in recent if key in counts):
        if fails_with_first(count) and not fails_with_first(count - 1):
            return suspects[count - 1]
    return suspects[bisect_left(range(1, len(suspects) + 1), 1, key=fails_with_first)]


def _is_fixed(document: Document) -> bool:
    return document.key == SETTINGS_KEY or document.kind in _NEVER_REJECTED


def _ordered_suspects(documents: Sequence[Document]) -> list[Document]:
    """The resources that may be rejected, beginning with those on which most others depend.

    If a bug needs several resources, the search finds the last of them, whose rejection has the smallest effect.
    """
    root_namespace = config_of(each for each in documents if each.key == SETTINGS_KEY).rootNamespace

    def order(document: Document) -> tuple[object, ...]:
        return document.kind not in _SHARED_KINDS, document.namespace != root_namespace, document.age_key

    return sorted((each for each in documents if not _is_fixed(each)), key=order)


def find_largest(documents: Sequence[Document], excess: Excess, scope: ProxyAttributes, share: float) -> list[Document]:
    """The largest resources of the namespace that contributes most to an exceeded limit.

    Together they have at least ``share`` of that contribution. The list is empty if the largest contribution belongs
    to no resource.
    """
    by_name = {str(each): each for each in documents}
    origins = Origins(Mesh.of(documents), documents)
    sizes = excess.by_resource(partial(origins.of_size, scope))
    by_namespace: dict[str | None, Counter[str]] = {}
    for name, size in sorted(sizes.items()):
        owner = by_name[name].namespace if name in by_name else None
        by_namespace.setdefault(owner, Counter())[name] = size
    namespace = max(by_namespace, key=lambda each: by_namespace[each].total(), default=None)
    if namespace is None:
        return []

    newest_first = sorted(by_namespace[namespace], key=lambda each: by_name[each].age_key, reverse=True)
    largest_first = sorted(newest_first, key=lambda each: -sizes[each])
    remaining = share * by_namespace[namespace].total()
    largest = []
    for name in largest_first:
        if remaining <= 0:
            break
        largest.append(by_name[name])
        remaining -= sizes[name]
    return largest
