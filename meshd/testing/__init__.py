"""A complete mesh inside a test: one process, connections in memory, simulated time.

Tests open it with ``open_mesh`` or the pytest fixture ``mesh``; see ``docs/operate/test-configuration.md``.

Every pytest run in an environment with meshd loads the plugin in this package, even if no test needs a mesh. The
names of this module are therefore loaded when they are first used.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from meshd.testing.apps import Action, Behaviour, FakeApp, Received, Script, authorizer, echo, hang, reset, respond
    from meshd.testing.config import Settling
    from meshd.testing.logs import AccessRecord
    from meshd.testing.mesh import Mesh
    from meshd.testing.processes import ControlProcess, ProxyProcess
    from meshd.testing.responses import Answer
    from meshd.testing.runner import open_mesh, run_mesh
    from meshd.testing.workloads import Gateway, Outsider, Service, Workload

__all__ = [
    "AccessRecord",
    "Action",
    "Answer",
    "Behaviour",
    "ControlProcess",
    "FakeApp",
    "Gateway",
    "Mesh",
    "Outsider",
    "ProxyProcess",
    "Received",
    "Script",
    "Service",
    "Settling",
    "Workload",
    "authorizer",
    "echo",
    "hang",
    "open_mesh",
    "reset",
    "respond",
    "run_mesh",
]

_MODULES = {
    "AccessRecord": "logs",
    "Answer": "responses",
    "ControlProcess": "processes",
    "Gateway": "workloads",
    "Mesh": "mesh",
    "Outsider": "workloads",
    "ProxyProcess": "processes",
    "Service": "workloads",
    "Settling": "config",
    "Workload": "workloads",
    "open_mesh": "runner",
    "run_mesh": "runner",
}
"""The module of each name. All other names are in ``apps.py``."""


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    # A run without a mesh does not need attrs.
    from meshd.testing.loader import load_module

    value = getattr(load_module(f"{__name__}.{_MODULES.get(name, 'apps')}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
