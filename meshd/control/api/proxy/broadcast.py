"""Requests from the control plane to many proxies. Each proxy receives them with the response to its poll. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import attrs

from meshd.control.registry.status import NodeKey

Line = tuple[bytes, bytes]


@attrs.define(eq=False)
class Question:
    """A question that some proxies have not received yet."""

    line: Callable[[], Line]
    """Makes the header that contains the question. It is made just before it is sent, because it may contain an age."""
    untold: set[NodeKey]


class ProxyRequests:
    """Created by ``Polling``."""

    def __init__(self) -> None:
        # All mutable state.
        self._open: list[Question] = []

    def begin(self, line: Callable[[], Line], nodes: Iterable[NodeKey]) -> Question:
        """Send a question to these proxies. The caller must then wake their polls."""
        question = Question(line, set(nodes))
        self._open.append(question)
        return question

    def end(self, question: Question) -> None:
        """Stop sending this question."""
        self._open.remove(question)

    def pending(self, node: NodeKey) -> bool:
        """Return whether there is a question that this proxy has not received."""
        return any(node in question.untold for question in self._open)

    def take(self, node: NodeKey) -> tuple[Line, ...]:
        """Return the headers with the questions for this proxy. Each question is sent to it once."""
        asked = [question for question in self._open if node in question.untold]
        for question in asked:
            question.untold.remove(node)
        return tuple(question.line() for question in asked)
