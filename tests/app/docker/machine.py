"""A machine in memory, with the programs and the library that the agent uses. ``test_kernel.py`` has a real one."""

from __future__ import annotations

import json
import socket
from collections import defaultdict
from contextlib import contextmanager, nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

from meshd.app.docker import kernel


class FakeMachine:
    """While it exists, no command reaches the real kernel."""

    def __init__(self, monkeypatch, directory):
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
        self.netlink = Mock(recv=lambda _: bytes(20))
        self._container, self._output, self._is_dry_run = None, "", False
        library = Mock(nft_run_cmd_from_buffer=self._run_nft, nft_ctx_get_error_buffer=lambda _: None)
        library.nft_ctx_new = lambda _: 0
        library.nft_ctx_get_output_buffer = lambda _: self._output.encode() or None
        library.nft_ctx_set_dry_run = lambda _, value: setattr(self, "_is_dry_run", value)
        library.nft_ctx_buffer_output = library.nft_ctx_unbuffer_output = id
        sockets = {"socket": lambda *_: nullcontext(self.netlink), "if_nameindex": self._list_names}
        monkeypatch.setattr("ctypes.CDLL", lambda *_, **__: library)
        monkeypatch.setattr("shutil.which", lambda name, path: name)
        monkeypatch.setattr("subprocess.run", self._run)
        monkeypatch.setattr(kernel, "socket", SimpleNamespace(**vars(socket) | sockets))
        monkeypatch.setattr(kernel, "ipv6_scopes", lambda: self.has_ipv6)
        monkeypatch.setattr(kernel, "inside", self._inside)
        monkeypatch.setattr(kernel, "PROCESSES", directory)
        monkeypatch.setattr(kernel, "BRIDGE_SETTINGS", directory)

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

    def _list_names(self):
        return [(each["ifindex"], each["ifname"]) for each in self.links]

    @contextmanager
    def _inside(self, container):
        if f"inside {container.name}" in self.failing:
            raise OSError("no access")
        self._container = container
        try:
            yield
        finally:
            self._container = None

    def _run(self, words, **options):
        command, output = " ".join([self._container.name, *words] if self._container else words), ""
        self.commands.append(command)
        if any(each in command for each in self.failing):
            return SimpleNamespace(returncode=1, stderr="")
        if "-json" in words:
            inner = self._container and [{"ifname": "lo"}, {"ifname": "eth0", "link_index": self._container.pid}]
            output = json.dumps(inner or self.links)
        elif "-save" in command:
            output = self.saved(command.partition("-save")[0], "[0:0] " * ("--counters" in words))
        elif "-restore" in command:
            assert "--noflush" in words
            _restore(self.iptables[command.partition("-restore")[0]], options["input"])
        return SimpleNamespace(returncode=0, stdout=output)

    def _run_nft(self, _context, data):
        text = data.decode()
        table = " ".join(text.split()[2:4])
        if any(each in text for each in self.failing):
            return 1
        if text == "list tables":
            self._output = "\n".join(f"table {each}" for each in self.nftables)
        elif not text.startswith("add") and table not in self.nftables:
            return 1
        elif text.startswith("list"):
            lines = self.nftables[table].splitlines()
            self._output = "\n".join(f"{each} # handle 1" for each in lines if f" {text.split()[-1]} " in each)
        elif text.startswith("delete table"):
            del self.nftables[table]
        elif not self._is_dry_run:
            self.nftables[table] = text
        return 0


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
