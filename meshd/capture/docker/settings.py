"""The settings of ``meshd agent --docker``. Pure."""

from __future__ import annotations

from pathlib import Path

import attrs


@attrs.frozen(kw_only=True)
class DockerSettings:
    """How the node agent adds the containers of an engine to the mesh."""

    socket: Path = Path("/var/run/docker.sock")
    image: str = ""
    """The image of sidecars and the gateway; "" for that of the agent's own container, or of this release."""
    advertise: str = ""
    """The address at which other machines reach this one; "" if the containers serve only this machine."""
    http_port: int = 80
    https_port: int = 443
    local_control: Path | None = None
    """The state directory of a control plane on this machine. The agent then needs no join token."""
