"""No command finds the mesh of the user who runs the tests."""

from tests.support.fixtures import home  # noqa: F401
