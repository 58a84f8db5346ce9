"""Calculates which share of the requests each zone gets, so that most requests stay in the zone of their caller. Pure.

Source: Envoy's ``load_balancer_impl.cc`` (``regenerateLocalityRoutingStructures``).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from meshd.protocol.snapshot.cluster import Zones

TOTAL_SHARES: Final = 10_000
"""The total of all shares; one unit is a hundredth of a percent."""


def zone_shares(zones: Zones, hosts: Mapping[str, int]) -> Mapping[str, int] | None:
    """The share of requests for each locality.

    The caller's own gets as much as possible, but all endpoints get the same load.

    All callers use the same rule. So the endpoints of each locality get the requests of their own locality, and the
    surplus of other localities.

    Args:
        zones: The localities of the callers.
        hosts: The number of healthy endpoints in each locality, including localities without any.

    Returns:
        Shares by locality; None if localities must be ignored.
    """
    callers = dict(zones.callers)
    caller_count, host_count = sum(callers.values()), sum(hosts.values())
    if len(hosts) < 2 or len(callers) < 2 or not callers.get(zones.here) or host_count < max(1, zones.min_size):
        return None
    calling = {zone: TOTAL_SHARES * callers.get(zone, 0) // caller_count for zone in hosts}
    serving = {zone: TOTAL_SHARES * count // host_count for zone, count in hosts.items()}
    local_capacity, needed = serving.get(zones.here, 0), calling.get(zones.here, 0)
    if local_capacity and local_capacity >= needed:
        return {zones.here: 1}
    local_share = TOTAL_SHARES * local_capacity // needed if needed else 0
    spare_capacity = {zone: max(0, serving[zone] - calling[zone]) for zone in hosts if zone != zones.here}
    if not any(spare_capacity.values()):
        # After rounding, no locality may have free capacity.
        spare_capacity = dict.fromkeys(hosts, 1)
    spare = sum(spare_capacity.values())
    shares = {zone: (TOTAL_SHARES - local_share) * share for zone, share in spare_capacity.items()}
    shares[zones.here] = shares.get(zones.here, 0) + local_share * spare
    return {zone: share for zone, share in shares.items() if share}
