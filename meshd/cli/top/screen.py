"""``meshd top``: shows the service graph on the terminal and updates it until the user quits."""

from __future__ import annotations

import gc
import os
import shutil
import signal
import sys
import termios
import time
import tty
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

import attrs
import trio

from meshd import streams
from meshd.cli.clients.runner import open_client
from meshd.cli.graph.client import filter_graph, graph_query, instance_problems, no_calls_message, node_ids_by_name
from meshd.cli.graph.text import TCP_WAIT_NOTE, edge_table, format_rate, format_share, load_table
from meshd.cli.top.load import ORDERS
from meshd.errors import MeshdError
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Service
from meshd.protocol.messages.operator import GraphEdge, GraphResponse, Load
from meshd.text import format_count, printable

ORDER_KEYS = {order[0]: order for order in ORDERS}
"""The first letter of an order is its key."""


@attrs.frozen
class Ranking:
    """The workloads and edges with traffic, in order."""

    loads: tuple[Load, ...]
    edges: tuple[GraphEdge, ...]
    names: tuple[str, ...] = ()
    """The selected names; empty means all."""

    @classmethod
    def of(cls, graph: GraphResponse, names: tuple[str, ...], order: str) -> Ranking:
        """``names``: see ``filter_graph``; ``order``: one of ``ORDERS``."""
        sort_key, selected = ORDERS[order], node_ids_by_name(graph, names)
        busy = [load for load in graph.loads if load.rate and (load.id in selected or not names)]
        busy.sort(key=sort_key, reverse=True)
        edges = sorted((edge for edge in filter_graph(graph, names).edges if edge.rate), key=sort_key, reverse=True)
        return cls(tuple(busy), tuple(edges), names)


def page_lines(graph: GraphResponse, ranking: Ranking, width: int, height: int | None = None) -> list[str]:
    """The rows for workloads, then for edges, as many as fit."""
    if not ranking.edges:
        return [no_calls_message(graph, ranking.names)]
    lower = edge_table(graph, ranking.edges, width)
    if not ranking.loads:
        # The named workloads only call others.
        return lower[:height]
    upper = load_table(graph, ranking.loads, width)
    notes = [TCP_WAIT_NOTE[:width]] if any(load.has_tcp_calls for load in ranking.loads) else []
    if height is not None:
        # Each part gets half of the lines, and the unused lines of the other part.
        room = max(height - 1 - len(notes), 4)
        first = min(len(upper), max(room // 2, room - len(lower)))
        upper, lower = upper[:first], lower[: room - first]
    return [*upper, *notes, "", *lower]


def header_lines(graph: GraphResponse, order: str, time_text: str, problem: str) -> list[str]:
    """The time, the totals, the keys, and the reason if the data is old."""
    total = sum(edge.rate for edge in graph.edges)
    failed = sum(edge.rate * edge.errors for edge in graph.edges) / total if total else 0.0
    refused = sum(edge.rate * edge.refused for edge in graph.edges) / total if total else 0.0
    refusals = f", {format_share(refused)} refused" if refused else ""
    keys = "  ".join(f"{key}: {name}" for key, name in ORDER_KEYS.items() if name != order)
    states = Counter(summary.text for summary in instance_problems(graph))
    problems = "".join(f"; {text}: {format_count(count, 'workload')}" for text, count in states.items())
    traffic = f"{format_rate(total)} requests/s, {format_share(failed) if failed else 'none'} failed{refusals},"
    return [
        f"{time_text}  {traffic if total else 'no requests'} in the last {graph.seconds:.0f} s{problems}",
        problem or f"sorted by {order}  {keys}  q: quit",
        "; ".join(graph.gaps),
    ]


def ranking_json(graph: GraphResponse, ranking: Ranking) -> dict[str, Any]:
    """The same data for programs."""
    edges = [{name: value for name, value in attrs.asdict(edge).items() if name != "minutes"} for edge in ranking.edges]
    return {
        "at": graph.at,
        "seconds": graph.seconds,
        "workloads": [attrs.asdict(load) for load in ranking.loads],
        "edges": edges,
        "gaps": list(graph.gaps),
    }


ENTER_SCREEN: Final = "\x1b[?1049h\x1b[?25l"
"""The alternate screen, without a cursor (xterm's private modes 1049 and 25)."""
LEAVE_SCREEN: Final = "\x1b[?25h\x1b[?1049l"
_HOME: Final = "\x1b[H"
_REST_OF_LINE: Final = "\x1b[K"
_REST_OF_SCREEN: Final = "\x1b[J"


@contextmanager
def alternate_screen() -> Iterator[None]:
    """Within the block, keys are read one by one, and the output uses a separate screen."""
    keyboard = sys.stdin.fileno() if sys.stdin is not None and sys.stdin.isatty() else None
    original_mode = termios.tcgetattr(keyboard) if keyboard is not None else None
    try:
        if keyboard is not None:
            # Ctrl-C keeps its meaning. Ctrl-Z would leave a shell on this screen.
            tty.setcbreak(keyboard)
            mode = termios.tcgetattr(keyboard)
            mode[6][termios.VSUSP] = b"\0"
            termios.tcsetattr(keyboard, termios.TCSANOW, mode)
        sys.stdout.write(ENTER_SCREEN)
        yield
    finally:
        if keyboard is not None and original_mode is not None:
            # The terminal may be closed.
            with suppress(termios.error):
                termios.tcsetattr(keyboard, termios.TCSANOW, original_mode)
        sys.stdout.write(LEAVE_SCREEN)
        sys.stdout.flush()


def draw(lines: Sequence[str], height: int) -> None:
    """Write a page over the old one, without flicker."""
    text = f"{_REST_OF_LINE}\n".join(lines[: max(height, 1)])
    sys.stdout.write(f"{_HOME}{text}{_REST_OF_LINE}{_REST_OF_SCREEN}")
    sys.stdout.flush()


async def cancel_on_signal(
    stop: trio.CancelScope, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Cancel when the process gets a signal, so that the terminal is restored.

    Start this before the terminal changes.
    """
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGHUP) as signals:
        task_status.started()
        async for _ in signals:
            stop.cancel()


async def read_key_presses(on_key: Callable[[str], None]) -> None:
    """Pass each key on, until the terminal is closed or the task is cancelled."""
    if sys.stdin is None or not sys.stdin.isatty():
        return
    keyboard = sys.stdin.fileno()
    while True:
        await trio.lowlevel.wait_readable(keyboard)
        keys = b"" if streams.has_hung_up(keyboard) else os.read(keyboard, 64)
        if not keys:
            return
        # An arrow key sends several bytes that begin with an escape. Their letters are not commands.
        for key in "" if keys.startswith(b"\x1b") else keys.decode("utf-8", "ignore"):
            on_key(key)


REFRESH_INTERVAL = 2.0
"""Seconds between two updates."""


@attrs.define(eq=False)
class Top:
    """The page and its settings."""

    graph: GraphResponse
    names: tuple[str, ...]
    """The selected workloads; empty means all."""
    seconds: float
    order: str
    _problem: str = attrs.field(default="", init=False)
    """Why there is no newer data."""

    def show(self) -> None:
        """Draw the page. The size of the terminal may have changed."""
        width, height = shutil.get_terminal_size()
        time_text = time.strftime("%H:%M:%S", time.localtime(self.graph.at))
        header = [line[:width] for line in header_lines(self.graph, self.order, time_text, self._problem)]
        ranking = Ranking.of(self.graph, self.names, self.order)
        draw([*header, *page_lines(self.graph, ranking, width, height - len(header))], height)

    def press(self, key: str, stop: trio.CancelScope) -> None:
        """Handle a key."""
        if key.lower() == "q":
            stop.cancel()
        elif order := ORDER_KEYS.get(key.lower()):
            self.order = order
            self.show()

    async def refresh(self, client: ServiceClient) -> None:
        """Get new data. If this fails, the old data stays."""
        try:
            self.graph = await client.fetch_json(GraphResponse, graph_query(self.seconds))
        except MeshdError as error:
            self._problem = printable(str(error))
        else:
            self._problem = ""


async def watch(service: Service, top: Top) -> None:
    """Show the page until the user presses ``q``."""
    # Failed requests leave garbage, and the page can stay open for days.
    gc.enable()
    # Old pages are not worth waiting for.
    streams.limit_exit_wait()
    # The end of one task ends the command.
    async with open_client(service) as client, trio.open_nursery() as top_nursery:
        await top_nursery.start(cancel_on_signal, top_nursery.cancel_scope)
        with alternate_screen():
            top_nursery.start_soon(read_key_presses, partial(top.press, stop=top_nursery.cancel_scope))
            while not streams.is_closed():
                top.show()
                await trio.sleep(REFRESH_INTERVAL)
                await top.refresh(client)
            top_nursery.cancel_scope.cancel()
