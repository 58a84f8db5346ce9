"""A control plane that is up, on virtual time where a test asks for ``autojump_clock``."""

from tests.support.fixtures import control  # noqa: F401
