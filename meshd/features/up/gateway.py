"""The gateway of ``meshd up``. Its arguments are the runtime directory of the mesh and its address.

Unlike ``meshd gateway``, it waits for its control plane, so that both can load their modules at the same time.
"""

from __future__ import annotations

import sys
from pathlib import Path

from meshd.app.proxy import gateway
from meshd.app.settings import GatewaySettings, Logging, PortMap, Workload
from meshd.features.up.membership import with_project_defaults
from meshd.features.up.plan import GATEWAY_LABELS
from meshd.net.address import Address


def main() -> None:
    """Run until a signal stops it."""
    address = Address.parse(sys.argv[2])
    settings = GatewaySettings(
        ports=(PortMap(address.port, address),),
        default_host=address.host,
        workload=Workload("istio-system", service="istio-ingressgateway", labels=tuple(GATEWAY_LABELS.items())),
        logging=Logging("json", access_log="off"),
        # The applications have ended before it stops.
        drain_timeout=0,
    )
    gateway.run(with_project_defaults(settings, Path(sys.argv[1])))
