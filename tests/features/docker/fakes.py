"""A machine in memory, with the programs and the library that the agent uses. ``test_kernel.py`` has a real one."""

from __future__ import annotations

import json
from collections import defaultdict
from contextlib import contextmanager
from unittest.mock import Mock

from meshd.errors import StartError
from meshd.features.docker.capture.kernel import Kernel
from meshd.features.docker.capture.nftables import Nftables
from meshd.features.docker.capture.versions import RuleVersion


class FakeMachine(Kernel):
    """``directory`` replaces ``/proc``."""

    def __init__(self, directory):
        super().__init__(directory)
        self.bridge_settings.mkdir(parents=True)
        self.links = []
        """The output of ``ip link``. The index of a container's interface is the ID of its process."""
        self.iptables = defaultdict(lambda: defaultdict(lambda: defaultdict(list)))
        """The rules by program, table and chain. The program begins with the name of its container."""
        self.nftables = {}
        """The commands for each table."""
        self.failing = set()
        """A command fails if it contains one of these texts."""
        self.commands = []
        self.has_ipv6 = True
        self.netlink = Mock(recv=lambda _: bytes(20), __enter__=lambda each: each, __exit__=lambda *_: None)
        self.containers = {}
        """By their ID."""
        self.lost_packets = 0
        self.transactions = 0
        self._container = None

    def add_link(self, name, bridge="br-b0"):
        """Returns its index."""
        self.links.append({"ifname": name, "ifindex": len(self.links) + 1, "master": bridge})
        return len(self.links)

    def saved(self, program="iptables", counters=""):
        """The output of ``iptables-save``."""
        return "".join(
            f"*{table}\n:{chain} -\n" + "".join(f"{counters}-A {chain} {rule}\n" for rule in rules)
            for table, chains in self.iptables[program].items()
            for chain, rules in chains.items()
        )

    def interface_names(self):
        return [each["ifname"] for each in self.links]

    def ipv6_scopes(self):
        return {"link"} if self.has_ipv6 else set()

    def open_netlink(self, _protocol):
        return self.netlink

    def open_nftables(self):
        return FakeNftables(self)

    def control_groups(self, process):
        return " ".join(each.id for each in self.containers.values() if each.pid == process)

    def count_lost_packets(self, _container):
        return self.lost_packets

    def rule_version(self):
        """The hash also covers the tables that a test removes without a transaction."""
        if self._container:
            return RuleVersion(0, hash(self.saved(f"{self._container.name} iptables")))
        programs = (f"{variant}ip{family}tables" for variant in ("", "xtables-legacy-multi ") for family in ("", "6"))
        return RuleVersion(self.transactions, hash((*self.nftables, *map(self.saved, programs))))

    @contextmanager
    def inside(self, container):
        if f"inside {container.name}" in self.failing:
            raise OSError("no access")
        self._container = container
        try:
            yield
        finally:
            self._container = None

    def run(self, words, stdin=""):
        command, output = " ".join([self._container.name, *words] if self._container else words), ""
        self.commands.append(command)
        if any(each in command for each in self.failing):
            raise StartError(command)
        if "-json" in words:
            inner = self._container and [{"ifname": "lo"}, {"ifname": "eth0", "link_index": self._container.pid}]
            output = json.dumps(inner or self.links)
        elif "-save" in command:
            output = self.saved(command.partition("-save")[0], "[0:0] " * ("--counters" in words))
        elif "-restore" in command:
            assert "--noflush" in words
            _restore(self.iptables[command.partition("-restore")[0]], stdin)
        return output


class FakeNftables(Nftables):
    def __init__(self, machine):
        self.machine = machine

    def accepts(self, commands):
        return not any(each in commands for each in self.machine.failing)

    def run(self, commands):
        tables, table = self.machine.nftables, " ".join(commands.split()[2:4])
        if commands == "list tables":
            return "\n".join(f"table {each}" for each in tables)
        if not self.accepts(commands) or (not commands.startswith("add") and table not in tables):
            raise StartError("nft")
        if commands.startswith("list"):
            lines = tables[table].splitlines()
            return "\n".join(f"{each} # handle 1" for each in lines if f" {commands.split()[-1]} " in each)
        self.machine.transactions += 1
        if commands.startswith("delete table"):
            del tables[table]
        elif not commands.startswith("flush set"):
            tables[table] = commands
        return ""


def _restore(tables, text):
    for line in text.splitlines():
        match line.split():
            case "*", table:
                chains = tables[table]
            case (name, "-", _) | ("-N" | "-F", name):
                chains[name.removeprefix(":")] = []
            case "-A", name, *rule:
                chains[name].append(" ".join(rule))
            case "-I", name, position, *rule:
                chains[name].insert(int(position) - 1, " ".join(rule))
            case "-D", name, *rule:
                chains[name].remove(" ".join(rule))
            case "-X", name:
                del chains[name]
