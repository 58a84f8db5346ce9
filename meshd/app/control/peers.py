"""Opens the roster in which the control planes of a mesh find each other."""

from __future__ import annotations

import os
from contextlib import closing
from functools import partial
from typing import Final

from meshd.app.control.kubernetes.store import SCHEME as KUBERNETES
from meshd.app.control.kubernetes.store import is_kubernetes, pod_namespace, server_for_url
from meshd.app.control.settings import ControlSettings
from meshd.app.control.startup import Ports, Startup
from meshd.app.control.store_url import EtcdSettings, etcd_client, etcd_of, is_etcd
from meshd.app.process.runtime import ProcessDependencies
from meshd.control.ca.signing.rotation import RootRotation
from meshd.control.peers.directory import DirectoryRoster
from meshd.control.peers.etcd import EtcdRoster
from meshd.control.peers.kubernetes import LeaseRoster
from meshd.control.peers.table import Peer, Peers, Roster
from meshd.net.address import Address, is_wildcard_host
from meshd.net.clients.service import Limits
from meshd.net.linux import own_addresses
from meshd.protocol.messages.proxy import CONTROL_NAMESPACE

PEERS: Final = "peers"
"""The name of the roster in the state directory and in etcd."""
ETCD_LIMITS: Final = Limits(connect=2.0, answer=2.0, total=2.0, tries=1)
"""A control plane must get past a member that hangs before the others miss its renewal."""


def open_peers(startup: Startup, ports: Ports, rotation: RootRotation) -> Peers:
    """Follow the other control planes, and tell them the addresses and roots of this one."""
    api = ports.api.address
    roster = startup.cleanup.enter_context(closing(_open_roster(startup.settings, api, startup.deps)))
    name, console = f"{_pod_name(startup.deps)}:{api.port}", str(ports.console_address or "")
    local = partial(Peer, name, str(_peer_address(api)), console=console)
    peers = Peers(roster, lambda: local(roots=rotation.report.roots))
    startup.add_jobs(peers.run)
    return peers


def _open_roster(settings: ControlSettings, api: Address, deps: ProcessDependencies) -> Roster:
    """Return the roster in the store, if that is a server, and otherwise in the state directory."""
    if is_etcd(settings.store):
        return open_etcd_roster(etcd_of(settings.store), deps)
    if is_kubernetes(settings.store):
        server, namespace = server_for_url(str(settings.store).removeprefix(KUBERNETES), deps), pod_namespace()
        pod = _pod_name(deps) if namespace else ""
        return LeaseRoster(server, namespace or CONTROL_NAMESPACE, pod, api.port, deps.wall_clock)
    return DirectoryRoster(settings.state_directory / PEERS, deps.wall_clock)


def open_etcd_roster(etcd: EtcdSettings, deps: ProcessDependencies) -> Roster:
    """Return the roster in an etcd. The caller closes it."""
    return EtcdRoster(etcd_client(etcd, deps, ETCD_LIMITS), f"{etcd.prefix}{PEERS}/")


def _pod_name(deps: ProcessDependencies) -> str:
    """A pod in the network of its node has the hostname of the node."""
    return os.environ.get("POD_NAME") or deps.hostname


def _peer_address(api: Address) -> Address:
    if api.host and not is_wildcard_host(api.host):
        return api
    return Address(os.environ.get("POD_IP") or next(iter(own_addresses()), "127.0.0.1"), api.port)
