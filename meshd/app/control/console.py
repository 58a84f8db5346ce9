"""The requests that only the console's pages send."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from meshd.analysis.analyzers.registry import CODES
from meshd.analysis.sites.view import KINDS, sites_view
from meshd.config.model.mesh import Mesh
from meshd.control.api.context import ApiContext, ExplanationSource, ListNodes
from meshd.control.api.requests import Refusal
from meshd.control.api.server import ControlApi
from meshd.control.instances.summary import summarize
from meshd.control.store.plan import ChangeNotPossible
from meshd.protocol.messages.operator import ObjectRow, ObjectsRequest

Query = Mapping[str, str]


def console_handlers(context: ApiContext, api: ControlApi) -> Mapping[str, Callable[[Query], Awaitable[bytes]]]:
    """The handlers by path."""
    return {
        "/debug/service": partial(describe_service, context.explainer, api.list_nodes),
        "/debug/sites": partial(list_sites, context, api),
        "/debug/advice": finding_help,
    }


async def describe_service(explainer: Callable[[], ExplanationSource], list_nodes: ListNodes, query: Query) -> bytes:
    """The configuration of one service or gateway."""
    host = query.get("host", "")
    if not host:
        raise Refusal(400, "bad_request", "which service?", hint="add ?host=reviews.default.svc.cluster.local")
    return await explainer().describe_service(host, query.get("namespace", ""), list_nodes)


async def list_sites(context: ApiContext, api: ControlApi, _: Query) -> bytes:
    """The published sites, from the same resources that ``meshd publish`` asks for."""
    changes = api.operator_handlers.changes
    resources: list[ObjectRow] = []
    try:
        for kind in KINDS:
            response = await changes.list_objects(ObjectsRequest(kind, texts=True), for_sites=True)
            resources += response.objects
    except ChangeNotPossible as error:
        hint = "list them by namespace with `meshd get`"
        raise Refusal(400, error.code, "the routes of this mesh are too large for one page", hint=hint) from error
    nodes = await api.list_nodes()
    # The inventory knows nothing about the other services, such as those with static endpoints.
    inventory = context.inventory
    hosts = {*inventory.gone(), *(host for each in inventory.all() if each.is_present for host in each.services)}
    summaries = [summarize(host, inventory.of(host)) for host in hosts]
    mesh = context.publisher.mesh
    services = mesh.by_host if isinstance(mesh, Mesh) else None
    orders, now = context.ordered.all_rows(), context.wall_clock()
    build_view = partial(sites_view, resources, nodes, orders, now, summaries, services=services)
    return json.dumps(await changes.changer.deps.work(build_view)).encode()


async def finding_help(_: Query) -> bytes:
    """The meaning of each finding code, and how to fix it."""
    codes = {code: {"name": each.name, "meaning": each.meaning, "remedy": each.hint} for code, each in CODES.items()}
    return json.dumps(codes).encode()
