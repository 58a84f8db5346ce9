"""The roles of operators, and what each role permits. Pure."""

from __future__ import annotations

from enum import IntEnum

import attrs


class Role(IntEnum):
    """Each role includes the rights of the roles before it."""

    VIEWER = 1
    """Can see the state of the mesh: proxies, findings, explanations."""
    EDITOR = 2
    """Can change the configuration."""
    ADMIN = 3
    """Can manage identities: tokens, bans, operators."""

    @property
    def word(self) -> str:
        """The role's name in commands and messages."""
        return self.name.lower()


@attrs.frozen
class Operator:
    """A user of the control plane."""

    name: str
    role: Role


NOBODY = Operator("", Role.VIEWER)
"""An anonymous user of the console, who can change nothing."""
