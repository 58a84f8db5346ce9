"""What can run twice."""

import pytest

from meshd.features.rollouts.deploy.project import (
    Service,
    anonymous_volumes,
    default_timeout,
    find_conflicts,
    in_start_order,
    shared_volumes,
    wanted_count,
)
from tests.support.fakes.deployments import LABELS, replica, service


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"ports": [{"target": 80, "published": "8080"}]}, "port 8080"),
        ({"network_mode": "service:vpn"}, "network_mode"),
        ({"networks": {"a": None, "b": {"ipv4_address": "10.0.0.2"}}}, "ipv4_address"),
        ({"mac_address": "02:00:00:00:00:01"}, "mac_address"),
        ({"labels": LABELS | {"meshd.dev/service": "other"}}, "same service"),
    ],
)
def test_conflicts(settings, text):
    (conflict,) = find_conflicts(service(**settings), [replica()], [])
    assert text in conflict


def test_ports_that_the_engine_chooses_are_no_conflict():
    ports = [{"target": 80}, {"target": 81, "published": "0"}, {"target": 82, "published": "8000-8010"}]
    assert not list(find_conflicts(service(ports=ports), [replica()], []))


def test_another_container_may_need_the_network_of_the_old_one():
    other = replica("shop-tunnel-1", HostConfig={"NetworkMode": f"container:{replica().id}"})
    assert "shop-tunnel-1" in next(find_conflicts(service(), [replica()], [other]))


@pytest.mark.parametrize(
    ("source", "old_writes", "new_writes", "is_shared"),
    [
        ("/srv/a", True, False, True),
        ("/srv/a/b", False, True, True),
        ("/srv/a", False, False, False),
        ("/srv/ab", True, True, False),
    ],
)
def test_shared_paths(source, old_writes, new_writes, is_shared):
    old = replica(Mounts=[{"Type": "bind", "Source": "/srv/a", "Destination": "/a", "RW": old_writes}])
    new = service(volumes=[{"type": "bind", "source": source, "target": "/a", "read_only": not new_writes}])
    assert shared_volumes(new, [old]) == [source] * is_shared


@pytest.mark.parametrize(("volume", "paths"), [({}, ["/a"]), ({"source": "data"}, []), ({"type": "tmpfs"}, [])])
def test_an_anonymous_volume_counts_unless_the_file_replaces_it(volume, paths):
    old = replica(Mounts=[{"Type": "volume", "Name": "f" * 64, "Destination": "/a", "RW": True}])
    assert anonymous_volumes(service(volumes=[{"type": "volume", "target": "/a/"} | volume]), [old]) == paths


@pytest.mark.parametrize(("settings", "count"), [({}, 2), ({"scale": 1}, 1), ({"deploy": {"replicas": 3}}, 3)])
def test_the_number_of_new_containers(settings, count):
    replicas = [replica(), replica(), replica(state="created"), replica(tag="v2")]
    assert wanted_count(service(**settings), replicas) == count


@pytest.mark.parametrize(("label", "seconds"), [("true", 1200), ("invalid", 1200), ("10m", 3600)])
def test_the_default_timeout_covers_the_steps(label, seconds):
    assert default_timeout(service(labels={"meshd.dev/rollout": label})) == seconds


def test_services_start_after_their_dependencies_and_otherwise_as_given():
    needs = {"web": ("api", "db"), "docs": (), "api": ("db",), "worker": ("db",), "db": ()}

    def ordered(*names):
        services = [Service(name, {"services": dict.fromkeys((name, *needs[name]))}) for name in names]
        return [each.name for each in in_start_order(services)]

    assert ordered("web", "docs", "worker", "api") == ["api", "web", "docs", "worker"]
    assert ordered("docs", "web", "db") == ["docs", "db", "web"]
