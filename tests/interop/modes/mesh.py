"""A mesh of real processes in one mode. Each has its own network namespace, so all modes have the same addresses."""

from __future__ import annotations

import ctypes
import itertools
import json
import re
import signal
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from meshd.app.envoy.preview import snapshot_differences
from meshd.net.abc import Network
from meshd.protocol.snapshot.codec import cached_codec
from meshd.protocol.snapshot.root import Snapshot
from tests.interop.modes.servers import GATEWAY, WORKLOADS, Certificates, Servers
from tests.support.builders.resources import resource
from tests.support.system.http import fetch, get
from tests.support.system.programs import GroupProcess, Program, Waiting, output_of, replace_file, until

PROXIES = {
    "gateway": f"gateway --port 80={GATEWAY}:80 --port 443={GATEWAY}:443",
    "client": "sidecar --service client --outbound 127.0.0.1:15001",
    "shop": f"sidecar --service shop --version v1 --upstream :8080 --advertise {WORKLOADS}",
}
"""The commands of the proxies that each case has. One with ``--workers`` is the same in all modes."""
SHARED = ("+",)
"""In the place of flags: all proxies run in one process, and call each other in memory."""
CONSOLE = "http://127.0.0.1:15014"
NEW_MOUNTS = 0x20000
"""``CLONE_NEWNS`` of ``sched.h``."""


def use_local_resolver(home: Path) -> None:
    """This thread and its programs ask the DNS server on loopback, until they end."""
    if ctypes.CDLL(None, use_errno=True).unshare(NEW_MOUNTS):
        raise OSError(ctypes.get_errno(), "unshare")
    (home / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    output_of(["mount", "--make-rprivate", "/"])
    output_of(["mount", "--bind", home / "resolv.conf", "/etc/resolv.conf"])


class Mesh:
    """The proxies keep running from one case to the next. ``home`` is their working directory."""

    def __init__(self, home: Path, flags: tuple[str, ...], certificates: Certificates) -> None:
        self.home = home
        self.servers = Servers(certificates)
        self.proxies: dict[str, Program] = {}
        self.network: Network
        self._flags = flags
        self._commands: dict[str, str] = {}
        self._offsets: dict[str, int] = {}
        self._log_sizes: dict[Program, int] = {}
        self._generations = itertools.count(1)
        (home / "store").mkdir()
        certificates.write(home)
        self._control = Program(home, "control", "--store", "store")

    def close(self) -> None:
        for proxy in set(self.proxies.values()):
            proxy.signal(signal.SIGTERM)
        try:
            for proxy in self.proxies.values():
                proxy.wait()
        finally:
            for program in (*self.proxies.values(), self._control):
                program.kill()

    def admin(self, proxy: str, path: str) -> str:
        return fetch(f"http://127.0.0.1:{15000 + self._offsets[proxy]}{path}").text

    def configure(self, resources: str, settings: str, networks: str, commands: Mapping[str, str]) -> None:
        """Wait until exactly these proxies run this configuration."""
        self._control.wait_for("INFO serving")
        self._log_sizes = {proxy: len(proxy.text) for proxy in self.proxies.values()}
        generation = next(self._generations)
        # A new timeout replaces all clusters. Their connections would keep the previous case's listeners in Envoy.
        data = {"mesh": f"connectTimeout: 30.{generation:03}s\n{settings}", "meshNetworks": networks or "networks: {}"}
        text = resource("ConfigMap", "istio", data, namespace="istio-system") + resources
        # Without ``--workers auto`` this has no effect, but it shows to which case a snapshot belongs.
        text += resource("ProxyConfig", "generation", {"concurrency": generation}, namespace="istio-system")
        replace_file(self.home / "store/mesh.yaml", text.replace("$HOME", str(self.home)))
        self._run_proxies(commands)
        for name in self.proxies:
            self._wait(lambda name=name: self._snapshot(name).concurrency == generation)
        self._wait_synced()
        for name in self._with_envoy():
            self._wait(lambda name=name: self._is_warm(name))

    def _with_envoy(self) -> list[str]:
        return [name for name, proxy in self.proxies.items() if "--envoy" in proxy.arguments]

    def _run_proxies(self, commands: Mapping[str, str]) -> None:
        if self._flags == SHARED:
            self._run_in_one_process(commands)
            return
        for name, command in self._commands.items():
            if commands.get(name) != command:
                self.proxies.pop(name).stop()
        self._commands = dict(commands)
        for name, command in commands.items():
            if name not in self.proxies:
                flags = () if "--workers" in command else self._flags
                self.proxies[name] = Program(self.home, *self._arguments(name, command), *flags)
        for proxy in self.proxies.values():
            proxy.wait_for("INFO ready")

    def _run_in_one_process(self, commands: Mapping[str, str]) -> None:
        if commands == self._commands:
            return
        for group in set(self.proxies.values()):
            group.stop()
        self._commands = dict(commands)
        arguments = [word for name, command in commands.items() for word in (*self._arguments(name, command), *SHARED)]
        group = GroupProcess(self.home, *arguments)
        self.proxies = dict.fromkeys(commands, group)
        group.wait_for(f"(?s)(INFO ready.*?){{{len(commands)}}}")

    def _arguments(self, name: str, command: str) -> tuple[str, ...]:
        offset = self._offsets.setdefault(name, 100 * (len(self._offsets) + 1))
        return (*command.split(), f"--port-offset={offset}", "--drain-timeout=0", f"--access-log={name}.log")

    def _wait(self, condition: Callable[[], bool]) -> None:
        until(condition, f"the proxies do not run the configuration: see {self.home}")

    def _snapshot(self, proxy: str) -> Snapshot:
        dump = json.loads(self.admin(proxy, "/config_dump?resource=static_clusters"))
        return cached_codec(Snapshot).read(dump["snapshot"], "")

    def _nodes(self) -> list[Any]:
        return json.loads(get(f"{CONSOLE}/debug/nodes"))["nodes"]

    def _wait_synced(self) -> None:
        waiting = Waiting()
        while not self._is_synced(nodes := self._nodes()):
            states = "; ".join(f"{node['name']} is {node['status']} ({node.get('reason')})" for node in nodes)
            waiting.pause(f"not all of {', '.join(self.proxies)} confirm the configuration: {states}: see {self.home}")

    def _is_synced(self, nodes: list[Any]) -> bool:
        states = [node["status"] for node in nodes]
        return len(states) == len(self.proxies) and set(states) <= {"SYNCED", "REFUSED"}

    def _is_warm(self, proxy: str) -> bool:
        page = self.admin(proxy, "/stats?filter=manager.(warming_clusters|total_listeners_warming)")
        return page.count(": 0\n") == 2

    def reports(self) -> set[str]:
        """What the proxies cannot do as configured."""
        reports = {node["reason"] for node in self._nodes() if node["status"] == "REFUSED"}
        for name in self._with_envoy():
            reports.update(f"{found.resource}: {found}" for found in snapshot_differences(self._snapshot(name)))
            proxy = self.proxies[name]
            reports.update(re.findall("Envoy rejects.*", proxy.text[self._log_sizes.get(proxy, 0) :]))
        return reports
