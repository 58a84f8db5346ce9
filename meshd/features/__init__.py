"""The optional features. Each one is a package here, and an entry in ``FEATURES``. Pure.

The rest of meshd is the core. It imports only this module, and reaches a feature through the parts that its entry
names. A part is loaded when it is first needed, so a process pays only for the features that it uses.

Without its package and its entry, a feature is gone: its commands and kinds are unknown, and its filters fail closed.
"""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from operator import attrgetter
from typing import Any, Final, NamedTuple

from meshd.errors import ConfigError


class Command(NamedTuple):
    """A command of a feature."""

    name: str
    target: str
    about: str
    """As in ``cli/commands.py``."""
    before: str
    """The command of the core that follows it in ``meshd --help``. If both have the same name, it replaces that one."""


class Feature(NamedTuple):
    """The places where the core enters a feature. Each target is ``MODULE`` or ``MODULE:NAME`` within its package."""

    commands: tuple[Command, ...]
    parts: Mapping[str, str]
    """The core loads these parts of every feature that has them:

    * ``kinds``: its kinds (``config/extensions/registry.py``)
    * ``validators``: the function that validates each of them (``config/validation/registry.py``)
    * ``analyzers``: a module with analyzers (``analysis/analyzers/registry.py``)
    * ``project``: a function that adds to the ``Surroundings`` of some files (``analysis/repository/runner.py``)
    * ``control``: a function that opens it in a control plane, and returns its ``FeatureParts`` (``app/control/start.py``)

    The callers of the other parts name the feature.
    """


FEATURES: Final[Mapping[str, Feature]] = {
    "up": Feature(
        commands=(
            Command("demo", "cli.demo:demo", "Try a mesh with an example application", "init"),
            Command("up", "cli.up:up", "Run the processes of a Procfile in a mesh", "init"),
            Command("down", "cli.down:down", "Stop `meshd up` and its processes", "init"),
            Command("restart", "cli.processes:restart", "Restart processes of `meshd up`", "init"),
            Command("logs", "cli.processes:logs", "Print the output of processes of `meshd up`", "init"),
            Command("attach", "cli.processes:attach", "Type into a process of `meshd up`", "init"),
        ),
        parts={
            "proxy_settings": "membership:with_project_defaults",
            "run_settings": "membership:join_project",
            "control_access": "membership:project_access",
            "project": "analysis:with_project",
            "processes": "cli.health:fetch_processes",
            "process_checks": "cli.health:check_processes",
        },
    ),
    "nginx": Feature(
        commands=(),
        parts={
            "analyzers": "analyzers",
            "reads_config_map": "model.config_maps:is_read_by_controller",
            "protecting_settings": "model.config_maps:protecting_settings",
            "directive_protects": "model.support:directive_protects",
            "converter": "model.groups:NginxConverter",
            "server_settings": "compiler:with_server_settings",
            "clusters": "compiler:compile_backends",
            "filter": "filters.filter:LocationFilter",
            "client_finder": "filters.client:ClientFinder",
        },
    ),
    "mixer": Feature(
        commands=(
            Command("convert", "cli.convert:convert", "Convert an IstioOperator or Mixer policies", "state"),
            Command("eval", "cli.eval:evaluate", "Evaluate an Istio 1.4 Mixer expression", "state"),
        ),
        parts={
            "kinds": "kinds:KINDS",
            "validators": "validation:VALIDATORS",
            "analyzers": "analyzers",
            "rule_substitutes": "substitutes:rule_substitutes",
            "handler_substitutes": "substitutes:handler_substitutes",
            "model": "model.rules:Mixer.of",
            "rules": "compiler:compile_mixer",
            "reports": "compiler:compile_reports",
            "clusters": "compiler:compile_adapter_clusters",
            "filter": "filters.filter:make_mixer_filter",
            "observer": "filters.observer:observer_of",
        },
    ),
    "rollouts": Feature(
        commands=(Command("rollout", "cli.command:app", "Show and control automatic canary releases", "analyze"),),
        parts={
            "kinds": "kinds:KINDS",
            "validators": "kinds:VALIDATORS",
            "analyzers": "analyzers.services",
            "control": "control:open_rollouts",
            "labelled_rollout": "kinds:labelled_rollout",
            "without_control_plane": "analyzers.services:without_control_plane",
            "version_cookie": "browsers:version_cookie",
            "browser_routes": "browsers:with_browser_routes",
            "record": "releases.record:Record",
            "relay": "deploy.relay:main",
        },
    ),
    "docker": Feature(
        commands=(
            Command("agent", "cli.agent:agent", "Run the node agent (SPIFFE Workload API, Docker)", "agent"),
            Command("compose", "cli.compose:compose", "Add sidecars to a Docker Compose project", "inject"),
        ),
        parts={
            "control": "control:open_docker",
            "containers": "control:open_containers",
            "proxy": "programs.proxy",
            "cleaner": "programs.cleaner",
        },
    ),
}
"""The features by the names of their packages."""


def load_part(feature: str, part: str) -> Any:
    """Import a part of a feature.

    Raises:
        ConfigError: meshd was built without the feature.
    """
    if feature not in FEATURES:
        raise ConfigError(f"the feature {feature!r} is missing in this build of meshd: install a complete release")
    module_name, _, name = FEATURES[feature].parts[part].partition(":")
    module = import_module(f"{__name__}.{feature}.{module_name}")
    return attrgetter(name)(module) if name else module


def load_parts(part: str) -> list[Any]:
    """Import this part of each feature that has it."""
    return [load_part(name, part) for name, feature in FEATURES.items() if part in feature.parts]
