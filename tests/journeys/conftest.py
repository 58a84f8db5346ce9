"""The places in which tests follow the pages of the manual."""

from __future__ import annotations

from tests.support.system.machines import machines
from tests.support.system.pages import place

__all__ = ["machines", "place"]
