"""Heartbeats, which tell a waiting poll that the control plane still works. Pure.

A shorter wait would show the same, but a whole poll costs the control plane much more than a heartbeat.
"""

from __future__ import annotations

from typing import Final

HEARTBEAT_HEADER: Final = b"meshd-heartbeat"
"""On polls of agents that accept heartbeats."""
HEARTBEAT_STATUS: Final = 102
HEARTBEAT_INTERVAL: Final = 5.0
"""Seconds. The first heartbeat comes at once."""
HEARTBEAT_TIMEOUT: Final = 12.0
"""Seconds after the last heartbeat. A busy control plane may be 7 s late, and 3 s remain to use another one within 15 s."""
