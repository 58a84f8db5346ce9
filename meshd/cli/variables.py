"""Finds the variables ``MESHD_*`` that no command reads, because a misspelt name would have no effect."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from meshd.internals import switch
from meshd.text import printable, similar_names

PREFIX: Final = "MESHD_"
OTHER_NAMES: Final = frozenset(
    {
        "MESHD_RUNTIME_DIR",
        "MESHD_ADMIN_CREDENTIAL",
        switch.VARIABLE,
        # Images, scripts and the agent for Docker set these.
        *("MESHD_VERSION", "MESHD_CREDENTIAL", "MESHD_PROXY_PLAN", "MESHD_CONTAINER", "MESHD_PUBLISHED_ADDRESS"),
        # The tests and the build read these, and start meshd.
        *("MESHD_KEEP_NODE", "MESHD_SEEDS"),
        *("MESHD_CORPUS", "MESHD_RELEASE", "MESHD_CONSUL", "MESHD_NOMAD", "MESHD_VAULT", "MESHD_KUBE_APISERVER"),
        *("MESHD_GATEWAY_API_CRDS", "MESHD_GATEWAY_API_SUITE", "MESHD_UPDATE_GOLDEN", "MESHD_RECORD"),
        *("MESHD_WHEEL_COMPILED", "MESHD_WHEEL_LIBRARY"),
    }
)
"""The variables that belong to no flag."""
_SERVICE_LINK: Final = r"(.+?)_(?:SERVICE_HOST|SERVICE_PORT(?:_.+)?|PORT(?:_\d+_(?:TCP|UDP|SCTP)(?:_.+)?)?)"
"""The variables that Kubernetes sets for each Service. Source: ``pkg/kubelet/envvars``."""


def warnings_for(
    names: Collection[str], accepted: Collection[str], command_variables: Callable[[str], Iterable[str]]
) -> Iterator[str]:
    """A warning for each unknown variable.

    Args:
        names: The names of all variables of the process.
        accepted: The variables of the running command.
        command_variables: Returns the variables of the command whose name is in a variable. It loads that command.
    """
    for name in sorted(names):
        if not name.upper().startswith(PREFIX) or name in OTHER_NAMES or _is_known(name, accepted):
            continue
        link = re.fullmatch(_SERVICE_LINK, name)
        if link is not None and f"{link[1]}_SERVICE_HOST" in names:
            continue
        others = set(command_variables(name))
        if not _is_known(name, others):
            nearest = _nearest_name(name.upper(), accepted, others)
            hint = (
                f"did you mean {nearest}?" if nearest else "`meshd COMMAND --help` lists the flags and their variables"
            )
            yield f"the variable {printable(name)} is unknown and has no effect; {hint}"


def _is_known(name: str, names: Collection[str]) -> bool:
    # Each bind can have a variable of its own.
    return name in names or ("_BIND_" in name and f"{name.partition('_BIND_')[0]}_BIND" in names)


def _nearest_name(name: str, accepted: Collection[str], others: Collection[str]) -> str:
    # People often omit the command, as in MESHD_LOG_LEVEL.
    with_command = sorted((each for each in accepted if each.endswith(name.removeprefix("MESHD"))), key=len)
    return next(
        iter(
            with_command
            or similar_names(name, sorted({*accepted, *others, "MESHD_RUNTIME_DIR", switch.VARIABLE}), cutoff=0.75)
        ),
        "",
    )
