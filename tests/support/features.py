"""The optional features, for tests that need one, and for tests that read the source of a layer."""

from pathlib import Path

import pytest

from meshd.features import FEATURES

PACKAGE = Path(__file__).parents[2] / "meshd"

# The modules of a feature follow the rules of these keys of `PARTS` in tests/test_layers.py.
FEATURE_PARTS = {
    "up": "app",
    "up.cli": "cli",
    "nginx": "config.compiler",
    "nginx.model": "config.model",
    "nginx.filters": "policy",
    "nginx.analyzers": "analysis.analyzers",
    "mixer": "config.model",
    "mixer.kinds": "config.kinds",
    "mixer.validation": "config.validation",
    "mixer.compiler": "config.compiler",
    "mixer.migration": "config.migration",
    "mixer.language": "policy.language",
    "mixer.filters": "policy",
    "mixer.analyzers": "analysis.analyzers",
    "mixer.cli": "cli",
    "rollouts": "app",
    "rollouts.control": "app.control",
    "rollouts.kinds": "config.extensions",
    "rollouts.browsers": "config.compiler",
    "rollouts.releases": "control",
    "rollouts.api": "control",
    "rollouts.kubernetes": "control",
    "rollouts.kubernetes.intents": "app.control",
    "rollouts.analyzers": "analysis.analyzers",
    "rollouts.cli": "cli",
    "rollouts.deploy": "cli",
    "docker": "app",
    "docker.capture": "capture.docker",
    "docker.control": "app.control",
    "docker.api": "control",
    "docker.instances": "control",
    "docker.routes": "control",
    "docker.cli": "cli",
}


def core_part(module):
    """The part of the core whose rules apply to a module of a feature; "" for a module of the core."""
    names = [name for name in FEATURE_PARTS if f"{module}.".startswith(f"meshd.features.{name}.")]
    return FEATURE_PARTS[max(names, key=len)] if names else ""


def sources_of(*folders):
    """The files in these folders of `meshd/`, and those of the features that have the same job."""
    found = [path for folder in folders for path in (PACKAGE / folder).rglob("*.py")]
    for path in (PACKAGE / "features").rglob("*.py"):
        module = ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts)
        folder = core_part(module).replace(".", "/")
        if f"{folder}/".startswith(tuple(f"{each}/" for each in folders)):
            found.append(path)
    return sorted(found)


def needs_features(*names):
    """The mark for a test outside the folders of these features."""
    missing = [name for name in names if name not in FEATURES]
    return pytest.mark.skipif(bool(missing), reason=f"needs the feature {', '.join(missing)}")


needs_all_features = needs_features(*(name for name in FEATURE_PARTS if "." not in name))
"""For a test that compares the whole product with the manual or with a list."""
