"""The settings of ``meshd agent --docker``. Pure."""

from __future__ import annotations

from collections.abc import Mapping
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
    tunnel_machine: str = ""
    """The hostname of this machine if its sidecars open tunnels, else ""."""
    tunnel_address: str = ""
    """The address of this machine at which its gateway takes tunnels; "" if it takes none."""
    http_port: int = 80
    https_port: int = 443
    local_control: Path | None = None
    """The state directory of a control plane on this machine. The agent then needs no join token."""
    adapters: Path | None = None
    """The directory with the Python filters of all proxies, as the agent sees it."""

    @property
    def machine(self) -> str:
        """What tells the containers of this machine from those of others in a Rollout."""
        return self.advertise or self.tunnel_machine

    def adapters_source(self, mounts: Mapping[str, str]) -> str:
        """That directory as the engine sees it, or "". ``mounts`` has the sources of the agent's own mounts."""
        if self.adapters is None:
            return ""
        for target in (self.adapters, *self.adapters.parents):
            if source := mounts.get(str(target)):
                return str(source / self.adapters.relative_to(target))
        return str(self.adapters)
