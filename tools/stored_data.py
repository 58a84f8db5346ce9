"""Runs a small mesh with the programs of one commit, and saves the files that they write as test data.

``python -m tools.stored_data COMMIT`` writes the archive of the commit's format to ``tests/robustness/stored_data/archives``.
The archive's ``facts.json`` has what this tool did, and what those programs answered. No code of the working tree runs.
"""

# ruff: noqa: TID251 - it waits for real processes

from __future__ import annotations

import argparse
import io
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import tarfile
import time
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from string import Template
from threading import Thread
from typing import Any, TypeVar

import attrs
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

T = TypeVar("T")

REPOSITORY = Path(__file__).parents[1]
ARCHIVES = REPOSITORY / "tests/robustness/stored_data/archives"
CONFIGURATION = REPOSITORY / "tests/robustness/stored_data/mesh"
WORK = Path("/tmp/meshd-data")  # noqa: S108 - the programs record their paths, which must not name a user
LOOPBACK = "127.0.0.1"
TIMEOUT = 60.0
API_KEY = "test-key"
APPLICATIONS = (
    "ratings",
    "reviews",
    "retired",
    "crashed",
    "shop-v1",
    "shop-v2",
    "db-a",
    "db-b",
    "db-new",
    "web-a",
    "web-b",
)
BINDS = {"db-a": 5432, "db-b": 5432, "web-a": 8080, "web-b": 8080}
"""The services for which the caller has a local port. Each shares its port number with another one."""

CLUSTER_OBJECT = {
    "apiVersion": "networking.istio.io/v1",
    "kind": "DestinationRule",
    "metadata": {"name": "reviews", "namespace": "default"},
    "spec": {"host": "reviews", "subsets": [{"name": "n", "labels": {"beta": "Y", "build": "1e3", "mode": "0o17"}}]},
}
"""Its texts need quotes for kubectl and meshd, but not for PyYAML."""

FIRST_FORMAT_WITH = {
    "operators": 2,
    "silent proxies": 2,
    "quota": 2,
    "federation": 2,
    "recorded calls": 3,
    "ingress": 4,
    "packs": 4,
    "backup": 5,
    "rollout": 9,
    "guard": 9,
    "local-ca": 13,
    "namespace directory": 14,
    "applied directory": 15,
    "external": 15,
    "settings": 15,
}
"""``operators`` stands for all commands of operators: also bans, the history, and the rotation of the root."""

START = "import runpy, socket; socket.gethostname = lambda: 'test'; runpy.run_module('meshd', run_name='__main__')"
"""The names of proxies contain the name of the machine."""


def until(condition: Callable[[], T | None], description: str) -> T:
    """Return the first true result. A process that is still starting may refuse connections and commands."""
    deadline = time.monotonic() + TIMEOUT
    error: object = ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except (OSError, HTTPException, CommandFailed) as failure:
            error = failure
        time.sleep(0.5)
    raise SystemExit(f"timed out waiting for {description} {error}\nThe logs are in {WORK}.")


class CommandFailed(Exception):
    """A command has ended with an error."""


def serve(stack: ExitStack, pages: dict[str, bytes], context: ssl.SSLContext | None = None) -> int:
    """Start a server with a body for each path, and return its port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("content-length", 0)))
            path = self.path.partition("?")[0]
            body = pages.get(path, b"")
            self.send_response(200 if path in pages else 404)
            self.send_header("content-type", "text/plain")
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    server = stack.enter_context(ThreadingHTTPServer((LOOPBACK, 0), Handler))
    if context is not None:
        server.socket = context.wrap_socket(server.socket, server_side=True)
    Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    return server.server_port


def connect(port: int, server_name: str = "") -> HTTPConnection:
    """A connection to a local port. With a server name, it uses TLS and accepts any certificate."""
    if not server_name:
        return HTTPConnection(LOOPBACK, port, timeout=TIMEOUT)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    connection = HTTPSConnection(LOOPBACK, port)
    connection.sock = context.wrap_socket(
        socket.create_connection((LOOPBACK, port), TIMEOUT), server_hostname=server_name
    )
    return connection


def spiffe_bundle(ca: trustme.CA) -> bytes:
    """The root of a CA as a bundle endpoint serves it."""
    root = x509.load_pem_x509_certificate(ca.cert_pem.bytes())
    public_key = root.public_key()
    assert isinstance(public_key, ec.EllipticCurvePublicKey)
    numbers = public_key.public_numbers()
    x, y = (urlsafe_b64encode(number.to_bytes(32)).decode().rstrip("=") for number in (numbers.x, numbers.y))
    chain = [b64encode(root.public_bytes(Encoding.DER)).decode()]
    return json.dumps(
        {"keys": [{"use": "x509-svid", "kty": "EC", "crv": "P-256", "x": x, "y": y, "x5c": chain}]}
    ).encode()


def cluster_pages() -> dict[str, bytes]:
    """The responses of a Kubernetes API server that has only ``CLUSTER_OBJECT``."""
    version = {"groupVersion": "networking.istio.io/v1", "version": "v1"}
    resource = {"name": "destinationrules", "kind": "DestinationRule", "namespaced": True, "verbs": ["list", "watch"]}
    empty = {"metadata": {"resourceVersion": "1"}, "items": []}
    pages = {
        "/apis": {"groups": [{"name": "networking.istio.io", "versions": [version], "preferredVersion": version}]},
        "/apis/networking.istio.io/v1": {"resources": [resource]},
        "/apis/networking.istio.io/v1/destinationrules": empty | {"items": [CLUSTER_OBJECT]},
        "/api/v1": {"resources": []},
        "/api/v1/configmaps": empty,
        "/api/v1/namespaces": empty,
    }
    return {path: json.dumps(page).encode() for path, page in pages.items()}


@attrs.define
class Programs:
    """Runs the ``meshd`` of a commit in a directory of its own."""

    directory: Path
    python_path: str
    stack: ExitStack
    processes: dict[str, subprocess.Popen[bytes]] = attrs.field(factory=dict)

    @property
    def environment(self) -> dict[str, str]:
        return {
            "PYTHONPATH": self.python_path,
            "HOME": str(self.directory / "home"),
            "MESHD_RUNTIME_DIR": str(self.directory / "run"),
            "SSL_CERT_FILE": str(self.directory / "web-ca.pem"),
        }

    def run(self, line: str) -> str:
        """Run a command, and return its output."""
        command = [sys.executable, "-c", START, *line.split()]
        result = subprocess.run(
            command,
            env=self.environment,
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )
        if result.returncode != 0:
            raise CommandFailed(f"meshd {line}: {result.stdout}{result.stderr}")
        return result.stdout

    def query(self, line: str) -> Any:
        """Run a command, and return its output as data."""
        return json.loads(self.run(f"{line} -o json"))

    def start(self, name: str, line: str) -> None:
        """Start a process in the background."""
        with (self.directory / f"{name}.log").open("ab") as log:
            command = [sys.executable, "-c", START, *line.split()]
            process = subprocess.Popen(command, env=self.environment, cwd=self.directory, stdout=log, stderr=log)
        self.processes[name] = process
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)

    def stop(self, *names: str) -> None:
        """End processes with SIGTERM, and wait for them."""
        for name in names:
            self.processes[name].terminate()
        for name in names:
            self.processes[name].wait(TIMEOUT)


@attrs.define
class Recording:
    """One run of the mesh. It copies the files to ``output``."""

    format: int
    programs: Programs
    output: Path
    ports: dict[str, int] = attrs.field(factory=dict)
    facts: dict[str, Any] = attrs.field(factory=dict)
    tokens: dict[str, str] = attrs.field(factory=dict)
    """The join token of each proxy."""
    variables: dict[str, object] = attrs.field(factory=dict)
    """The values for the ``$names`` in the configuration."""

    def has(self, feature: str) -> bool:
        return self.format >= FIRST_FORMAT_WITH[feature]

    def address(self, name: str) -> str:
        """A free address, which is the same for each use of the name."""
        while name not in self.ports:
            with socket.create_server((LOOPBACK, 0)) as probe:
                port = probe.getsockname()[1]
            if port not in self.ports.values():
                self.ports[name] = port
        return f"{LOOPBACK}:{self.ports[name]}"

    def write_configuration(self, name: str, directory: str = "store") -> None:
        text = Template((CONFIGURATION / f"{name}.yaml.in").read_text()).substitute(self.variables)
        (self.programs.directory / directory / f"{name}.yaml").write_text(text)

    def save(self, *names: str) -> None:
        for name in names:
            shutil.copytree(self.programs.directory / name, self.output / name)

    def record(self) -> None:
        self.start_servers()
        self.start_mesh()
        if self.has("operators"):
            self.operate()
        if self.has("rollout"):
            self.fail_rollout()
        self.remove_services()
        self.facts["used_token"] = self.tokens["reviews"]
        self.facts["unused_token"] = self.create_token("late")
        self.record_calls()
        self.record_control_plane()
        self.stop_and_save()
        self.facts |= {"format": self.format, "time": time.time()}
        if self.has("backup"):
            self.back_up()
        if self.has("packs"):
            self.record_large_mesh()
        self.facts["ports"] = self.ports

    def start_servers(self) -> None:
        """Start the applications, the bundle endpoint of another trust domain, and a cluster's API server."""
        stack = self.programs.stack
        for name in APPLICATIONS:
            # A gateway does not compress short bodies.
            self.ports[name] = serve(stack, dict.fromkeys(("/", "/secret"), name.encode().ljust(2000)))
            self.variables[name.replace("-", "_")] = self.ports[name]
        self.facts["applications"] = APPLICATIONS
        web_ca, partner_ca = trustme.CA(), trustme.CA()
        web_ca.cert_pem.write_to_path(self.programs.directory / "web-ca.pem")
        certificate = web_ca.issue_cert(LOOPBACK, "shop.test", "payments.test")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        certificate.configure_cert(context)
        self.ports["payments"] = serve(stack, {"/": b"payments"}, context)
        self.variables |= {
            "payments": self.ports["payments"],
            "web_ca": json.dumps(web_ca.cert_pem.bytes().decode()),
            "api_key": API_KEY,
            "bundle_endpoint": serve(stack, {"/": spiffe_bundle(partner_ca)}, context),
            "api_server": serve(stack, cluster_pages(), context),
            "certificate": b64encode(certificate.cert_chain_pems[0].bytes()).decode(),
            "key": b64encode(certificate.private_key_pem.bytes()).decode(),
            "ingress_nginx": "ingressNginx: {}" if self.has("ingress") else "",
            "hosts": ", ".join(f"{number}.test" for number in range(10)),
        }
        if self.has("federation"):
            self.facts["federated_root"] = partner_ca.cert_pem.bytes().decode()
        if self.has("external"):
            self.facts["api_key"] = API_KEY
            self.facts["api_certificate"] = certificate.private_key_and_cert_chain_pem.bytes().decode()

    def start_control_plane(self) -> None:
        directory = self.programs.directory
        applied = f"--applied {directory}/applied" if self.has("applied directory") else ""
        self.programs.start(
            "control",
            f"control --store {directory}/store {applied} --state {directory}/control"
            f" --listen {self.address('api')} --console {self.address('console')}",
        )
        until(lambda: self.fetch("console", "/ready") is not None, "the control plane")

    def start_mesh(self) -> None:
        (self.programs.directory / "store").mkdir()
        self.write_configuration("mesh")
        for name in ("quota", "federation", "ingress", "rollout", "local-ca", "settings"):
            if self.has(name):
                self.write_configuration(name)
        if self.has("namespace directory"):
            (self.programs.directory / "store/namespace=team").mkdir()
            self.write_configuration("team", "store/namespace=team")
        self.start_control_plane()
        self.start_sidecar("ratings", self.bind_flags())
        self.start_sidecar("reviews")
        self.start_sidecar("retired")
        self.start_sidecar("crashed")
        ports = f"--port 80={self.address('http')} --port 443={self.address('https')}"
        self.start_proxy("gateway", f"gateway {ports}", "istio-ingressgateway -n istio-system")
        self.wait_synced("ratings", "reviews", "retired", "crashed", "istio-ingressgateway")

    def bind_flags(self) -> str:
        self.facts["binds"] = BINDS
        return " ".join(f"--bind {name}.test:{port}={self.address(f'bind {name}')}" for name, port in BINDS.items())

    def create_token(self, account: str) -> str:
        created = self.programs.query(f"token create --service-account {account} --ttl 24h --state control")
        return str(created["token"])

    def start_proxy(self, name: str, line: str, account: str) -> None:
        self.tokens[name] = self.create_token(account)
        # The control plane keeps its certificate from the former root for some seconds after a rotation.
        roots = (self.programs.directory / "control/ca/root.pem").read_text() + self.facts.get("former_root", "")
        (self.programs.directory / f"{name}.pem").write_text(roots)
        self.programs.start(
            name,
            f"{line} --state {name} --admin off --health off --stats off --drain-timeout 1"
            f" --control https://{self.address('api')} --trust-bundle {name}.pem --token {self.tokens[name]}",
        )

    def start_sidecar(self, name: str, flags: str = "") -> None:
        service = name.partition("-")[0]
        self.start_proxy(
            name,
            f"sidecar --service {service} --upstream {self.address(name)} {flags}"
            f" --inbound {self.address(f'{name} inbound')} --outbound {self.address(f'{name} outbound')}",
            service,
        )

    def wait_synced(self, *services: str) -> None:
        def is_synced() -> bool:
            rows = self.programs.query("proxy-status")
            return {row["name"].partition(".")[0] for row in rows if row["status"] == "SYNCED"} >= set(services)

        until(is_synced, f"the current configuration in {services}")

    def fetch(self, port: str, path: str) -> bytes | None:
        """The body of a page of the control plane, or None for an error."""
        with closing(connect(self.ports[port], "control" if port == "api" else "")) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read() if response.status == 200 else None

    def operate(self) -> None:
        """Change the configuration, replace the root, add an operator, and ban an identity."""
        run = self.programs.run
        self.write_configuration("change", ".")
        run("apply -f change.yaml")
        if self.has("external"):
            self.write_configuration("external", ".")
            run("apply -f external.yaml")
        self.facts["former_root"] = (self.programs.directory / "control/ca/root.pem").read_text()
        for step in ("prepare", "activate"):
            until(lambda: run(f"ca rotate {step} --state control") or True, f"the step {step}")  # noqa: B023
        self.facts["credential"] = self.programs.query("operator add alice --role editor --state control")["credential"]
        self.facts["banned_token"] = self.create_token("banned")
        # Some releases exit with 1 if the identity has no certificate yet.
        with suppress(CommandFailed):
            run("cert ban spiffe://cluster.local/ns/default/sa/banned --reason stolen --state control")
        self.facts["bans"] = self.programs.query("cert banned --state control")
        assert self.facts["bans"]

    def fail_rollout(self) -> None:
        def wait_phase(phase: str) -> None:
            until(lambda: f'"{phase}"' in self.programs.run("rollout status -o json").lower(), f"the phase {phase}")

        self.start_sidecar("shop-v1", "--version v1")
        self.wait_synced("shop-v1")
        wait_phase("stable")
        self.start_sidecar("shop-v2", "--version v2")
        wait_phase("progressing")
        self.programs.run("rollout abort shop")

    def remove_services(self) -> None:
        """One sidecar deregisters, and another one falls silent."""
        self.programs.stop("retired")
        self.programs.processes["crashed"].kill()

    def call(self, port: str, url: str, status: int, body_size: int = 0) -> dict[str, Any]:
        """Repeat a request until it has the status. Return the request and its response."""
        scheme, _, host, path = url.split("/", 3)

        def send() -> dict[str, Any] | None:
            with closing(connect(self.ports[port], host if scheme == "https:" else "")) as connection:
                headers = {"host": host, "accept-encoding": "gzip"}
                connection.request("GET", f"/{path}", b"x" * body_size or None, headers)
                response = connection.getresponse()
                body = response.read()
            if response.status != status:
                raise HTTPException(f"the status is {response.status}: {body!r}")
            encoding = response.getheader("content-encoding")
            application = body.decode().strip() if status == 200 and not encoding else None
            return {
                "status": status,
                "application": application,
                "route": response.getheader("route"),
                "encoding": encoding,
            }

        return {"port": port, "url": url, "body_size": body_size, "response": until(send, url)}

    def call_services(self, sidecar: str) -> list[dict[str, Any]]:
        calls = [self.call(f"bind {name}", f"http://{name}.test/", 200) for name in BINDS]
        return calls + [self.call(f"{sidecar} outbound", f"http://web-{name}.test:8080/", 200) for name in "ab"]

    def record_calls(self) -> None:
        calls = [
            *self.call_services("ratings"),
            self.call("ratings outbound", "http://reviews/", 200),
            self.call("ratings outbound", "http://reviews/secret", 403),
            self.call("http", "http://shop.test/", 200),
            self.call("http", "http://shop.test/secret", 403),
            self.call("https", "https://shop.test/", 200),
        ]
        if self.has("ingress"):
            calls.append(self.call("http", "http://nginx.test/", 200, body_size=1000))
            calls.append(self.call("http", "http://nginx.test/", 413, body_size=2000))
        if self.has("local-ca"):
            calls.append(self.call("https", "https://shop.localhost/", 200))
            self.facts["local_ca"] = self.programs.run("cert local-ca")
        if self.has("external"):
            calls.append(self.call("ratings outbound", "http://payments.test/", 200))
            calls.append(self.call("reviews outbound", "http://payments.test/", 403))
        if self.has("settings"):
            calls.append(self.call("http", f"http://shop.test/?{'x' * 10_000}", 431))
        self.facts["calls"] = calls

    def record_control_plane(self) -> None:
        programs, facts = self.programs, self.facts
        if self.has("guard"):
            self.write_configuration("guarded", ".")
            programs.start("guard", "apply -f guarded.yaml --guard 30m")
            until(lambda: list(programs.directory.glob("control/guards/*.json")), "the guard")
        # The proxies report their calls and the use of quotas every few seconds.
        time.sleep(20)
        if self.has("silent proxies"):
            until(lambda: "crashed" in (programs.directory / "control/silent.json").read_text(), "the silent proxy")
        self.wait_synced("ratings", "reviews", "istio-ingressgateway")
        facts["root"] = (programs.directory / "control/ca/root.pem").read_text()
        facts["proxies"] = programs.query("proxy-status")
        if self.has("operators"):
            facts["history"] = programs.query("history")
            facts["quota"] = programs.query("quota default/reviews")
            facts["spiffe_bundle"] = json.loads(self.fetch("api", "/v1/spiffe-bundle") or b"")
        if self.has("recorded calls"):
            facts["recorded_calls"] = programs.run("propose record")
        if self.has("namespace directory"):
            facts["team_quota"] = programs.query("quota team/all")
        if self.has("rollout"):
            facts["rollouts"] = programs.query("rollout status")

    def stop_and_save(self) -> None:
        """The control plane ends first, so that its state and all snapshots still have the running proxies."""
        self.programs.stop("control")
        self.programs.stop(*self.programs.processes)
        self.save("control", "store", "ratings", "reviews", "gateway")
        if self.has("applied directory"):
            self.save("applied")

    def back_up(self) -> None:
        """Create one backup with the store's files, and one with the objects of a cluster."""
        self.programs.run(f"backup {self.output}/backup.tar.gz --state control")
        self.write_configuration("kubeconfig", ".")
        cluster = f"kubernetes://{self.programs.directory}/kubeconfig.yaml"
        # The whole state names its own store, and `meshd backup` refuses another one.
        shutil.copytree(self.programs.directory / "control/ca", self.programs.directory / "cluster/ca")
        self.programs.run(f"backup {self.output}/cluster-backup.tar.gz --state cluster --store {cluster}")
        self.facts["cluster_object"] = CLUSTER_OBJECT

    def record_large_mesh(self) -> None:
        """Save a sidecar that has enough services to get them in packs."""
        self.write_configuration("large")
        self.start_control_plane()
        self.start_sidecar("large", self.bind_flags())
        self.facts["large_calls"] = self.call_services("large")
        # The sidecar writes its files in the background.
        until(lambda: "packs" in (self.programs.directory / "large/manifest.json").read_text(), "the saved packs")
        self.programs.stop("control")
        self.programs.stop("large")
        self.save("large")


def unpack_commit(commit: str, directory: Path) -> int:
    """Write the package of a commit into a directory, and return its format."""
    directory.mkdir(parents=True)
    archive = subprocess.run(["git", "archive", commit, "meshd"], cwd=REPOSITORY, capture_output=True, check=True)
    subprocess.run(["tar", "--extract"], input=archive.stdout, cwd=directory, check=True)
    for path in directory.rglob("snapshot/*.py"):
        if match := re.search(r"^FORMAT(?:: Final)? = (\d+)$", path.read_text(), re.MULTILINE):
            return int(match[1])
    raise SystemExit(f"the commit {commit} has no constant FORMAT")


def pack(directory: Path) -> bytes:
    """An archive with the modes and times of the files, but without their owner."""

    def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = ""
        return member

    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:xz", format=tarfile.GNU_FORMAT) as archive:
        for path in sorted(directory.iterdir()):
            archive.add(path, path.name, filter=without_owner)
    return data.getvalue()


def main() -> None:
    """Record the commit of the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("--libraries", type=Path, help="a directory with other versions of libraries for the commit")
    arguments = parser.parse_args()
    directory = WORK / arguments.commit
    if directory.exists():
        raise SystemExit(f"{directory} is left from another run: remove it")
    number = unpack_commit(arguments.commit, directory / "source")
    paths = [directory / "source", *([arguments.libraries.absolute()] if arguments.libraries else [])]
    output = directory / "output"
    output.mkdir()
    with ExitStack() as stack:
        recording = Recording(number, Programs(directory, os.pathsep.join(map(str, paths)), stack), output)
        recording.record()
    facts = {"commit": arguments.commit, **recording.facts}
    (output / "facts.json").write_text(json.dumps(facts, indent=1))
    target = ARCHIVES / f"{number}.tar.xz"
    if target.exists():
        # A release can have the format of the one before it.
        target = ARCHIVES / f"{number}-{arguments.commit}.tar.xz"
    target.write_bytes(pack(output))
    shutil.rmtree(directory)
    print(f"wrote {target}")


if __name__ == "__main__":
    main()
