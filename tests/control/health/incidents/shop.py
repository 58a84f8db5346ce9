"""Causes ordinary incidents in a shop, one after the other: ``python shop.py [--envoy] NAME...``.

The shop is gateway → web → orders → three instances of stock → PostgreSQL, and orders → pay → two outside hosts.
The script needs root, and its own network, mounts and processes. It works in the current directory.
For each incident, it prints what `meshd check` and the console show as one line of JSON, and does not judge it.
"""

import http.client
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import trustme
from shop_app import Postgres

from meshd.net.dns.resolver import MISSING_TTL

CONSOLE = "http://127.0.0.1:15014"
APPLICATION = str(Path(__file__).with_name("shop_app.py"))
USUAL_TIME, LOOK_TIME, PATIENCE = 40, 45, 330
"""Seconds of good calls before the first incident, of an incident before the look, and for a recovery."""
NICENESS = -15
SERVICES = {1: "web", 2: "orders", 3: "stock", 4: "stock", 5: "stock", 6: "pay", 7: "db", 8: "batch"}
"""By number: the application listens at 9000 + N, and the sidecar has the port offset 1000 * N."""
BANK, RATES = "192.0.2.10", "192.0.2.11"
HOSTS = f"127.0.0.1 localhost\n{BANK} bank.example.com\n{RATES} rates.example.com\n"
ROUTE = "{route: [{destination: {host: web}}]}"


def resource(kind, name, spec, group="networking"):
    return f"---\n{{apiVersion: {group}.istio.io/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {spec}}}\n"


def door(first_route=""):
    server = "{port: {number: 80, name: http, protocol: HTTP}, hosts: [shop.example.com]}"
    return resource("Gateway", "door", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}") + resource(
        "VirtualService", "door", f"{{hosts: [shop.example.com], gateways: [door], http: [{first_route} {ROUTE}]}}"
    )


def rates():
    port = "{number: 80, name: http, protocol: HTTP, targetPort: 443}"
    tls = f"{{mode: SIMPLE, caCertificates: {Path('ca.pem').absolute()}}}"
    return resource("ServiceEntry", "rates", f"{{hosts: [rates.example.com], resolution: DNS, ports: [{port}]}}") + (
        resource("DestinationRule", "rates", f"{{host: rates.example.com, trafficPolicy: {{tls: {tls}}}}}")
    )


def write(name, text):
    Path("new").write_text(text)
    Path("new").replace(name)


def get(port, url, host="shop.example.com"):
    with suppress(OSError, http.client.HTTPException), closing(http.client.HTTPConnection("127.0.0.1", port, 30)) as to:
        to.request("GET", url, headers={"host": host})
        return to.getresponse().status
    return 0


def until(condition, explain=lambda: "the shop does not work"):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, explain()
        time.sleep(1)


@contextmanager
def repeating(action):
    """Call a function again and again in a thread."""
    stop = threading.Event()

    def repeat():
        while not stop.is_set():
            action()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    yield
    stop.set()
    thread.join()


def sending(rate, send):
    """Clients that do not wait for each other."""

    def start_one():
        threading.Thread(target=send, daemon=True).start()
        time.sleep(random.expovariate(rate))

    return repeating(start_one)


class Shop:
    def __init__(self, flags):
        self.flags, self.processes, self.authority = flags, {}, trustme.CA()
        self.postgres = max(Path("/usr/lib/postgresql").glob("*/bin"))

    def start(self, name, *command):
        with Path(f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def meshd(self, name, *arguments):
        self.start(name, sys.executable, "-m", "meshd", *arguments)

    def application(self, number):
        ports = (9000 + number, 15001 + 1000 * number, 6000 + number)
        self.start(f"app{number}", sys.executable, APPLICATION, SERVICES[number], *map(str, ports))

    def outside(self, name, address, **validity):
        self.authority.issue_cert(f"{name}.example.com", **validity).private_key_and_cert_chain_pem.write_to_path(
            f"{name}.pem"
        )
        self.start(name, sys.executable, APPLICATION, name, "443", "0", "0", address)

    def database(self, *arguments):
        command = [self.postgres / arguments[0], *arguments[1:]]
        subprocess.run(command, user="nobody", cwd="db", env={"PGDATA": "."}, check=True, stdout=subprocess.DEVNULL)

    def start_database(self):
        self.database("pg_ctl", "start", "--log=log", "--options=-F -p 9007 -k ''")

    def sidecar(self, number):
        service = SERVICES[number]
        flags = ["--service", service, "--version", "v2" if number == 5 else "v1", "--port-offset", f"{number}000"]
        flags += ["--upstream", f":{9000 + number}", "--protocol", "tcp" if service == "db" else "http"]
        if service in ("stock", "batch"):
            flags += ["--bind", f"db:9007=127.0.0.1:{6000 + number}"]
        self.meshd(f"sidecar{number}", "sidecar", *flags, "--access-log", "off", *self.flags)

    def open(self):
        for name, text in (("hosts", HOSTS), ("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files\n")):
            write(name, text)
            subprocess.run(["mount", "--bind", name, f"/etc/{name}"], check=True)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        for address in (BANK, RATES):
            subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
        for directory in ("mesh", "db", "run"):
            Path(directory).mkdir(mode=0o700)
        os.environ |= {"XDG_STATE_HOME": str(Path("state").absolute()), "XDG_RUNTIME_DIR": str(Path("run").absolute())}
        self.authority.cert_pem.write_to_path("ca.pem")
        write("mesh/door.yaml", door())
        write("mesh/rates.yaml", rates())
        self.meshd("control", "control", "--store", "mesh")
        shutil.chown("db", "nobody")
        self.database("initdb", "--no-sync", "--auth=trust", "--username=postgres", ".")
        self.start_database()
        with closing(Postgres(9007)) as database:
            database.query("create table items (name text)")
        self.outside("bank", BANK)
        self.outside("rates", RATES)
        until(lambda: get(15014, "/ready", "127.0.0.1") == 200)
        self.meshd("gateway", "gateway", "--port", "80=127.0.0.1:8080", "--access-log", "off", *self.flags)
        for number, service in SERVICES.items():
            self.sidecar(number)
            if service != "db":
                self.application(number)
        until(lambda: all(get(15021 + 1000 * number, "/healthz/ready") == 200 for number in SERVICES))
        until(lambda: all(get(8080, "/checkout") == 200 for _ in range(3)))


@contextmanager
def file(name, text):
    write(name, text)
    yield
    Path(name).unlink()


def mode(number, **settings):
    return file(f"{9000 + number}.json", json.dumps(settings))


def change(text):
    return file("mesh/change.yaml", text)


@contextmanager
def stopped(shop, *names):
    for name in names:
        shop.processes[name].send_signal(signal.SIGSTOP)
    yield
    for name in names:
        shop.processes[name].send_signal(signal.SIGCONT)


INCIDENTS = {}


def incident(function):
    INCIDENTS[function.__name__] = contextmanager(function)


@incident
def locked_table(_shop):
    lock = "begin; lock items; select pg_sleep(3); commit"
    with closing(Postgres(9007)) as database, repeating(lambda: database.query(lock)):
        yield


@incident
def table_locked_for_good(_shop):
    with closing(Postgres(9007)) as database:
        database.query("begin; lock items")
        yield


@incident
def database_down(shop):
    shop.database("pg_ctl", "stop", "--mode=fast")
    yield
    shop.start_database()


@incident
def connections_used_up(_shop):
    held = []

    def take():
        try:
            held.append(Postgres(6008))
        except OSError:
            time.sleep(2)

    with repeating(take):
        yield
    for connection in held:
        connection.close()


@incident
def one_instance_fails(_shop):
    with mode(4, status=500):
        yield


@incident
def one_instance_is_slow(_shop):
    with mode(3, delay=2):
        yield


@incident
def crash_loop(shop):
    def crash():
        shop.kill("app4")
        time.sleep(2)
        shop.application(4)
        time.sleep(6)

    with repeating(crash):
        yield


@incident
def retry_storm(_shop):
    route = "{route: [{destination: {host: stock}}], retries: {attempts: 3, retryOn: 5xx}}"
    failing = {"status": 503, "share": 0.9}
    retries = change(resource("VirtualService", "stock", f"{{hosts: [stock], http: [{route}]}}"))
    with retries, mode(2, attempts=2), mode(3, **failing), mode(4, **failing), mode(5, **failing):
        yield


@incident
def pool_is_full(_shop):
    pool = "{tcp: {maxConnections: 1}, http: {http1MaxPendingRequests: 1, http2MaxRequests: 1}}"
    with change(resource("DestinationRule", "pay", f"{{host: pay, trafficPolicy: {{connectionPool: {pool}}}}}")):
        yield


@incident
def outside_certificate_expired(shop):
    shop.kill("bank")
    shop.outside("bank", BANK, not_after=datetime.now(UTC) - timedelta(days=1))
    yield
    shop.kill("bank")
    shop.outside("bank", BANK)


@incident
def outside_dns_broken(_shop):
    Path("hosts").write_text(HOSTS.replace("bank", "other"))
    time.sleep(MISSING_TTL)
    yield
    Path("hosts").write_text(HOSTS)


@incident
def outside_limit(_shop):
    # The other outside host reads the same file, but its caller ignores the status.
    with file("443.json", json.dumps({"status": 429})):
        yield


@incident
def wrong_route(_shop):
    route = "{match: [{uri: {exact: /checkout}}], rewrite: {uri: /v2}, route: [{destination: {host: web}}]},"
    write("mesh/door.yaml", door(route))
    yield
    write("mesh/door.yaml", door())


@incident
def policy_locks_out(_shop):
    rule = "{from: [{source: {principals: [cluster.local/ns/default/sa/batch]}}]}"
    spec = f"{{selector: {{matchLabels: {{app: pay}}}}, rules: [{rule}]}}"
    with change(resource("AuthorizationPolicy", "pay", spec, "security")):
        yield


@incident
def noisy_client(_shop):
    with sending(26, lambda: get(23001, "http://pay/", "pay")):
        yield


@incident
def already_ended(_shop):
    with mode(6, status=500):
        time.sleep(20)
    yield


@incident
def new_version_fails_on_one_path(_shop):
    with mode(5, status=500, path="/checkout"):
        yield


@incident
def hung_process(shop):
    with stopped(shop, "app6"):
        yield


@incident
def host_lost(shop):
    with stopped(shop, "app3", "sidecar3"):
        yield


@incident
def healthy(shop):
    """Swings of the traffic, a scanner, and one rolling update."""
    scanner = sending(5, lambda: get(8080, f"/{random.choice(('wp-admin', '.env', 'x.php'))}"))
    with scanner, sending(6, lambda: get(8080, "/product")):
        for number in (3, 4, 5):
            shop.processes[f"sidecar{number}"].terminate()
            shop.processes[f"sidecar{number}"].wait()
            shop.kill(f"app{number}")
            shop.application(number)
            shop.sidecar(number)
            time.sleep(10)
    yield


def incident_lines():
    with urllib.request.urlopen(f"{CONSOLE}/debug/verdict?cached=1", timeout=30) as response:
        return [line for line in json.load(response)["lines"] if line["part"] == "incidents"]


def console_text():
    flags = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking"]
    command = ["chromium", *flags, "--user-data-dir=browser", "--virtual-time-budget=3000", "--dump-dom", CONSOLE]
    page = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return re.sub("<[^>]*>", "", page.partition('class="verdict"')[2].partition("</section>")[0])


def look():
    command = [sys.executable, "-m", "meshd", "check", "--control", CONSOLE, "-o", "json"]
    lines = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
    return {"check": lines, "console": console_text()}


def raise_priority():
    """Other programs on this machine would otherwise slow the shop down, which is a real incident."""
    os.nice(NICENESS)
    # Where Linux shares the CPU by sessions, the priority of a process counts only within its session.
    os.setsid()
    with suppress(FileNotFoundError):
        Path("/proc/self/autogroup").write_text(str(NICENESS))


def main(names, flags):
    raise_priority()
    shop = Shop(flags)
    shop.open()
    with sending(8, lambda: get(8080, random.choice(("/product", "/checkout")))):
        time.sleep(USUAL_TIME)
        for name in names:
            with INCIDENTS[name](shop):
                began, seen = time.monotonic(), {}
                while time.monotonic() < began + LOOK_TIME:
                    for line in incident_lines():
                        if line["state"] != "ok":
                            seen.setdefault(line["text"].partition(":")[0], round(time.monotonic() - began))
                    time.sleep(2)
                print(json.dumps({"name": name, "seen": seen, **look()}), flush=True)  # noqa: T201
            until(lambda: all(line["state"] == "ok" for line in incident_lines()), incident_lines)
    print(json.dumps({"name": "", "seen": {}, **look()}), flush=True)  # noqa: T201


if __name__ == "__main__":
    main([each for each in sys.argv[1:] if each in INCIDENTS], [each for each in sys.argv[1:] if each not in INCIDENTS])
