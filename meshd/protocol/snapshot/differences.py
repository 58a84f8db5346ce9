"""How the compiler and the translation say that a configured resource has another effect with Envoy. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs

WITHOUT_ENVOY: Final = "start this proxy without --envoy"


@attrs.frozen(order=True)
class Difference:
    """Users get each one as a finding, so it is reported only if the configuration is affected."""

    problem: str
    """What happens with Envoy, as a sentence without a full stop."""
    hint: str = WITHOUT_ENVOY
    resource: str = ""
    """For example ``Password default/admin``. If the snapshot does not name it: ``cluster NAME``, ``listener NAME`` or ""."""
    refuses: bool = False
    """Whether traffic certainly fails that meshd's own proxy would serve."""

    def __str__(self) -> str:
        if not self.hint:
            return self.problem
        return f"{self.problem}: {self.hint}"


ReportDifference = Callable[[Difference], None]
