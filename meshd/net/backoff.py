"""Computes the wait before a retry: exponential backoff with jitter. Pure."""

from __future__ import annotations

import attrs

from meshd.units import SECONDS


@attrs.frozen
class Backoff:
    """Increasing waiting times: they grow by ``factor`` from ``first`` to ``maximum``.

    Each is random between half of that and the whole.

    Because of the random part, clients that lost a server at the same time do not return at the same time. The
    defaults are for a proxy that connects to its control plane.
    """

    first: float = 0.2 * SECONDS
    """A control plane needs less than a second to restart."""
    maximum: float = 5 * SECONDS
    """A failed attempt costs microseconds. When a thousand proxies return within five seconds, the control plane uses a
    third of a processor core (measured: 1.7 ms for each handshake)."""
    factor: float = 2.0

    def after(self, failures: int, draw: float, *, at_least: float = 0.0) -> float:
        """The seconds to wait.

        Args:
            failures: The number of consecutive failures, at least 1.
            draw: A random number in [0, 1].
            at_least: The time that the server requested (Retry-After). A random part is added, so that not all clients
                return at once.
        """
        return max(self.bound(failures) * (0.5 + 0.5 * draw), at_least * (1 + 0.2 * draw))

    def bound(self, failures: int) -> float:
        """The seconds to wait without the random part, after at least one failure."""
        # After a thousand failures, the power would not fit into a float.
        steps = min(failures - 1, 30)
        return min(self.maximum, self.first * self.factor**steps)
