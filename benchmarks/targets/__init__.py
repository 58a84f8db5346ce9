"""What is measured: gateways, meshd's and its peers', each set up to do the same work."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

import attrs

from benchmarks import mixed
from benchmarks.lab import LOAD_CPU, Lab, free_port
from benchmarks.load import Door
from benchmarks.pki import Pki

HERE = Path(__file__).parent


LISTENERS = {"http": 8080, "https": 8443, "tcp": 9000}
"""What a gateway offers, and the number that its configuration has for it."""


@attrs.frozen
class Gateway:
    """A running one: its ports by what they speak, and the process to charge; none for the backend itself."""

    ports: Mapping[str, int]
    pids: tuple[int, ...] = ()

    @property
    def door(self) -> Door:
        """Where it takes plain HTTP."""
        return Door(f"http://127.0.0.1:{self.ports['http']}/", self.pids)


@attrs.frozen
class Target:
    """A peer: its name, the program it needs, its command, and what it listens for."""

    name: str
    needs: str
    command: Callable[[Path, Mapping[str, object]], list[str]]
    speaks: tuple[str, ...] = tuple(LISTENERS)


def program(name: str) -> str:
    """The path of a program, beside this Python or the system's; "" when there is none."""
    beside = Path(sys.executable).parent / name
    return str(beside) if beside.exists() else shutil.which(name, path="/usr/sbin:/usr/bin:/bin:/usr/local/bin") or ""


def fill(template: str, folder: Path, values: Mapping[str, object]) -> Path:
    """Write a template with its ``@NAME@`` replaced into the folder."""
    text = (HERE / template).read_text()
    for key, value in {**values, "FOLDER": folder}.items():
        text = text.replace(f"@{key}@", str(value))
    path = folder / template.replace("/", "-")
    path.write_text(text)
    return path


def meshd(*arguments: object) -> list[str]:
    """A proxy's command, without the ports nobody asks here."""
    return [
        sys.executable, "-m", "meshd", *map(str, arguments),
        "--admin", "off", "--health", "off", "--stats", "off", "--access-log", "/dev/null",
    ]  # fmt: skip


def envoy(template: str, folder: Path, values: Mapping[str, object]) -> list[str]:
    """One worker, as one meshd is one process."""
    log = (HERE / "envoy-access-log.yaml").read_text().strip()
    config = fill(template, folder, {**values, "ACCESS_LOG": log})
    return [program("envoy"), "-c", str(config), "--concurrency", "1", "--disable-hot-restart", "-l", "error"]


def nginx(config: Path) -> list[str]:
    """In the foreground, so that it can be ended."""
    return [program("nginx"), "-c", str(config), "-g", "daemon off;"]


def _meshd(folder: Path, values: Mapping[str, object]) -> list[str]:
    ports = [f"--port={number}=127.0.0.1:{values[name.upper()]}" for name, number in LISTENERS.items()]
    return meshd("gateway", "--config", fill("meshd.yaml", folder, values), *ports)


def _haproxy(folder: Path, values: Mapping[str, object]) -> list[str]:
    """HAProxy writes its access log to standard output."""
    (folder / "gateway.pem").write_text((folder / "gateway.crt").read_text() + (folder / "gateway.key").read_text())
    config = fill("haproxy.cfg", folder, values)
    return ["sh", "-c", 'exec "$0" -db -f "$1" >/dev/null', program("haproxy"), str(config)]


def _aiohttp(_folder: Path, values: Mapping[str, object]) -> list[str]:
    return [
        sys.executable,
        str(HERE / "aiohttp_proxy.py"),
        str(values["HTTP"]),
        f"http://127.0.0.1:{values['BACKEND']}",
        "/dev/null",
    ]


TARGETS = (
    Target("meshd", "", _meshd),
    Target("envoy", "envoy", lambda folder, values: envoy("envoy.yaml", folder, values)),
    Target("haproxy", "haproxy", _haproxy, ("http", "https")),
    Target("nginx", "nginx", lambda folder, values: nginx(fill("nginx.conf", folder, values)), ("http", "https")),
    Target("aiohttp", "", _aiohttp, ("http",)),
)


def backend(lab: Lab) -> int:
    """Start nginx with the responses of mixed traffic, 10 kB for ``/api/10k``, and 1 KiB for other paths; its port."""
    for name, size in (("1k.txt", 1024), ("10k.txt", 10_000)):
        (lab.folder / name).write_bytes(b"x" * size)
        (lab.folder / name).chmod(0o644)
    port = free_port()
    config = fill("backend.conf", lab.folder, {"PORT": port, "MIXED": mixed.nginx_locations(lab.terms.mix)})
    lab.start("backend", nginx(config), port, cpu=LOAD_CPU)
    return port


def gateways(lab: Lab, listener: str, *names: str, port: int = 0) -> dict[str, Gateway]:
    """Start those of the targets that are wanted, installed and have this listener.

    All stand before one backend, which is there too as ``direct``: the one on
    ``port``, or a new one.
    """
    Pki(lab.folder).issue("gateway")
    port = port or backend(lab)
    running = {"direct": Gateway({listener: port})}
    for target in TARGETS:
        if target.name not in names or listener not in target.speaks or not lab.terms.wants(target.name):
            continue
        if target.needs and not program(target.needs):
            lab.say(f"# {target.name}: skipped, it is not installed")
            continue
        ports = {name: free_port() for name in LISTENERS}
        values = {"BACKEND": port, **{name.upper(): number for name, number in ports.items()}}
        pid = lab.start(target.name, target.command(lab.folder, values), *[ports[name] for name in target.speaks])
        running[target.name] = Gateway(ports, (pid,))
    return running


def variant(
    lab: Lab,
    name: str,
    label: str,
    port: int,
    *,
    change: Callable[[str], str] = str,
    by: Callable[[list[str]], list[str]] = list,
) -> Gateway:
    """Start one target with a configuration of its own before the backend on ``port``.

    Args:
        lab: Where.
        name: The target's.
        label: What tells it apart from its like.
        port: The backend's.
        change: What becomes of its configuration's text.
        by: What becomes of its command.
    """
    folder = lab.folder / label.replace(" ", "-")
    folder.mkdir()
    Pki(folder).issue("gateway")
    ports = {each: free_port() for each in LISTENERS}
    target = next(each for each in TARGETS if each.name == name)
    command = target.command(folder, {"BACKEND": port, **{each.upper(): number for each, number in ports.items()}})
    config = folder / f"{name}.yaml"
    config.write_text(change(config.read_text()))
    return Gateway(ports, (lab.start(folder.name, by(command), ports["http"]),))
