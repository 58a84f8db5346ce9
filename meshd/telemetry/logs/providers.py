"""Access logs that Telemetry resources configure: a filter expression and one or more providers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby

import attrs

from meshd.protocol.snapshot.root import AccessLog, BothAccessLogs, LogTarget
from meshd.request.exchange import Exchange
from meshd.telemetry.attributes import FinishedExchange, vocabulary
from meshd.telemetry.cel.compiler import NoValue, Run, compile_cel
from meshd.telemetry.cel.parser import CelError
from meshd.telemetry.logs.formatter import AccessLogger, Renderer, compile_format
from meshd.telemetry.logs.writer import LogWriter
from meshd.telemetry.observers import Observe, ObserverContext, Read, Reader, is_server_side


@attrs.frozen(eq=False)
class _Target:
    """One destination of log lines."""

    render: Renderer
    append_later: Callable[..., None]
    condition: Run | None
    """The condition. None: all exchanges."""
    writer: LogWriter | None = None
    """The writer. None for a collector."""


def make_configured_log_observer(logs: BothAccessLogs, context: ObserverContext) -> Observe | Reader | None:
    """The observer for the logs that Telemetry resources configure; None when nothing is logged.

    Without a writer, only collectors receive logs.
    """
    client, server = (
        tuple(_target(each, context) for each in side if context.log_writer is not None or each.collector is not None)
        for side in (logs.client, logs.server)
    )
    if not client and not server:
        return None
    wall_clock = context.wall_clock
    if context.telemetry.mixer is None and all(target.writer is not None for target in (*client, *server)):
        readers = [_reader(side, wall_clock) for side in (client, server)]

        def read(exchanges: Iterator[Exchange], now: float) -> None:
            for inbound, group in groupby(exchanges, is_server_side):
                readers[inbound](group, now)

        return Reader(read)

    # Collectors need the exchanges soon, and lines of a rule of Istio 1.4 (Mixer) follow those of their requests.
    def observe(exchange: Exchange, now: float) -> None:
        wall = wall_clock()
        for target in server if is_server_side(exchange) else client:
            if target.condition is None or _evaluate_condition(target.condition, FinishedExchange(exchange, now, wall)):
                target.append_later(target.render, exchange, now, wall)

    return observe


def _reader(targets: tuple[_Target, ...], wall_clock: Callable[[], float]) -> Read:
    """The function that writes the logs of one side."""
    if len(targets) == 1 and targets[0].condition is None:
        (target,) = targets
        assert target.writer is not None
        return AccessLogger(target.render, target.writer, wall_clock).read

    def read(exchanges: Iterator[Exchange], now: float) -> None:
        epoch = wall_clock() - now
        for exchange in exchanges:
            ended = FinishedExchange(exchange, exchange.ended, epoch + exchange.ended)
            for target in targets:
                if target.writer is not None and (
                    target.condition is None or _evaluate_condition(target.condition, ended)
                ):
                    target.writer.append(target.render(*ended))

    return read


def _evaluate_condition(condition: Run, ended: FinishedExchange) -> bool:
    try:
        return condition(ended) is True
    except NoValue:
        # As in Envoy, a condition that cannot be evaluated is false.
        return False


def _target(target: LogTarget, context: ObserverContext) -> _Target:
    condition = _condition(target.condition, context)
    if target.chains:
        condition = partial(_in_chains, frozenset(target.chains), condition)
    if target.collector is not None:
        # Loaded here because few meshes have log collectors.
        from meshd.telemetry.collectors.logs import export_access_logs

        return _Target(*export_access_logs(target.collector, target.layout, context), condition)
    settings, writer = context.telemetry.access_log, context.log_writer
    assert writer is not None
    if target.encoding:
        settings = AccessLog(encoding=target.encoding, layout=target.layout)
    make = partial(compile_format, settings, omit_empty=target.omit_empty)
    render = context.kept.find(("access-log", settings, target.omit_empty), make)
    if target.path:
        path, target_writer = target.path, writer
        writer = context.kept.find(
            ("access-log-file", path), lambda: target_writer.for_file(path), lambda _: target_writer.close_file(path)
        )
    return _Target(render, writer.append_later, condition, writer)


def _in_chains(chains: frozenset[tuple[str, str]], condition: Run | None, ended: FinishedExchange) -> object:
    connection = ended.exchange.connection
    return (connection.listener, connection.chain) in chains and (condition is None or condition(ended))


def _condition(text: str, context: ObserverContext) -> Run | None:
    if not text:
        return None
    try:
        return compile_cel(text, vocabulary(context.telemetry.node))
    except CelError:
        # The resource already has a warning. An unnecessary line is better than a missing one.
        return None
