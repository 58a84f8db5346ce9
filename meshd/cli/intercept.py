"""``meshd intercept``."""

from __future__ import annotations

import re
import string
from typing import Annotated, Final
from urllib.parse import quote

import typer

from meshd.app.settings import ControlAccess, ServiceBind
from meshd.cli.options import parsers
from meshd.errors import MeshdError
from meshd.net.address import Address

_TARGET: Final = re.compile(
    r"([\w-]{1,63})(?:\.([\w-]{1,63})(?:\.svc(?:\.cluster\.local)?)?)?(?::([0-9]{1,5}))?", re.ASCII
)
_MAX_PORT: Final = 65535


def intercept(
    service: Annotated[
        str,
        typer.Argument(
            metavar="SERVICE[.NAMESPACE][:PORT]",
            help="The service. In Compose, the namespace is the project. Without a port, all its HTTP ports count.",
        ),
    ],
    command: Annotated[
        list[str], typer.Argument(metavar="-- COMMAND...", help="The command that starts your version of it.")
    ],
    *,
    upstream: Annotated[
        Address | None,
        typer.Option(
            "--upstream",
            parser=parsers.address,
            metavar="[HOST]:PORT",
            help="The address at which the command listens.",
            show_default="found by the sidecar",
        ),
    ] = None,
    bind: Annotated[
        list[ServiceBind] | None,
        typer.Option(
            "--bind",
            parser=parsers.service_bind,
            metavar="SERVICE:PORT=ADDR",
            help="Forward a local port to a service of the namespace, such as its database (repeatable).",
        ),
    ] = None,
    path: Annotated[
        list[str] | None,
        typer.Option(
            "--path",
            metavar="PATH",
            help="Also take all requests below this path that have no mark, such as webhooks (repeatable).",
        ),
    ] = None,
    new_mark: Annotated[
        bool,
        typer.Option("--new-mark", help="Replace your mark for this service. Earlier links and headers stop working."),
    ] = False,
    control: Annotated[
        str,
        typer.Option(
            "--control",
            parser=parsers.control_urls,
            metavar="URL",
            help="The control plane, as https://HOST:15012. To choose the addresses of its replicas, list all with commas.",
            show_default="yours on this machine, else that of the last `meshd login`",
        ),
    ] = "",
) -> None:
    """Run a local process in the place of a service, for marked requests or one path.

    It prints a header and a link. Requests with this header, and those of a browser that has opened the link, go to your
    process. All others go to the real service, unless --path takes them. The process has the service's identity, and calls the other services of
    the namespace at $MESH_NAME_URL. The intercept ends with the process, whose exit code it returns.

    The namespace or the service must have the label meshd.dev/intercept: "true", and a gateway must accept tunnels.

    Example: meshd intercept api.staging -- flask run
    """
    target = _TARGET.fullmatch(service)
    if target is None or int(target[3] or 0) > _MAX_PORT:
        raise typer.BadParameter(f"{service[:80]!r} is not a service: write it as api, api.staging or api.staging:8080")
    if upstream is not None and not upstream.port:
        raise typer.BadParameter("the port of an application cannot be 0", param_hint="--upstream")
    from meshd.app.proxy.command import check_program
    from meshd.app.proxy.intercept import InterceptSettings, run
    from meshd.cli.clients.control import api_service, query_control_plane, require_access
    from meshd.protocol.messages.intercepts import InterceptPlan, InterceptRequest

    check_program(command[0])
    # Compose allows capital letters and underscores in names, which the mesh replaces.
    name, namespace = (each.lower().replace("_", "-") for each in (target[1], target[2] or "default"))
    request = InterceptRequest(name, namespace, int(target[3] or 0), _normalize_paths(path or []))
    access = require_access(control.partition(",")[0], fallback_hint="use `meshd run` for a mesh on this machine")
    plan = query_control_plane(api_service(access), InterceptPlan, "intercept", request, make_error=MeshdError)
    # The sidecars of the service may get their configuration from any of them.
    urls = control if "," in control else ",".join((access.url, *(f"https://{each}" for each in plan.control_planes)))
    settings = InterceptSettings(
        request,
        plan,
        ControlAccess(urls, access.secret, access.bundle),
        upstream=Address(upstream.host or "127.0.0.1", upstream.port) if upstream else None,
        binds=tuple(bind or ()),
    )
    raise typer.Exit(run(settings, command, new_mark=new_mark))


def _normalize_paths(texts: list[str]) -> tuple[str, ...]:
    """The paths in the form that proxies compare."""
    from meshd.net.http.paths import normalizer
    from meshd.protocol.messages.intercepts import MAX_PATH_LENGTH, MAX_PATHS

    normalize = normalizer("DECODE_AND_MERGE_SLASHES")
    paths = []
    for text in texts:
        if not text.startswith("/") or re.search(r"[?#*]|%00", text):
            problem = f"{text[:80]!r} is not a path: write it as /api/webhooks, without a host, a query or a wildcard"
            raise typer.BadParameter(problem, param_hint="--path")
        encoded = quote(text, safe=string.punctuation, errors="surrogateescape")
        paths.append(normalize(encoded.encode()).decode().rstrip("/") or "/")
    if len(paths) > MAX_PATHS or any(len(path) > MAX_PATH_LENGTH for path in paths):
        raise typer.BadParameter(f"the limit is {MAX_PATHS} paths of {MAX_PATH_LENGTH} characters", param_hint="--path")
    return tuple(dict.fromkeys(paths))
