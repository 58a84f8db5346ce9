"""Finds empty values on a command line. They usually come from an unset shell variable, as in ``-n "$NS"``. Pure.

Most empty values would select a default: another mesh, another namespace, or the working directory.
"""

from __future__ import annotations

from typing import Final

TARGET_PARAMETERS: Final = frozenset({"control", "namespace", "state", "store"})
"""These select what a command acts on. No command accepts an empty one."""
STRICT_COMMANDS: Final = frozenset(
    {
        *("apply", "edit", "delete", "rollback", "publish", "unpublish", "accept-loss", "forget", "rollout", "quota"),
        *("token", "operator", "ca", "cert ban", "cert unban", "cert retry", "login", "logout", "join"),
        *("external", "propose record", "propose enforce", "wait", "backup", "restore", "state"),
    }
)
"""These commands and groups change a mesh, or confirm a change. They accept no empty value, except for ``MAY_BE_EMPTY``."""
MAY_BE_EMPTY: Final = frozenset({"host_header", "reason"})
"""The parameters of ``STRICT_COMMANDS`` whose empty value has a meaning of its own."""
SERVERS: Final = frozenset({"control", "sidecar", "gateway", "run", "agent", "capture"})
"""The environment files of these commands and groups often have empty variables."""


def needs_value(command: str, parameter: str) -> bool:
    """Whether an empty value on the command line is an error."""
    if command.startswith("rollout ") and parameter == "version":
        # This names the instances without a version label.
        return False
    is_strict = command in STRICT_COMMANDS or command.partition(" ")[0] in STRICT_COMMANDS
    return parameter in TARGET_PARAMETERS or (is_strict and parameter not in MAY_BE_EMPTY)


def variable_needs_value(command: str, parameter: str) -> bool:
    """The same for a flag's variable."""
    return command.partition(" ")[0] not in SERVERS and parameter in TARGET_PARAMETERS


def has_empty(value: object) -> bool:
    """Whether the text of a parameter, or one of its texts, is empty or blank."""
    texts = value if isinstance(value, list | tuple) else [value]
    return any(isinstance(text, str) and not text.strip() for text in texts)
