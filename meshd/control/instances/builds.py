"""The build that an instance runs. Pure."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from meshd.protocol.messages.builds import BUILD_MACHINE, BUILD_OWNER, BUILD_TAG, BuildKey, build_key


@attrs.frozen
class Build:
    """One image with one configuration, as one Deployment or Compose service runs it."""

    label: str
    id: str
    """"" if it is unknown, as for a container whose registration has no room for more labels."""
    tag: str = ""
    owner: str = ""
    """The name of the Deployment, or of the service in Compose."""
    place: str = ""
    """The cluster or machine of the owner."""
    is_of_deployment: bool = False
    restarted_at: str = ""
    content: str = ""
    """``RESTARTED_AT`` and ``POD_CONTENT`` of its pods."""
    version: str = ""
    """The name from ``releases/naming.py``. The following fields are set there too."""
    was_stable: bool = False
    gone_at: float = 0.0
    """When its version lost the last instance, ready or not; 0 while it has one."""

    @property
    def key(self) -> BuildKey:
        return self.label, self.id

    def has_same_owner(self, other: Build) -> bool:
        """Whether one of the two builds replaces the other. An unknown build may have any owner."""
        return not (self.id and other.id) or (self.owner, self.place) == (other.owner, other.place)

    def is_same(self, other: Build) -> bool:
        """Whether both describe one build of one owner."""
        return self.key == other.key and self.has_same_owner(other)


def build_of_labels(labels: Mapping[str, str]) -> Build:
    """Return the build of a container, a process or an endpoint."""
    return Build(
        *build_key(labels),
        tag=labels.get(BUILD_TAG, ""),
        owner=labels.get(BUILD_OWNER, ""),
        place=labels.get(BUILD_MACHINE, ""),
    )
