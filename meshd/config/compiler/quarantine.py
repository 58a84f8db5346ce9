"""Rejects the resources that make the mesh model or the compiler fail, so that all other changes arrive. Pure.

A bisection finds the resource of a bug. For an exceeded limit, the largest resources of the largest namespace are
rejected. A rejected resource that could refuse requests gets a substitute that refuses them.
"""

from __future__ import annotations

import traceback
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import cache, partial
from typing import Final, NamedTuple, TypeVar

from meshd.config.compiler.origins import Origins
from meshd.config.compiler.usage import Excess
from meshd.config.documents.installation import SETTINGS_KEY
from meshd.config.documents.substitute import strictest_substitute
from meshd.config.documents.text import as_object
from meshd.config.documents.version import Change, change_between
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.endpoints import ENDPOINT_KINDS, is_endpoint_change
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.settings import config_of
from meshd.config.yaml.document import Document, Key
from meshd.config.yaml.loader import bug_message
from meshd.errors import ConfigError
from meshd.incremental.persistent import ChunkCache, difference
from meshd.protocol.snapshot.encoder import DuplicateName

REJECTED: Final = "MD0174"
MAX_BUGS: Final = 16
"""If more resources cause a bug at once, the bug is a general one, and their rejection could stop the whole mesh."""
MAX_RECENT_CHANGES: Final = 3
"""These resources are tried before the bisection, which needs a compilation for each step."""
FIRST_SHARE: Final = 1 / 16
"""The part of a namespace's use that is rejected first. It doubles until the rest fits, up to a half."""

_NEVER_REJECTED: Final = frozenset({"Namespace", "WorkloadGroup"})
"""Policies select workloads by the labels of these kinds."""
_SHARED_KINDS: Final = ENDPOINT_KINDS | {"Service", "ServiceEntry", "Secret", "ConfigMap", "GatewayClass", "Gateway"}

T = TypeVar("T")
Documents = Sequence[Document]


class _Rejection(NamedTuple):
    substitute: Document | None
    finding: Finding


def is_failure(error: Exception) -> bool:
    """Whether the rejection of a resource can end an error. Other errors are about the proxy or the machine."""
    return isinstance(error, Excess | DuplicateName) or not isinstance(error, ConfigError | MemoryError)


class Quarantine:
    """The rejected resources. ``on_bug`` is as for a ``Loader``; ``reset`` drops the caller's cached results."""

    def __init__(self, on_bug: Callable[[Exception, str], None], reset: Callable[[], None] = lambda: None) -> None:
        self._on_bug, self._reset = on_bug, reset
        self._declared: Documents = ()
        self._recent: deque[Key] = deque(maxlen=MAX_RECENT_CHANGES)
        self._changed: set[str] = set()
        """The namespaces of the last change of the configuration."""
        self._involved: set[str] = set()
        """The namespaces whose changes have led to the rejections, which may be those of other namespaces."""
        self._unsolved: set[Hashable] = set()
        """The failures for which a search has found nothing since the last change of the configuration."""
        self._set({})

    def _set(self, rejections: dict[Key, _Rejection]) -> None:
        def replace(documents: Documents) -> Iterator[Document]:
            return filter(
                None, (rejections[each.key].substitute if each.key in rejections else each for each in documents)
            )

        self._rejections, self._replace = rejections, ChunkCache(replace)
        self.findings = tuple(each.finding for each in rejections.values())
        self.documents: Documents = self._replace(self._declared) if rejections else self._declared
        """The resources to use."""

    def follow(self, documents: Documents) -> None:
        """Take the present resources. A change that may be a correction gives rejected ones another attempt."""
        if documents is self._declared:
            return
        removed, added = ({each.key: each for each in side} for side in difference(self._declared, documents))
        is_start, changed = not self._declared, set[str]()
        if not self._rejections:
            self._involved.clear()
        self._declared, kept = documents, dict(self._rejections)
        for key in removed | added:
            old, new = removed.get(key), added.get(key)
            if old is not None and new is not None and change_between(old, new) is not Change.CONTENT:
                continue
            kept.pop(key, None)
            if not is_endpoint_change(old, new):
                self._recent.appendleft(key)
                self._unsolved.clear()
                changed.add(key.namespace)
                if key.kind == "Sidecar" or key == SETTINGS_KEY:
                    # They can hide the resources of all namespaces.
                    kept = {}
                elif kept and _is_smaller(old, new):
                    affects_all = key.kind == "Gateway" or key.namespace in self._involved
                    kept = {} if affects_all else {k: v for k, v in kept.items() if k.namespace != key.namespace}
        if changed and not is_start:
            self._changed = changed
        if len(kept) < len(self._rejections):
            self._set(kept)
        self.documents = self._replace(documents) if kept else documents

    def run(
        self, attempt: Callable[[], T], trial: Callable[[Documents], object], scope: ProxyAttributes = ProxyAttributes()
    ) -> T:
        """Reject resources until ``attempt`` succeeds. If this does not help, reject none, and raise its exception.

        Args:
            attempt: Works on ``documents``.
            trial: Does the same work on other documents, without cached results.
            scope: The proxy, if the work is a compilation.
        """
        before, seen, bugs, share, was_reset = self._rejections, set[Hashable](), 0, FIRST_SHARE, False
        while True:
            try:
                return attempt()
            except Exception as error:
                if not is_failure(error):
                    raise
                seen.add(_signature(error, scope))
                if seen & self._unsolved:
                    is_changed = False
                elif isinstance(error, Excess):
                    is_changed, share = self._reject_largest(error, scope, share), min(2 * share, 0.5)
                elif _fails(trial, self.documents):
                    is_changed, bugs = bugs < MAX_BUGS and self._reject_cause(error, trial), bugs + 1
                else:
                    self._on_bug(error, "cached results")
                    self._reset()
                    is_changed, was_reset = not was_reset, True
                if not is_changed:
                    self._unsolved |= seen
                    self._set(before)
                    raise

    def _reject_cause(self, bug: Exception, trial: Callable[[Documents], object]) -> bool:
        """A bug may need several resources. Of these, reject the one on which the fewest others depend."""
        fixed = [each for each in self.documents if _is_fixed(each)]
        root = config_of(each for each in fixed if each.key == SETTINGS_KEY).rootNamespace
        suspects = [each for each in self.documents if not _is_fixed(each)]
        suspects.sort(key=lambda each: (each.kind not in _SHARED_KINDS, each.namespace != root, each.age_key))

        @cache
        def fails_up_to(index: int) -> bool:
            return index == len(suspects) - 1 or _fails(trial, (*fixed, *suspects[: index + 1]))

        if fails_up_to(-1):
            return False
        positions = {each.key: index for index, each in enumerate(suspects)}
        recent = (positions[key] for key in self._recent if key in positions)
        index = next((each for each in recent if fails_up_to(each) and not fails_up_to(each - 1)), None)
        cause = suspects[bisect_left(range(len(suspects)), 1, key=fails_up_to) if index is None else index]
        self._on_bug(bug, str(cause))
        return self._reject([cause], bug_message(bug))

    def _reject_largest(self, excess: Excess, scope: ProxyAttributes, share: float) -> bool:
        by_name = {str(each): each for each in self.documents}
        weights = excess.by_resource(partial(Origins(Mesh.of(self.documents), self.documents).of_size, scope))
        by_namespace: dict[str | None, Counter[str]] = {}
        for name, weight in sorted(weights.items()):
            by_namespace.setdefault(by_name[name].namespace if name in by_name else None, Counter())[name] = weight
        namespace = max(by_namespace, key=lambda each: by_namespace[each].total(), default=None)
        if namespace is None:
            return False
        largest, remaining = [], share * by_namespace[namespace].total()
        newest_first = sorted(by_namespace[namespace], key=lambda each: by_name[each].age_key, reverse=True)
        for name in sorted(newest_first, key=lambda each: -weights[each]):
            if remaining > 0:
                largest.append(by_name[name])
                remaining -= weights[name]
        problem = (
            f"rejected, because a proxy would get {excess.amount}, and this is among the largest resources of the "
            "largest namespace: use fewer rules, hosts, ports or subsets"
        )
        return self._reject(largest, problem)

    def _reject(self, documents: Documents, problem: str) -> bool:
        """Return whether this changes anything. A protection whose substitute fails, too, must stay."""
        new = {
            each.key: _Rejection(substitute, Finding(REJECTED, Level.ERROR, problem, str(each), each.origin))
            for each in documents
            if (substitute := strictest_substitute(each, as_object(each))) != each
        }
        self._set(self._rejections | new)
        self._involved |= self._changed
        return bool(new)


def _is_fixed(document: Document) -> bool:
    return document.key == SETTINGS_KEY or document.kind in _NEVER_REJECTED


def _is_smaller(old: Document | None, new: Document | None) -> bool:
    return old is not None and (new is None or len(repr(new.resource)) < len(repr(old.resource)))


def _fails(trial: Callable[[Documents], object], documents: Documents) -> bool:
    try:
        trial(documents)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001
        return is_failure(error)
    return False


def _signature(error: Exception, scope: ProxyAttributes) -> Hashable:
    *_, (frame, line) = traceback.walk_tb(error.__traceback__)
    return frame.f_code, line, scope.namespace, scope.kind
