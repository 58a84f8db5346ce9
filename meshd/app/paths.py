"""The directories of machines that run meshd by its systemd units (``examples/systemd``)."""

from __future__ import annotations

from pathlib import Path
from typing import Final

BOOTED: Final = Path("/run/systemd/system")
"""This directory exists if systemd runs the machine (sd_booted(3))."""
RUNTIME: Final = Path("/run/meshd")
"""The runtime directory of the units. `sudo meshd` uses it, too: see ``cli/sudo.py``. Containers also have this
directory, but not ``BOOTED``."""
