"""The names in a state directory that commands need. ``table.py`` describes all files. Pure."""

from __future__ import annotations

from typing import Final

BANS_DIRECTORY: Final = "bans"
"""The directory with the bans, within the state directory."""
SIGNING_ROOT: Final = "signing-root.pem"
"""The file with the root certificate that joining proxies must pin, within the state directory. It also marks the
directory as a state directory."""
AUDIT_LOG: Final = "audit.log"
