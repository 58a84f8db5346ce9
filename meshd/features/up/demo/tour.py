"""``meshd demo --check``: changes the running demo step by step, and checks each feature of the mesh with requests.

Each step changes something and waits for the effect, up to a time limit. After the last step, the command removes its
files from the store.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
import shutil
import signal
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import TypeVar

import attrs
import trio

from meshd.app.process.runtime import ProcessDependencies, expected_error
from meshd.control.discovery import console_secret
from meshd.disk import bounded
from meshd.durations import describe_duration
from meshd.errors import ConnectionLost, MeshdError
from meshd.features.up.demo.page import Hop
from meshd.features.up.demo.plan import HOST, TOUR_VICTIM, Plan, Workload
from meshd.features.up.demo.service import demo_client
from meshd.features.up.runner.children import Children
from meshd.features.up.runner.session import Report, wait_control_plane
from meshd.net.abc import Network
from meshd.net.access import OWNER_HEADER
from meshd.net.address import Address
from meshd.net.http.client import HttpClient
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.tls.connection import wrap_client
from meshd.protocol.messages.proxy import NodesResponse, read
from meshd.protocol.messages.rollouts import FAILED, PROMOTED, RolloutsResponse
from meshd.text import format_count

MAX_BODY_SIZE = 4 * 1024 * 1024
"""Maximum bytes of a page or a configuration dump."""
PAGE_TIMEOUT = 12.0
"""Seconds for a page. A page that waits twice for reviews needs six."""

_HOP = re.compile(
    r"<strong>([\w-]+)</strong> <code>(v\d)</code></td><td>(?:<code title=\"SHA-256 (\w*)\">([^<]+)</code>|none: plaintext)"
)
HANDSHAKE_INTERVAL = 0.2
"""Seconds between two checks of a certificate."""
EXPECTED_APPLY_TIME = 1.0
"""Seconds from a new file in the store to its effect on an idle machine. A busy machine takes longer."""
STEP_TIMEOUT = 60.0
"""Time limit in seconds for most steps. It is far above what a step needs, because the machine may be busy."""
ROTATION_TIMEOUT = 90.0
"""Seconds. Certificates of the tour are valid for 40 s and are renewed after half of it."""
ROLLOUT_TIMEOUT = 120.0
"""Seconds. Each of the two steps needs a report, which comes every 5 s."""
REQUESTS_PER_STATUS = 10
TOUR_TIMEOUT = 300.0
"""Time limit in seconds for all steps. They take under a minute on an idle machine."""
POLL_INTERVAL = 0.02
MIN_CORRECT_PAGES = 8
"""Number of correct pages in a row after which a change counts as complete."""
SAMPLE_PAGES = 180
CONCURRENT_PAGES = 6
MIN_SPLIT_PERCENT, MAX_SPLIT_PERCENT = 6, 36
"""The allowed range around 20 % for 180 random choices: about five standard deviations in both directions."""
MIN_TRAFFIC_REQUESTS = 40
"""Minimum number of requests for the result "none failed"."""
TRAFFIC_INTERVAL = 0.02
"""Seconds between the requests that run during a step."""
SLOW_TRAFFIC_INTERVAL = 0.15
"""The same while the tour waits for the renewal of a certificate, which takes many seconds."""

T = TypeVar("T")


@attrs.frozen
class Page:
    """The parsed content of a page."""

    status: int
    text: str = attrs.field(repr=False)
    seconds: float

    @property
    def is_complete(self) -> bool:
        """Whether details and reviews are both there."""
        return self.status == 200 and "Error fetching" not in self.text and 'id="reviews"' in self.text

    @property
    def reviews(self) -> str:
        """The workload of the reviews: ``reviews-v2``; "" without reviews."""
        match = re.search(r"served by <code>(reviews-v\d)</code>", self.text)
        return match[1] if match else ""

    @property
    def stars(self) -> str:
        """``none``, ``black``, ``red`` or ``unavailable``."""
        if "Ratings service is currently unavailable" in self.text:
            return "unavailable"
        match = re.search(r'class="rating (black|red)"', self.text)
        return match[1] if match else "none"

    @property
    def hops(self) -> tuple[Hop, ...]:
        """The workloads that responded, with the certificates that they received."""
        return tuple(
            Hop(service, version, caller or "", certificate or "")
            for service, version, certificate, caller in _HOP.findall(self.text)
        )


@attrs.frozen
class Visitor:
    """Sends requests. Errors are ``MeshdError``."""

    plan: Plan
    network: Network
    client: HttpClient

    @classmethod
    def make(cls, plan: Plan, deps: ProcessDependencies) -> Visitor:
        """A visitor that uses this network."""
        return cls(plan, deps.network, demo_client(deps))

    async def get(
        self, address: Address, path: str, *, authority: str = "", headers: tuple[tuple[bytes, bytes], ...] = ()
    ) -> tuple[int, str]:
        """Status and body.

        Raises:
            MeshdError: there is no response.
        """
        head = RequestHead(b"GET", path.encode(), (authority or str(address)).encode(), Headers.of(headers))
        with trio.move_on_after(PAGE_TIMEOUT):
            response = await self.client.send(address, head, max_body=MAX_BODY_SIZE)
            return response.status, response.body.decode("utf-8", "replace")
        raise ConnectionLost(f"no response from {address} within {PAGE_TIMEOUT:.0f} seconds")

    async def page(self) -> Page:
        """The product page."""
        started = trio.current_time()
        status, text = await self.get(self.plan.gateway, "/productpage")
        return Page(status, text, trio.current_time() - started)

    async def not_ready(self) -> list[str]:
        """The proxies that are not ready yet."""
        waiting = []
        for name, address in self.plan.admins.items():
            try:
                status, _ = await self.get(address, "/ready")
            except MeshdError:
                status = 0
            if status != 200:
                waiting.append(name)
        return waiting

    async def read_console(self, kind: type[T], name: str) -> T:
        """The message at ``/debug/NAME`` of the console."""
        control = await wait_control_plane(self.plan.runtime)
        owner = (OWNER_HEADER.encode(), console_secret(control.secret).encode())
        _, body = await self.get(Address(HOST, self.plan.console), f"/debug/{name}", headers=(owner,))
        return read(kind, body.encode())

    async def not_synced(self) -> list[str]:
        """The proxies whose application does not listen yet, or that do not know all other workloads."""
        nodes = (await self.read_console(NodesResponse, "nodes")).nodes
        return [node.name for node in nodes if not (node.healthy and node.status == "SYNCED")]

    async def get_as(self, caller: Workload, authority: str, path: str) -> tuple[int, str]:
        """The response that a workload would get from another one, through its own sidecar."""
        return await self.get(Address(HOST, caller.outbound), path, authority=authority)

    async def plain_text(self, workload: Workload) -> str:
        """Connect to a sidecar's inbound port without TLS: "" when it rejects this, else its response."""
        connection = await self.network.connect(Address(HOST, workload.inbound))
        try:
            with trio.move_on_after(PAGE_TIMEOUT):
                await connection.send(b"GET /health HTTP/1.1\r\nhost: %b\r\n\r\n" % workload.service.encode())
                return (await connection.receive()).decode("latin-1")
        except MeshdError:
            return ""
        finally:
            connection.close()
        raise ConnectionLost("neither a response nor a rejection")

    async def certificate(self, workload: Workload) -> str:
        """SHA-256 of the certificate that a sidecar shows to new clients.

        This client has no certificate, so the sidecar closes the connection. But it has already sent its own
        certificate.
        """
        # This connection only reads the certificate and verifies nothing.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.set_alpn_protocols(["istio-http/1.1"])
        der = b""

        def keep_certificate(tls: ssl.SSLObject) -> str:
            nonlocal der
            der = tls.getpeercert(binary_form=True) or b""
            return ""

        connection = await self.network.connect(Address(HOST, workload.inbound))
        try:
            with trio.move_on_after(PAGE_TIMEOUT):
                await wrap_client(connection, context, verify=keep_certificate)
                return hashlib.sha256(der).hexdigest()
        finally:
            connection.close()
        raise ConnectionLost(f"the TLS handshake with {workload.name}'s sidecar failed")


class FeatureCheckFailed(MeshdError):
    """A step of the tour did not have the expected result."""


@attrs.define
class Traffic:
    """Requests during a step: their number, and the failures."""

    pause: float
    """Seconds between two requests."""
    sent: int = 0
    failures: list[str] = attrs.field(factory=list)

    def verdict(self) -> str:
        """The result for the output.

        Raises:
            FeatureCheckFailed: a request failed.
        """
        if self.failures:
            raise FeatureCheckFailed(
                f"{len(self.failures)} of {self.sent} requests failed, the first: {self.failures[0]}"
            )
        return f"{self.sent} requests in the meantime, none failed"


@attrs.frozen
class Tour:
    """The steps. Each one returns its result, or raises ``FeatureCheckFailed``."""

    plan: Plan
    children: Children
    visitor: Visitor

    def steps(self) -> tuple[tuple[str, Callable[[], Awaitable[str]]], ...]:
        """Title and function of each step, in order."""
        return (
            ("mutual TLS on every hop", self.mutual_tls),
            ("plaintext is refused", self.plain_text),
            ("load balancing across versions", self.turns),
            ("a route change", self.route),
            ("a weighted route", self.weights),
            ("a canary release", self.rollout),
            ("an injected abort", self.abort),
            ("an injected delay", self.delay),
            ("an authorization policy", self.deny),
            ("a sidecar is killed under traffic", self.sidecar),
            ("the control plane is killed under traffic", self.control),
            ("certificates are renewed under traffic", self.rotation),
        )

    async def mutual_tls(self) -> str:
        page = await self._wait_page(lambda page: len(page.hops) == 4, "a page with four hops")
        for hop in page.hops:
            if not (hop.caller and hop.certificate):
                raise FeatureCheckFailed(f"{hop.service} was called without a certificate")
        return "".join(
            f"\n      {hop.service + '-' + hop.version:<15} saw {hop.caller}  {hop.certificate[:12]}"
            for hop in page.hops
        )

    async def plain_text(self) -> str:
        response = await self.visitor.plain_text(self.plan.workload("ratings-v1"))
        if response:
            raise FeatureCheckFailed(f"the ratings sidecar responded: {response.splitlines()[0]}")
        return "the ratings sidecar closed the connection"

    async def turns(self) -> str:
        seen: Counter[str] = Counter()
        with trio.move_on_after(STEP_TIMEOUT):
            while len(seen) < 3:
                seen[(await self.visitor.page()).reviews] += 1
        if set(seen) != {"reviews-v1", "reviews-v2", "reviews-v3"}:
            raise FeatureCheckFailed(f"only {', '.join(sorted(seen))} responded")
        return ", ".join(f"{name} {count}x" for name, count in sorted(seen.items()))

    async def route(self) -> str:
        with self._in_store("reviews-v3.yaml"):
            elapsed = await self._time_change(lambda page: page.reviews == "reviews-v3" and page.stars == "red")
            return f"red stars for all users after {elapsed}"

    async def weights(self) -> str:
        seen: Counter[str] = Counter()

        async def count_page() -> None:
            seen[(await self.visitor.page()).reviews] += 1

        with self._in_store("reviews-80-20.yaml"):
            await self._wait_stable(lambda page: page.reviews in {"reviews-v1", "reviews-v2"}, "the weighted route")
            for _ in range(SAMPLE_PAGES // CONCURRENT_PAGES):
                # An error of one page fails the step.
                async with trio.open_nursery() as pages_nursery:
                    for _ in range(CONCURRENT_PAGES):
                        pages_nursery.start_soon(count_page)
        percent = round(100 * seen["reviews-v2"] / SAMPLE_PAGES)
        if set(seen) != {"reviews-v1", "reviews-v2"} or not MIN_SPLIT_PERCENT <= percent <= MAX_SPLIT_PERCENT:
            raise FeatureCheckFailed(f"expected an 80/20 split of {SAMPLE_PAGES} pages, got {dict(seen)}")
        return f"{percent} % of {SAMPLE_PAGES} pages came from v2, whose weight is 20 %"

    async def rollout(self) -> str:
        productpage = self.plan.workload("productpage-v1")
        with self._in_store("details-rollout.yaml"), trio.move_on_after(ROLLOUT_TIMEOUT):
            while True:
                for _ in range(REQUESTS_PER_STATUS):
                    await self.visitor.get_as(productpage, "details:9080", "/details/0")
                    await trio.sleep(TRAFFIC_INTERVAL)
                for row in (await self.visitor.read_console(RolloutsResponse, "rollouts")).rollouts:
                    if row.phase == FAILED:
                        raise FeatureCheckFailed(row.message)
                    if row.phase == PROMOTED:
                        return f"details {row.message}"
        raise FeatureCheckFailed(f"details v2 was not promoted within {ROLLOUT_TIMEOUT:.0f} s")

    async def abort(self) -> str:
        async with self._stable_start():
            with self._in_store("ratings-abort.yaml"):
                elapsed = await self._time_change(lambda page: page.stars == "unavailable" and page.is_complete)
                return f"reviews without ratings after {elapsed}; the rest of the page still works"

    async def delay(self) -> str:
        async with self._stable_start():
            with self._in_store("ratings-delay.yaml"):
                page = await self._wait_page(lambda page: page.seconds >= 1.5, "a slow page")
                if page.stars != "red":
                    raise FeatureCheckFailed(f"expected red stars on the slow page, got {page.stars}")
                return f"the page took {page.seconds:.1f} s, and came with red stars"

    async def deny(self) -> str:
        productpage, reviews = self.plan.workload("productpage-v1"), self.plan.workload("reviews-v3")

        async def fetch(caller: Workload) -> tuple[int, str]:
            return await self.visitor.get_as(caller, "ratings:9080", "/ratings/0")

        async with self._stable_start():
            # Only reviews calls ratings. Other policies in the store may refuse this request of productpage.
            usual, _ = await fetch(productpage)
            with self._in_store("ratings-deny.yaml"):
                elapsed = await self._time_change(lambda page: page.stars == "unavailable")
                (other, _), (status, text) = await fetch(productpage), await fetch(reviews)
        if (other, status) != (usual, 403):
            raise FeatureCheckFailed(f"productpage got {other} (expected {usual}), reviews {status} (expected 403)")
        return f"after {elapsed} reviews gets 403 {text.strip()!r}, productpage {other} as before"

    async def sidecar(self) -> str:
        async with self._traffic() as traffic:
            old_pid = await self._kill(TOUR_VICTIM)
            await self._wait_page(lambda page: page.reviews == "reviews-v2", "a response from reviews-v2")
        return f"SIGKILL to {old_pid}; reviews-v2 is back; {traffic.verdict()}"

    async def control(self) -> str:
        async with self._traffic() as traffic:
            old_pid = await self._kill("control")
            with self._in_store("reviews-v3.yaml"):
                started = trio.current_time()
                await self._wait_stable(lambda page: page.reviews == "reviews-v3", "the change after the restart")
                elapsed = trio.current_time() - started
        return f"SIGKILL to {old_pid}; a change was live {elapsed:.1f} s after the restart; {traffic.verdict()}"

    async def rotation(self) -> str:
        # New connections get the new certificate. Existing ones keep the old one.
        productpage = self.plan.workload("productpage-v1")
        before = current = await self.visitor.certificate(productpage)
        async with self._traffic() as traffic:
            traffic.pause = SLOW_TRAFFIC_INTERVAL
            with trio.move_on_after(ROTATION_TIMEOUT):
                while current == before:
                    await trio.sleep(HANDSHAKE_INTERVAL)
                    current = await self.visitor.certificate(productpage)
            traffic.pause, sent_before = TRAFFIC_INTERVAL, traffic.sent
            while traffic.sent < sent_before + MIN_TRAFFIC_REQUESTS // 2:
                await trio.sleep(TRAFFIC_INTERVAL)
        if current == before:
            raise FeatureCheckFailed(f"productpage still shows {before[:12]} after {ROTATION_TIMEOUT:.0f} s")
        return f"productpage showed {before[:12]}, now {current[:12]}; {traffic.verdict()}"

    @contextlib.contextmanager
    def _in_store(self, name: str) -> Iterator[None]:
        """Copies an example file into the store within the block."""
        target = self.plan.store / name
        if target.exists() and bounded.read_file(target) != (self.plan.examples / name).read_bytes():
            raise FeatureCheckFailed(f"the check would replace your file {target}: move it, or use another --dir")
        shutil.copyfile(self.plan.examples / name, target)
        try:
            yield
        finally:
            target.unlink(missing_ok=True)

    @contextlib.asynccontextmanager
    async def _stable_start(self) -> AsyncIterator[None]:
        """Wait until all pages come from version 3, without delays and errors, as a start for the next change."""
        with self._in_store("reviews-v3.yaml"):
            await self._wait_stable(lambda page: page.stars == "red" and page.seconds < 1, "a fast page with red stars")
            yield

    async def _wait_page(self, is_expected: Callable[[Page], bool], subject: str) -> Page:
        with trio.move_on_after(STEP_TIMEOUT):
            while True:
                page = await self.visitor.page()
                if is_expected(page):
                    return page
                await trio.sleep(POLL_INTERVAL)
        raise FeatureCheckFailed(f"timed out after {STEP_TIMEOUT:.0f} s waiting for {subject}")

    async def _wait_stable(self, is_expected: Callable[[Page], bool], subject: str) -> float:
        """The time (trio's clock) of the first of several correct pages in a row."""
        correct_pages, first = 0, 0.0
        with trio.move_on_after(STEP_TIMEOUT):
            while correct_pages < MIN_CORRECT_PAGES:
                if is_expected(await self.visitor.page()):
                    first = first if correct_pages else trio.current_time()
                    correct_pages += 1
                else:
                    correct_pages = 0
                    await trio.sleep(POLL_INTERVAL)
            return first
        raise FeatureCheckFailed(f"timed out after {STEP_TIMEOUT:.0f} s waiting for {subject}")

    async def _time_change(self, is_expected: Callable[[Page], bool]) -> str:
        """The time from now until every page is correct, as text."""
        started = trio.current_time()
        elapsed = max(0.0, await self._wait_stable(is_expected, "the change") - started)
        if elapsed > EXPECTED_APPLY_TIME:
            return f"{describe_duration(elapsed)} (an idle machine needs less than {EXPECTED_APPLY_TIME:.0f} s)"
        return describe_duration(elapsed)

    async def _kill(self, name: str) -> int:
        """Kill a process, and wait for its successor. Returns the old process ID."""
        old_pid = self.children.pid(name)
        self.children.signal(name, signal.SIGKILL)
        with trio.move_on_after(STEP_TIMEOUT):
            while self.children.pid(name) == old_pid or not self.children.is_alive(name):
                await trio.sleep(POLL_INTERVAL)
            return old_pid
        raise FeatureCheckFailed(f"{name} was not restarted")

    @contextlib.asynccontextmanager
    async def _traffic(self) -> AsyncIterator[Traffic]:
        """Send regular requests for the page within the block. The record is complete afterwards."""
        traffic = Traffic(TRAFFIC_INTERVAL)
        # The loop raises only bugs.
        async with trio.open_nursery() as traffic_nursery:
            traffic_nursery.start_soon(self._send_traffic, traffic)
            yield traffic
            while traffic.sent < MIN_TRAFFIC_REQUESTS:
                await trio.sleep(POLL_INTERVAL)
            traffic_nursery.cancel_scope.cancel()

    async def _send_traffic(self, traffic: Traffic) -> None:
        while True:
            try:
                page = await self.visitor.page()
            except MeshdError as error:
                traffic.failures.append(str(error))
            else:
                if not page.is_complete:
                    traffic.failures.append(f"status {page.status}, the page is not complete")
            traffic.sent += 1
            await trio.sleep(traffic.pause)


async def run_feature_checks(plan: Plan, children: Children, visitor: Visitor, report: Report, elapsed: float) -> int:
    """Run the tour.

    Args:
        plan: The processes.
        children: The running processes. Some steps kill one.
        visitor: Sends the requests.
        report: Prints a line.
        elapsed: Seconds until the demo was ready.

    Returns:
        0 when all steps had the expected result, else 1.
    """
    started = trio.current_time()
    report(f"ok    the first page, {elapsed:.1f} s after the start")
    failed = 0
    done = 0
    tour = Tour(plan, children, visitor)
    steps = tour.steps()
    with trio.move_on_after(TOUR_TIMEOUT):
        for title, step in steps:
            failed += not await _run_step(title, step, report)
            done += 1
    if done < len(steps):
        failed += 1
        report(f"FAIL  {steps[done][0]}: the tour took longer than {TOUR_TIMEOUT:.0f} s")
    result = f"{format_count(failed, 'step')} failed" if failed else "All steps passed"
    report(f"{result}, in {trio.current_time() - started + elapsed:.0f} s.")
    return 1 if failed else 0


async def _run_step(title: str, step: Callable[[], Awaitable[str]], report: Report) -> bool:
    """Run a step, print its result, and return whether it has passed."""
    try:
        report(f"ok    {title}: {await step()}")
    except* MeshdError as group:
        # A step with requests in the background fails inside a nursery.
        report(f"FAIL  {title}: {expected_error(group)}")
    else:
        return True
    return False
