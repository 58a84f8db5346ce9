"""The table of all commands of ``meshd``. The module of a command is loaded only when that command runs.

To load the flags of all commands takes longer than the start of a sidecar.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Iterator, Mapping
from importlib import import_module
from typing import Annotated, Any, Final, NamedTuple

import typer

from meshd import __version__
from meshd.app.process import journal
from meshd.cli.classes import Command, Group, variable_name, variables_of
from meshd.cli.options import empty
from meshd.cli.variables import warnings_for
from meshd.errors import WRONG_USAGE
from meshd.features import FEATURES
from meshd.text import similar_names


class Entry(NamedTuple):
    """A command in the table."""

    target: str
    """The module and the function that implement it (``app``: a group of commands)."""
    about: str
    """What it does. It fits into one line of ``meshd --help`` on a terminal with 80 columns."""


_CORE_GROUPS: Final[Mapping[str, Mapping[str, Entry]]] = {
    "Run a mesh": {
        "init": Entry("init:init", "Write a starter configuration"),
        "control": Entry("control:control", "Run the control plane"),
        "join": Entry("join.command:join", "Add this machine to a mesh"),
        "sidecar": Entry("sidecar:sidecar", "Run a sidecar proxy for one service"),
        "run": Entry("run:run_application", "Run an application together with its sidecar"),
        "intercept": Entry("intercept:intercept", "Run a local process in the place of a service"),
        "gateway": Entry("gateway:gateway", "Run an ingress or egress gateway"),
        "agent": Entry("agent:agent", "Run the node agent (SPIFFE Workload API)"),
        "reload": Entry("reload:reload", "Reload a process's files, and show their errors"),
        "backup": Entry("backup:backup", "Save the CA and the configuration in one file"),
        "restore": Entry("backup:restore", "Restore a backup"),
        "capture": Entry("capture.command:app", "Redirect traffic to the sidecar with iptables"),
    },
    "Configure a mesh": {
        "apply": Entry("config.command:apply", "Create or update resources from files"),
        "publish": Entry("publish.command:publish", "Publish a service at a host, with HTTPS"),
        "unpublish": Entry("publish.command:unpublish", "Remove a published host or path"),
        "external": Entry("external.command:app", "Let services call an external API, with its key"),
        "get": Entry("config.command:get", "List resources, or print them as YAML"),
        "edit": Entry("config.command:edit", "Edit a resource in your editor"),
        "delete": Entry("config.command:delete", "Delete resources"),
        "diff": Entry("config.command:diff", "Compare files with the live configuration"),
        "history": Entry("config.command:history", "Show who changed what, and when"),
        "rollback": Entry("config.command:rollback", "Roll back to an earlier version"),
        "accept-loss": Entry("accept_loss:accept_loss", "Remove the resources that a store has lost"),
        "wait": Entry("config.command:wait", "Wait until the proxies run a version"),
        "analyze": Entry("analyze.command:analyze", "Find problems in the configuration"),
        "propose": Entry("propose.command:app", "Generate policies from recorded traffic"),
        "test": Entry("test:run_tests", "Test a configuration with simulated requests"),
        "schema": Entry("schema.command:schema", "Print a JSON Schema of all kinds, for editors"),
    },
    "Observe a mesh": {
        "check": Entry("check.command:check", "Check the mesh's health, and suggest fixes"),
        "proxy-status": Entry("proxy_status.command:proxy_status", "List the proxies and their state"),
        "proxy-config": Entry("proxy_config.command:proxy_config", "Show a proxy's configuration"),
        "describe": Entry("describe:describe", "Show a service's routes and policies"),
        "explain": Entry("explain.command:explain", "Explain what the mesh does with a request"),
        "why": Entry("why.command:why", "Explain what happened to a past request"),
        "tap": Entry("tap.command:tap", "Watch live requests"),
        "top": Entry("top.command:top", "Show the busiest, slowest or failing workloads"),
        "graph": Entry("graph.command:graph", "Show the service graph"),
        "prometheus": Entry("prometheus.command:prometheus", "Configure Prometheus, with alert rules"),
        "notify": Entry("notify:app", "Send a test message to the chat webhook"),
        "quota": Entry("quota:quota", "Show quota usage by consumer"),
        "forget": Entry("forget:forget", "Remove services and proxies that will not return"),
    },
    "Secure a mesh": {
        "token": Entry("token.command:app", "Create, list and revoke join tokens"),
        "operator": Entry("operator.command:app", "Manage operator credentials and roles"),
        "login": Entry("login.command:login", "Log in to a control plane on another machine"),
        "logout": Entry("login.command:logout", "Delete the stored credential"),
        "password": Entry("password:password", "Hash a password for basic authentication"),
        "cert": Entry("cert.command:app", "Show, verify, fetch and ban certificates"),
        "ca": Entry("ca.command:app", "Show and rotate the CA"),
    },
    "Other commands": {
        "inject": Entry("inject.command:inject", "Inject sidecars into Kubernetes manifests"),
        "create-remote-secret": Entry(
            "remote_secret:create_remote_secret", "Give other Kubernetes clusters access to this one"
        ),
        "state": Entry("state:app", "Copy shared state to or from etcd or Kubernetes"),
        "bug-report": Entry("bug_report.command:bug_report", "Collect diagnostics for a bug report"),
        "completion": Entry("completion:completion", "Print the shell completion script"),
        "version": Entry("version:version", "Print the versions of meshd and its libraries"),
    },
}
"""Their modules are in this package."""


def _with_features(core: Mapping[str, Entry]) -> dict[str, Entry]:
    """A group with the commands of the features, and with the full name of each module."""
    group: dict[str, Entry] = {}
    for name, entry in core.items():
        for package, feature in FEATURES.items():
            for command in feature.commands:
                if command.before == name:
                    group[command.name] = Entry(f"meshd.features.{package}.{command.target}", command.about)
        group.setdefault(name, Entry(f"meshd.cli.{entry.target}", entry.about))
    return group


GROUPS: Final[Mapping[str, Mapping[str, Entry]]] = {
    heading: _with_features(group) for heading, group in _CORE_GROUPS.items()
}
"""The commands by the headings of ``meshd --help``, in its order."""
COMMANDS: Final[Mapping[str, Entry]] = {name: entry for group in GROUPS.values() for name, entry in group.items()}
OPERATOR_COMMANDS: Final = frozenset(
    {*GROUPS["Configure a mesh"], *GROUPS["Observe a mesh"], *GROUPS["Secure a mesh"], "join", "state", "bug-report"}
    - {"test", "schema", "login", "logout", "password", "prometheus"}
)
"""The commands that use a running mesh or its state. The others run proxies, need no mesh, or need root."""
CONTEXT_SETTINGS: Final[Mapping[str, dict[str, Any]]] = {
    # All arguments after the application's name belong to the application, also without ``--``.
    "run": {"allow_interspersed_args": False},
    "up": {"allow_interspersed_args": False},
}
ALIASES: Final[Mapping[str, str]] = {"status": "proxy-status", "ps": "proxy-status", "pc": "proxy-config"}
"""Short names. Those with two letters are from istioctl."""
SERVER_COMMANDS: Final = frozenset(
    {"demo", "up", "control", "sidecar", "run", "intercept", "gateway", "agent", "capture"}
)
"""These commands can run for months. A user waits for all others, so their time matters more than their memory."""
COMPILED_COMMANDS: Final = SERVER_COMMANDS | {"test", "propose", "diff"}
"""These commands serve or evaluate many requests, so they use the compiled modules."""
INTRO_TEXT: Final = """\
A service mesh in one program. It uses Istio's configuration.

  meshd demo                   Try a mesh with an example application
  meshd up                     Run the processes of a Procfile in a mesh
  meshd control --store DIR    Run the control plane; DIR has the configuration
  meshd sidecar --upstream :8080 --service NAME
                               Run a sidecar proxy for one service
  meshd check                  Check the mesh's health, and suggest fixes

`meshd init` writes a starter configuration.
`meshd --help` lists all commands. `meshd COMMAND --help` explains one.
"""
"""What ``meshd`` prints without arguments: the commands that a new user needs."""


class Meshd(Group):
    """The command ``meshd``. It knows the names and descriptions of all commands, also of those that are not loaded."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Without arguments, show how to start."""
        if not args and not ctx.resilient_parsing:
            print(INTRO_TEXT, end="", file=sys.stderr)
            ctx.exit(WRONG_USAGE)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        """Run the subcommand. In the journal, a wrong flag is an error."""
        try:
            return super().invoke(ctx)
        except Exception as error:
            # Typer does not export the base class of these errors.
            if hasattr(error, "format_message") and journal.is_journal(sys.stderr):
                journal.report(f"meshd: {error.format_message()}", journal.ERROR)
                ctx.exit(WRONG_USAGE)
            raise

    def format_commands(self, _ctx: Any, formatter: Any) -> None:
        """All commands in their groups."""
        widest = max(len(command_label(name)) for name in COMMANDS)
        for heading, entries in GROUPS.items():
            with formatter.section(heading):
                formatter.write_dl(
                    [(command_label(name).ljust(widest), entry.about) for name, entry in entries.items()]
                )

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Find the command, or suggest commands with a similar name."""
        name = args[0]
        if name not in self.commands and not name.startswith("-"):
            similar = similar_names(name, [*COMMANDS, *ALIASES], limit=3)
            hint = f" Did you mean {' or '.join(map(repr, similar))}?" if similar else ""
            ctx.fail(f"No such command {name!r}.{hint}")
        return super().resolve_command(ctx, args)


class CheckedCommand(Command):
    """A command that rejects empty values, and warns about unknown variables before it runs."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Reject empty values before they are converted."""
        if not ctx.resilient_parsing:
            self._reject_empty_values(ctx, args)
        return super().parse_args(ctx, args)

    def _reject_empty_values(self, ctx: Any, args: list[str]) -> None:
        """After the conversion, an empty value looks like the default."""
        texts, _, _ = self.make_parser(ctx).parse_args(list(args))
        if texts.get("help"):
            return
        command = ctx.command_path.partition(" ")[2]
        for parameter in self.params:
            name = str(parameter.name)
            variable = variable_name(ctx.auto_envvar_prefix, name)
            if empty.has_empty(texts.get(name)) and empty.needs_value(command, name):
                raise typer.BadParameter("it is empty: give a value, or omit it", ctx, parameter)
            if name not in texts and os.environ.get(variable) == "" and empty.variable_needs_value(command, name):
                raise typer.BadParameter("it is empty: give a value, or unset it", ctx, param_hint=variable)

    def invoke(self, ctx: Any) -> Any:
        """Run the command."""
        command_variables = set(variables_of(self, ctx.auto_envvar_prefix))
        for warning in warnings_for(os.environ.keys(), command_variables, variables_of_named_commands):
            if "log_format" in ctx.params:
                _log_warning(warning, ctx.params["log_format"])
            else:
                journal.report(f"meshd: warning: {warning}", journal.WARNING)
        return super().invoke(ctx)


def _log_warning(warning: str, log_format: Any) -> None:
    # Only commands with a log load these modules.
    import logging

    from meshd.app.process import logs
    from meshd.app.settings import Logging

    logs.set_up(Logging(log_format))
    logging.getLogger(__name__).warning("%s", warning)


def variables_of_named_commands(name: str) -> Iterator[str]:
    """The variables of the commands with whose name a variable begins."""
    if commands := [each for each in COMMANDS if name.startswith(f"{variable_name('MESHD', each)}_")]:
        yield from variables_of(typer.main.get_command(build_application(commands)), "MESHD")


def command_label(name: str) -> str:
    """The name of a command in the list, after its short names."""
    return ", ".join([*(short for short, full in ALIASES.items() if full == name and short != "ps"), name])


def build_application(names: Collection[str] = COMMANDS) -> typer.Typer:
    """The command line with these commands."""
    app = typer.Typer(
        name="meshd",
        cls=Meshd,
        add_completion=False,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={
            "auto_envvar_prefix": "MESHD",
            "help_option_names": ["-h", "--help"],
            "max_content_width": 110,
            "show_default": True,
        },
    )
    app.callback()(meshd)
    for name, entry in COMMANDS.items():
        if name in names:
            module, _, attribute = entry.target.partition(":")
            command = getattr(import_module(module), attribute)
            if isinstance(command, typer.Typer):
                for each in command.registered_commands:
                    each.cls = CheckedCommand
                app.add_typer(command, name=name, cls=Group, short_help=entry.about, no_args_is_help=True)
            else:
                settings = CONTEXT_SETTINGS.get(name)
                app.command(name, cls=CheckedCommand, short_help=entry.about, context_settings=settings)(command)
    return app


def print_version(wanted: bool) -> None:
    """``meshd --version``."""
    if wanted:
        print(f"meshd {__version__}")
        raise typer.Exit


def meshd(
    version: Annotated[
        bool,
        typer.Option(
            "--version",
            callback=print_version,
            is_eager=True,
            help="Print the version.",
            allow_from_autoenv=False,
            show_envvar=False,
        ),
    ] = False,
) -> None:
    """A service mesh in one program. It uses Istio's configuration and does not need Kubernetes.

    Every flag can also be set as an environment variable: MESHD_<COMMAND>_<FLAG>.
    """
