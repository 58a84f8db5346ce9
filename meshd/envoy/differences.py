"""How the translation says that a configured resource has another effect with Envoy. Pure."""

from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference, ReportDifference

__all__ = ["WITHOUT_ENVOY", "Difference", "ReportDifference"]
