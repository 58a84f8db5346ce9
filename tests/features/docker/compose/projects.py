"""Projects for ``meshd compose``, and its results as values."""

from __future__ import annotations

import json

import yaml

from meshd.features.docker.compose.override import make_override
from meshd.features.docker.compose.project import read_project


def override_of(services, **others):
    return make_override(read_project(json.dumps({"services": services, **others}).encode()))


def values_of(label, services):
    """The value of a label in each service that gets it."""
    written = yaml.safe_load(override_of(services).text)["services"]
    return {name: each["labels"][label] for name, each in written.items() if label in each["labels"]}
