"""The settings of ``meshd agent --docker``. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import attrs

from meshd.features.docker.capture.messages import ADAPTERS_DIRECTORY, LISTS_DIRECTORY, REDIS_LOGINS_FILE


class ProxyMounts(NamedTuple):
    """The paths of the machine that all proxies can read; "" for none. No label or mount of a project changes them."""

    adapters: str = ""
    lists: str = ""
    redis_logins: str = ""

    @property
    def binds(self) -> list[str]:
        """For the ``HostConfig`` of a proxy's container."""
        targets = (ADAPTERS_DIRECTORY, LISTS_DIRECTORY, REDIS_LOGINS_FILE)
        return [f"{source}:{target}:ro" for source, target in zip(self, targets, strict=True) if source]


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
    lists: Path | None = None
    redis_logins: Path | None = None
    """These three are the paths for the same flags of all proxies, as the agent sees them."""

    @property
    def machine(self) -> str:
        """What tells the containers of this machine from those of others in a Rollout."""
        return self.advertise or self.tunnel_machine

    def proxy_mounts(self, own_mounts: Mapping[str, str]) -> ProxyMounts:
        """These paths as the engine sees them. ``own_mounts`` has the sources of the agent's own mounts."""
        return ProxyMounts(*(_source(each, own_mounts) for each in (self.adapters, self.lists, self.redis_logins)))


def _source(path: Path | None, mounts: Mapping[str, str]) -> str:
    if path is None:
        return ""
    for target in (path, *path.parents):
        if source := mounts.get(str(target)):
            return str(source / path.relative_to(target))
    return str(path)
