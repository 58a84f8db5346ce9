"""No command finds the mesh of the user who runs the tests."""

from meshd.features import FEATURES
from tests.support.fixtures import home  # noqa: F401

collect_ignore_glob = [] if "docker" in FEATURES else ["test_*.py"]
