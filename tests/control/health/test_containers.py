"""The note about containers that listen only on loopback."""

import pytest

from meshd.control.health.containers import check_containers
from meshd.control.sources.tombstones import KnownService
from meshd.protocol.messages.docker import ContainerStatus
from meshd.protocol.messages.health import OK

DB, WEB = (KnownService(f"{name}.shop.svc.cluster.local", "shop", name) for name in ("db", "web"))


def test_a_worker_that_listens_on_loopback_has_a_note():
    (line,) = check_containers("host-1", [ContainerStatus(DB.host, "db-1", "loopback", ports=(9229,))])
    assert (line.state, line.details) == (OK, ("db-1 listens only on loopback (127.0.0.1 or ::1), at port 9229",))


@pytest.mark.parametrize("condition", ["stopped", "exited", "restarted", "of a later release"])
def test_other_containers_have_no_line(condition):
    assert not list(check_containers("host-1", [ContainerStatus(DB.host, "db-1", condition, 143)]))
