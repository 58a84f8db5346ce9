"""Reports about leases, numbered as a proxy numbers them."""

from itertools import count

from meshd.protocol.snapshot.limits import LeaseReport

SEQUENCES = count(1)


def lease_report(key, holder, **fields):
    return LeaseReport(key, holder, **{"sequence": next(SEQUENCES), **fields})
