"""The Kubernetes Service name by which API servers and pods reach the control plane. Pure."""

from __future__ import annotations

import attrs


@attrs.frozen
class ServiceAddress:
    """The Service by which API servers and pods reach the control plane."""

    namespace: str = "meshd-system"
    name: str = "meshd-control"

    @property
    def host(self) -> str:
        """``meshd-control.meshd-system.svc``."""
        return f"{self.name}.{self.namespace}.svc"
