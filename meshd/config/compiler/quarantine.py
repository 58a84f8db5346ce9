"""Rejects the resources that make the mesh model or the compiler fail, so that all other changes arrive. Pure.

1. If the work fails, ``culprits.py`` finds the cause. It is rejected, and the work is tried again.
2. A rejected resource that could refuse requests gets a substitute that refuses them, so the rejection fails closed.
3. If no rejection ends the failure, those of this search are undone, and the caller gets the error.
4. A rejected resource gets another attempt after a change that may have corrected the problem.
"""

from __future__ import annotations

import traceback
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeVar

import attrs

from meshd.config.compiler.culprits import find_cause, find_largest
from meshd.config.compiler.usage import Excess
from meshd.config.documents.installation import SETTINGS_KEY
from meshd.config.documents.substitute import strictest_substitute
from meshd.config.documents.text import as_object
from meshd.config.documents.version import Change, change_between
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.endpoints import is_endpoint_change
from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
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
"""The part of a namespace's use that is rejected first. It doubles until the rest fits."""
MAX_SHARE: Final = 1 / 2

T = TypeVar("T")
Documents = Sequence[Document]
Trial = Callable[[Documents], object]
"""Does the work on some resources, without cached results."""


class _Rejection(NamedTuple):
    substitute: Document | None
    finding: Finding


class _Edit(NamedTuple):
    """A resource whose content has changed. ``old`` is None for a new one, and ``new`` for a removed one."""

    key: Key
    old: Document | None
    new: Document | None

    @property
    def changes_configuration(self) -> bool:
        """False if only an instance has started, moved or stopped."""
        return not is_endpoint_change(self.old, self.new)

    @property
    def is_smaller(self) -> bool:
        if self.old is None:
            return False
        return self.new is None or len(repr(self.new.resource)) < len(repr(self.old.resource))


@attrs.define
class _Search:
    """The state of one call of ``Quarantine.run``."""

    trial: Trial
    scope: ProxyAttributes
    failures: set[Hashable] = attrs.field(factory=set)
    bugs: int = 0
    share: float = FIRST_SHARE
    has_reset: bool = False


def is_failure(error: Exception) -> bool:
    """Whether the rejection of a resource can end an error. Other errors are about the proxy or the machine."""
    return isinstance(error, Excess | DuplicateName) or not isinstance(error, ConfigError | MemoryError)


class Quarantine:
    """The rejected resources. ``on_bug`` is as for a ``Loader``; ``reset`` drops the caller's cached results."""

    documents: Documents
    """The resources to use: the declared ones, with substitutes in place of the rejected ones."""
    findings: tuple[Finding, ...]
    """One for each rejected resource."""

    def __init__(self, on_bug: Callable[[Exception, str], None], reset: Callable[[], None] = lambda: None) -> None:
        self._on_bug = on_bug
        self._reset = reset
        self._declared: Documents = ()
        self._recent_keys: deque[Key] = deque(maxlen=MAX_RECENT_CHANGES)
        self._changed_namespaces: set[str] = set()
        """Those of the last change of the configuration."""
        self._involved_namespaces: set[str] = set()
        """Those whose changes have led to the rejections. The rejected resources may be in other namespaces."""
        self._unsolved_failures: set[Hashable] = set()
        """Those for which a search has found nothing since the last change of the configuration."""
        self._set_rejections({})

    def _set_rejections(self, rejections: dict[Key, _Rejection]) -> None:
        self._rejections = rejections
        self._with_substitutes = ChunkCache(partial(_with_substitutes, rejections))
        self.findings = tuple(each.finding for each in rejections.values())
        self._update_documents()

    def _update_documents(self) -> None:
        self.documents = self._with_substitutes(self._declared) if self._rejections else self._declared

    def follow(self, documents: Documents) -> None:
        """Take the present resources. A change that may be a correction gives rejected ones another attempt."""
        if documents is self._declared:
            return
        edits = _find_edits(self._declared, documents)
        changed_keys = [each.key for each in edits if each.changes_configuration]
        if not self._rejections:
            self._involved_namespaces.clear()
        if changed_keys:
            self._recent_keys.extendleft(changed_keys)
            self._unsolved_failures.clear()
        # At the start, everything is new, and no namespace is more likely to be the cause than another.
        if changed_keys and self._declared:
            self._changed_namespaces = {key.namespace for key in changed_keys}

        remaining = dict(self._rejections)
        for edit in edits:
            remaining.pop(edit.key, None)
            if remaining and edit.changes_configuration:
                remaining = self._rejections_after(edit, remaining)
        self._declared = documents
        if len(remaining) < len(self._rejections):
            self._set_rejections(remaining)
        else:
            self._update_documents()

    def _rejections_after(self, edit: _Edit, rejections: dict[Key, _Rejection]) -> dict[Key, _Rejection]:
        """The rejections that a change of another resource cannot have made unnecessary."""
        if edit.key.kind == "Sidecar" or edit.key == SETTINGS_KEY:
            # They can hide the resources of all namespaces.
            return {}
        if not edit.is_smaller:
            return rejections
        if edit.key.kind == "Gateway" or edit.key.namespace in self._involved_namespaces:
            return {}
        return {key: each for key, each in rejections.items() if key.namespace != edit.key.namespace}

    def run(self, attempt: Callable[[], T], trial: Trial, scope: ProxyAttributes = ProxyAttributes()) -> T:
        """Reject resources until ``attempt`` succeeds. If this does not help, reject none, and raise its exception.

        Args:
            attempt: Works on ``documents``.
            trial: Does the same work on other documents, without cached results.
            scope: The proxy, if the work is a compilation.
        """
        rejections_before = self._rejections
        search = _Search(trial, scope)
        while True:
            try:
                return attempt()
            except Exception as error:
                if not is_failure(error):
                    raise
                search.failures.add(_signature(error, scope))
                if not self._remove_cause(error, search):
                    self._unsolved_failures |= search.failures
                    self._set_rejections(rejections_before)
                    raise

    def _remove_cause(self, error: Exception, search: _Search) -> bool:
        """Return whether something has changed, so that another attempt can succeed."""
        if search.failures & self._unsolved_failures:
            return False
        if isinstance(error, Excess):
            return self._reject_largest(error, search)
        if _fails(search.trial, self.documents):
            return self._reject_cause(error, search)
        # The same resources work without the cached results, so these have the bug.
        self._on_bug(error, "cached results")
        self._reset()
        is_first_reset = not search.has_reset
        search.has_reset = True
        return is_first_reset

    def _reject_cause(self, bug: Exception, search: _Search) -> bool:
        search.bugs += 1
        if search.bugs > MAX_BUGS:
            return False
        cause = find_cause(self.documents, partial(_fails, search.trial), self._recent_keys)
        if cause is None:
            return False
        self._on_bug(bug, str(cause))
        return self._reject([cause], bug_message(bug))

    def _reject_largest(self, excess: Excess, search: _Search) -> bool:
        largest = find_largest(self.documents, excess, search.scope, search.share)
        search.share = min(2 * search.share, MAX_SHARE)
        problem = (
            f"rejected, because a proxy would get {excess.amount}, and this is among the largest resources of the "
            "largest namespace: use fewer rules, hosts, ports or subsets"
        )
        return bool(largest) and self._reject(largest, problem)

    def _reject(self, documents: Documents, problem: str) -> bool:
        """Return whether this changes anything."""
        added = {}
        for document in documents:
            substitute = strictest_substitute(document, as_object(document))
            # If it is already a substitute, it must stay. Removing it would open what it protects.
            if substitute != document:
                finding = Finding(REJECTED, Level.ERROR, problem, str(document), document.origin)
                added[document.key] = _Rejection(substitute, finding)
        self._set_rejections(self._rejections | added)
        self._involved_namespaces |= self._changed_namespaces
        return bool(added)


def _with_substitutes(rejections: dict[Key, _Rejection], documents: Documents) -> Iterator[Document]:
    for document in documents:
        rejection = rejections.get(document.key)
        if rejection is None:
            yield document
        elif rejection.substitute is not None:
            yield rejection.substitute


def _find_edits(before: Documents, after: Documents) -> list[_Edit]:
    """Without the resources that have only another position or status."""
    removed, added = ({each.key: each for each in side} for side in difference(before, after))
    edits = []
    for key in removed | added:
        old, new = removed.get(key), added.get(key)
        if old is None or new is None or change_between(old, new) is Change.CONTENT:
            edits.append(_Edit(key, old, new))
    return edits


def _fails(trial: Trial, documents: Documents) -> bool:
    try:
        trial(documents)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001
        return is_failure(error)
    return False


def _signature(error: Exception, scope: ProxyAttributes) -> Hashable:
    """Equal for failures in the same line of code, for proxies of the same kind and namespace."""
    *_, (frame, line) = traceback.walk_tb(error.__traceback__)
    return frame.f_code, line, scope.namespace, scope.kind
