"""A simulated shop whose proxies report to the real graph and the real rules for incidents.

The calls are gateway → web → orders → stock → db, and orders → pay for ``/checkout``. db is a TCP service.
"""

import math
import random
from collections import Counter, defaultdict

import attrs

from meshd.control.graph.builder import SLOT, CallReports
from meshd.control.graph.routes import RouteReports
from meshd.control.health.incidents.changes import ChangeScopes
from meshd.control.health.incidents.downtime_watch import DowntimeWatch
from meshd.control.health.incidents.lines import incident_lines
from meshd.control.health.incidents.watch import IncidentWatch
from meshd.control.registry.status import NodeKey, workload_of
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.messages.graph import CLIENT, LOST, SERVER, OutcomeRow, Signals, Starts, TrafficRow, upper_bound
from meshd.protocol.messages.proxy import Registration
from tests.support.builders.control_parts import make_nodes
from tests.support.builders.instances import activity_of, inventory_of

START = 1_800_021_600.0
"""14:00 UTC."""
SITE = "shop.example.com"
PATHS = ("/product", "/checkout")
PAGE = ("/login", "/style", "/script", *["/pictures/*"] * 8)
GIVEN_UP = 0
"""The status of a request whose client has left."""


def host_of(service):
    return f"{service}.default.svc.cluster.local"


@attrs.frozen
class Call:
    """A request as an instance gets it."""

    instance: "Proxy"
    caller: str
    path: str
    at: float


@attrs.define(eq=False)
class Proxy:
    service: str
    version: str
    address: str
    started: float
    key: NodeKey = None
    starts: int = 1
    is_ready: bool = True
    pending: defaultdict = attrs.Factory(lambda: defaultdict(list))
    """By the number of the report: what the proxy has seen."""
    hanging: list = attrs.Factory(list)
    """For each request that hangs: from when, until when, and its service."""


class Shop:
    """``faults``: by service, functions that return the status and the additional seconds for a call, or None."""

    def __init__(self, seed=0, *, has_routes=True, rate=5.0):
        self.rng, self.now, self.has_routes = random.Random(seed), START, has_routes
        self.nodes, self.reports, self.routes = make_nodes(self.clock), CallReports(), RouteReports()
        self.changes = []
        self.inventory = inventory_of(self.nodes, self.reports, self.clock)
        self.activity = activity_of(self.nodes, self.reports, self.inventory, self.clock, lambda: self.changes)
        self.long_polls, self.scopes = defaultdict(tuple), ChangeScopes()
        """The declared paths by host."""
        self.watch = IncidentWatch(
            self.reports,
            self.routes,
            self.activity,
            self.clock,
            DowntimeWatch(self.inventory, self.reports, self.clock),
            long_polls=self.long_polls.__getitem__,
            scopes=self.scopes,
            mesh=lambda: None,
        )
        self.proxies = []
        self.faults = defaultdict(list)
        self.rate = rate
        self.clients = {}
        """Further traffic: for each calling service, called service and function for the path, the requests a second.

        A function that returns several paths loads a page.
        """
        self.patience = defaultdict(lambda: math.inf)
        """By calling service and path: the seconds after which it gives up."""
        self.usual_failures = 0.0
        self.query_time, self.waiting_connections, self.connection_ends = 0.002, 0, ""
        self.retries_at_stock = False
        self.workers = defaultdict(lambda: math.inf)
        """By service: the number of hanging calls at which it sends no more."""
        self.warned = []
        """Each text that has ever been a warning."""
        for service in ("gateway", "web", "orders", "stock", "stock", "stock", "pay", "db", "batch"):
            self.add(service, started=START - 86400)

    def clock(self):
        return self.now

    def add(self, service, version="v1", started=None):
        number = len(self.nodes) + self.rng.randrange(1, 2**40)
        proxy = Proxy(service, version, f"10.0.0.{len(self.proxies) % 250 + 1}", started or self.now)
        proxy.key = NodeKey(f"spiffe://cluster.local/ns/default/sa/{service}", f"{service}-{version}.host.{number}")
        kind = "gateway" if service == "gateway" else "sidecar"
        labels = (("version", version),) if kind == "sidecar" else ()
        registration = Registration(kind, service, labels, proxy.address, inbound_port=15006, app_port=80)
        self.nodes.register(proxy.key, Workload("default", service, proxy.key.name, registration), "cluster.local", 0)
        self.proxies.append(proxy)
        return proxy

    def instances(self, service):
        return [proxy for proxy in self.proxies if proxy.service == service and proxy.is_ready]

    def stop(self, proxy):
        proxy.is_ready = False
        self.nodes.remove(proxy.key)

    def lines(self):
        return list(incident_lines(self.watch.entries()))

    def text(self):
        return "\n".join("\n  ".join((line.text, *line.details)) for line in self.lines())

    def places(self):
        return [line.text.partition(":")[0] for line in self.lines() if line.state != "ok"]

    async def run(self, seconds, *, assess_every=SLOT):
        for _ in range(int(seconds // SLOT)):
            self._send(self.rate, "gateway", "web", lambda: self.rng.choice(PATHS))
            for (caller, service, path), rate in self.clients.items():
                self._send(rate, caller, service, path)
            self.now += SLOT
            for proxy in self.proxies:
                self._report(proxy)
            if self.now % assess_every == 0:
                await self.watch.update()
                self.warned += [line.text for line in self.lines() if line.state != "ok"]

    def _send(self, rate, caller, service, path):
        at = self.now
        while rate and (at := at + self.rng.expovariate(rate)) < self.now + SLOT:
            paths = path()
            for each in [paths] if isinstance(paths, str) else paths:
                self._call(self.instances(caller)[0], service, each, at)

    def _call(self, caller, service, path, at):
        if not self.instances(service):
            # As in Docker, the name cannot be resolved.
            return 500, 0.0
        if sum(name == service and end > at for _, end, name in caller.hanging) >= self.workers[caller.service]:
            return 500, math.inf
        status, seconds = self._serve(caller, instance := self.rng.choice(self.instances(service)), path, at)
        if status == 503 and service == "stock" and self.retries_at_stock:
            others = [other for other in self.instances(service) if other is not instance]
            status, seconds = self._serve(caller, instance := self.rng.choice(others), path, at)
        self._note(caller, at + seconds, (CLIENT, "http", instance, status, seconds, path))
        if seconds > 10 and self.has_routes and status != 101:
            self._note(caller, at + 10, ("hanging", "http", instance, 0, 0, path))
            caller.hanging.append((at + 10, at + seconds, service))
        return status, seconds

    def _serve(self, caller, instance, path, at):
        call, service = Call(instance, caller.service, path, at), instance.service
        status, seconds = 200, self.rng.lognormvariate(math.log(0.01), 0.7)
        for fault in self.faults[service]:
            if result := fault(call):
                status, seconds = result[0], seconds + result[1]
        if self.rng.random() < self.usual_failures:
            status = 500
        if status == 200 and path in PATHS:
            called = {"web": ["orders"], "orders": ["stock", "pay"][: 1 + (path == "/checkout")]}.get(service, [])
            for name in called:
                result, waited = self._call(instance, name, path, at + seconds)
                status, seconds = max(status, 200 if result == 200 else 500), seconds + waited
            if service == "stock":
                wait = self.query_time * self.rng.uniform(0.5, 1.5)
                status, seconds = 500 if self.connection_ends else 200, seconds + wait
                self._note(instance, at + seconds, (CLIENT, "tcp", self.instances("db")[0], 0, wait, ""))
        if seconds > self.patience[caller.service, path]:
            status, seconds = GIVEN_UP, self.patience[caller.service, path]
        self._note(instance, at + seconds, (SERVER, "http", caller, status, seconds, path))
        return status, seconds

    def _note(self, proxy, at, seen):
        if at < math.inf:
            proxy.pending[int(at // SLOT) + 1].append(seen)

    def _report(self, proxy):
        seen = proxy.pending.pop(int(self.now // SLOT), [])
        node = self.nodes.get_recent(proxy.key)
        if node is None or not (seen or proxy.is_ready):
            return
        rows, routes, hanging = defaultdict(list), defaultdict(list), Counter()
        for way, protocol, peer, status, seconds, path in seen:
            if way == "hanging":
                hanging[peer.service, path] += 1
                continue
            rows[way, protocol, peer.service, peer.version].append((status, seconds))
            if way == SERVER or (proxy.service == "gateway" and way == CLIENT):
                routes[path.partition("?")[0], status].append(seconds)
        outcomes = (OutcomeRow(host_of(name), "", f"GET {path}", "hanging", n) for (name, path), n in hanging.items())
        traffic = tuple(self._row(proxy, *key, calls) for key, calls in rows.items())
        proxy.hanging = [each for each in proxy.hanging if each[1] > self.now]
        waiting = Counter(service for since, _, service in proxy.hanging if since <= self.now)
        traffic += tuple(TrafficRow(LOST, "http", service=host_of(name), waiting=n) for name, n in waiting.items())
        starts = Starts(1, proxy.starts, int(self.now - proxy.started))
        reporter = workload_of(node)
        self.reports.add(proxy.key, reporter, Signals(SLOT, traffic, tuple(outcomes), starts=starts), self.now)
        for (path, status), durations in routes.items() if self.has_routes else ():
            is_gateway = proxy.service == "gateway"
            site = "blog.example.com" if path == "/blog" else SITE
            host, gateway = (site, reporter.id) if is_gateway else (host_of(proxy.service), "")
            bounds = Counter(upper_bound(1 << int(seconds * 1000).bit_length()) for seconds in durations)
            kind = CallKind(host, 80, method="GET", path=path, gateway=gateway, status=status)
            calls = RecordedCalls(kind, len(durations), self.now - SLOT, self.now, (*bounds,), (*bounds.values(),))
            self.routes.add(calls, self.now)

    def _row(self, proxy, way, protocol, service, version, calls):
        workload = service if service == "gateway" else f"{service}-{version}"
        host = host_of(proxy.service if way == SERVER else service)
        bounds = Counter(upper_bound(seconds * 1000) for _, seconds in calls)
        row = TrafficRow(
            way, protocol, workload, "default", version, host, True, times=(*bounds,), counts=(*bounds.values(),)
        )
        if protocol == "tcp":
            ended = len(calls) if self.connection_ends else 0
            reasons = ((self.connection_ends, ended),) if ended else ()
            waiting = self.waiting_connections
            return attrs.evolve(row, bytes=100, requests=ended, reasons=reasons, open=5 + waiting, waiting=waiting)
        statuses = Counter(status for status, _ in calls if status not in (101, 200))

        def count(condition):
            return sum(number for status, number in statuses.items() if condition(status))

        return attrs.evolve(
            row,
            requests=len(calls),
            errors=count(lambda status: status >= 500 or status == GIVEN_UP),
            rejected=count(lambda status: 400 <= status < 500),
            redirected=count(lambda status: 300 <= status < 400),
            reasons=tuple((str(status or "DC"), number) for status, number in statuses.items()),
        )


async def live_healthy(shop, hours):
    """Tenfold swings of the traffic, rolling updates, declared long polls, a rare slow report, and harmless clients.

    Visitors load pages, log in, and cancel searches. Others scan, crawl old links, and guess passwords.
    """
    shop.long_polls[host_of("web")] = ("/poll",)
    rng, shop.usual_failures, shop.retries_at_stock = shop.rng, 0.001, True

    def scan():
        return rng.choice(("/.env", "/wp-login.php", f"/{rng.randrange(10**6):x}.php"))

    def special_path(call):
        if call.path == "/poll":
            return 200, min(30.0, rng.expovariate(shop.rate / 30))
        if call.path == "/report":
            return 200, rng.uniform(5, 40)
        if call.path == "/search":
            # The page cancels a search when the visitor types on.
            return (GIVEN_UP, 0.2) if is_typing and rng.random() < 0.7 else (200, 0.4)
        if call.path.endswith("?wrong"):
            return 401 if call.path.startswith("/login") else 404, 0.0
        return None if call.path in PATHS + PAGE else (404, 0.0)

    def cold_start(call):
        return (200, rng.uniform(0.1, 0.6)) if call.at < call.instance.started + 20 else None

    shop.faults["web"].append(special_path)
    shop.faults["stock"] += [cold_start, lambda call: (503, 0.0) if call.instance is leaving else None]
    scanner, polls, reports = (("gateway", "web", path) for path in (scan, lambda: "/poll", lambda: "/report"))
    pages, searches = (("gateway", "web", path) for path in (lambda: PAGE, lambda: "/search"))
    guesser, crawler = (("gateway", "web", path) for path in (lambda: "/login?wrong", lambda: "/pictures/*?wrong"))
    level, leaving, old, is_typing = 1.0, None, [], False
    for step in range(int(hours * 180)):
        # The level changes slowly most of the time, and sometimes at once.
        jumps = rng.random() < 0.02
        level = rng.choice((0.0, 1.0)) if jumps else min(1.0, max(0.0, level + rng.gauss(0, 0.05)))
        shop.rate = 1.5 * 10**level
        # Without routes, a scanner that takes the place of the visitors looks like new 404s for their pages.
        if rng.random() < 0.03 and (shop.has_routes or not jumps):
            shop.clients[scanner] = rng.choice((0, 0, 2, 20))
        for client in (guesser, crawler):
            if rng.random() < 0.03:
                shop.clients[client] = rng.choice((0, 0, 0.5, 5))
        is_typing ^= rng.random() < 0.03
        shop.clients |= {pages: shop.rate / 20, searches: shop.rate / 10}
        shop.clients |= {polls: 0.7, reports: 0.5 if rng.random() < 0.01 else 0.003}
        if step % 90 == 45:
            old, version = shop.instances("stock"), f"v{step}"
        if old:
            shop.add("stock", version)
            leaving = old.pop()
            await shop.run(SLOT)
            shop.stop(leaving)
        await shop.run(20)
