"""Reads the arguments and files of ``meshd external``, and sends its plan to the control plane."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Sequence
from getpass import getpass
from pathlib import Path
from typing import Final

import attrs
import typer

from meshd.cli.analyze.verdict import REFUSAL_CODES
from meshd.cli.config.client import send_request
from meshd.cli.config.generated import write_generated
from meshd.cli.config.output import finish_change
from meshd.cli.external.plan import KINDS, ApiOptions, ExternalApi, HeaderKey, Plan, find_accounts
from meshd.cli.output import print_message
from meshd.config.documents.publish import HTTP_PORT, resources_text
from meshd.config.extensions.egress_policy import ApiKey, check_external_host, check_key
from meshd.config.kinds.problems import Problem
from meshd.config.model.secrets import credential_problem
from meshd.disk import bounded
from meshd.errors import MeshdError
from meshd.pem import CERTIFICATE, decode_pem, pem_problem
from meshd.protocol.messages.operator import (
    FindingRow,
    ObjectRow,
    ObjectsRequest,
    ObjectsResponse,
)
from meshd.protocol.messages.proxy import NodesResponse, is_name
from meshd.protocol.snapshot.formats import EGRESS_GATE
from meshd.text import NotText, first_names, printable, read_text

BEARER: Final = "Bearer "
_CERTIFICATE_BLOCK: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def parse_host(text: str) -> tuple[str, int]:
    """The host and its HTTPS port, or 0. Documentation of APIs has the host as a URL."""
    authority, _, path = text.lower().removeprefix("https://").removeprefix("http://").partition("/")
    host, colon, port = authority.partition(":")
    if path:
        raise typer.BadParameter("remove the path: access and keys are for a whole host", param_hint="HOST")
    if colon and not (port.isascii() and port.isdecimal() and 0 < int(port[:6]) < 1 << 16 and int(port) != HTTP_PORT):
        raise typer.BadParameter("expected the port at which the API has HTTPS, as in :8443", param_hint="HOST")
    host = host.removesuffix(".")
    _check(check_external_host(host, ()), "HOST")
    return host, int(port or 0)


def _check(problems: Iterable[Problem], parameter: str) -> None:
    for problem in problems:
        raise typer.BadParameter(printable(problem.message), param_hint=parameter)


def read_keys(bearer_file: Path | None, header_files: Sequence[str]) -> tuple[HeaderKey, ...]:
    """The keys in the files of the flags. No message quotes a key."""
    sources = [] if bearer_file is None else [("authorization", BEARER, bearer_file)]
    for text in header_files:
        name, _, file = text.partition("=")
        if not file:
            raise typer.BadParameter("expected NAME=FILE, as in x-api-key=key.txt", param_hint="--header-file")
        _check(check_key(ApiKey(name, "secret"), ()), "--header-file")
        sources.append((name.lower(), "", Path(file)))
    if len({name.replace("_", "-") for name, _, _ in sources}) < len(sources):
        raise typer.BadParameter("two flags name the same header", param_hint="--header-file")
    return tuple(HeaderKey(name, prefix, _read_key(file, name, prefix)) for name, prefix, file in sources)


def _read_key(file: Path, header: str, prefix: str) -> str:
    try:
        key = read_text(_read_file(file, f"the key for {header}")).strip()
    except NotText as error:
        raise MeshdError(f"the key for {header} is not text: save it as UTF-8") from error
    if prefix and key.lower().startswith(prefix.lower()):
        key = key[len(prefix) :].lstrip()
    if problem := credential_problem(key):
        raise MeshdError(f"the key for {header} {problem}: the file must have only the key")
    return key


def read_ca_certificates(file: Path) -> str:
    """Only the certificates of a file, which may also have a private key."""
    text = decode_pem(_read_file(file, "the CA certificates"))
    if problem := pem_problem(text, CERTIFICATE):
        raise MeshdError(f"{printable(str(file))} {problem}")
    return "".join(f"{block}\n" for block in _CERTIFICATE_BLOCK.findall(text))


def _read_file(file: Path, subject: str) -> bytes:
    """The error leaves out the file's name, because a user may have written the key in its place."""
    try:
        if str(file) != "-":
            return bounded.read_setting(file.expanduser())
        if sys.stdin is not None and sys.stdin.isatty():
            return getpass(f"Paste {subject}: ").encode()
        return bounded.read_stdin(bounded.MAX_SETTING_SIZE)
    except OSError as error:
        hint = "if the command runs in a container, write - for the file, and send it to standard input"
        raise MeshdError(f"cannot read the file with {subject}: {error.strerror}; {hint}") from error


@attrs.frozen
class Configuration:
    """The resources that a command has read."""

    control: str
    rows: Sequence[ObjectRow]
    version: str

    @classmethod
    def read(cls, control: str) -> Configuration:
        """Fetch the resources."""
        responses = [
            send_request(control, ObjectsResponse, "objects", ObjectsRequest(kind, texts=True)) for kind in KINDS
        ]
        return cls(control, [row for response in responses for row in response.objects], responses[0].version)

    def plan_addition(
        self, host: str, namespace: str, services: Sequence[str], options: ApiOptions, *, force: bool
    ) -> Plan:
        """The plan of ``meshd external add``. ``services`` are the values of ``--for``."""
        proxies = send_request(self.control, NodesResponse, "nodes")
        names = [name.strip().lower() for text in services for name in text.split(",")]
        for name in names:
            if not all(map(is_name, name.split("/", 1))):
                raise typer.BadParameter(f"{name!r} is not the name of a service", param_hint="--for")
        accounts, notes = find_accounts(names, namespace, proxies)
        plan = ExternalApi(host, namespace, self.rows).add(attrs.evolve(options, accounts=accounts), force=force)
        return attrs.evolve(plan, notes=(*notes, *plan.notes))

    def read_again(self) -> Configuration:
        return self.read(self.control)

    def send(
        self,
        make_plan: Callable[[Configuration, bool], Plan],
        *,
        force: bool,
        dry_run: bool,
        wait: bool,
        timeout: float,
    ) -> Plan:
        """Plan a change and carry it out. ``make_plan``: see ``write_generated``."""
        plan, response = write_generated(self, make_plan, "external", force=force, dry_run=dry_run)
        _print_notes(plan)
        if plan.writes or plan.deletions:
            finish_change(response, self.control, dry_run=dry_run, wait=wait, timeout=timeout)
        else:
            print_message("nothing to change")
        return plan

    def check_calls(self, plan: Plan) -> None:
        """Fail if a proxy of a named service refuses the host."""
        findings = send_request(self.control, tuple[FindingRow, ...], "findings?wait=1")
        for finding in findings:
            if finding.origin == plan.policy and finding.code in REFUSAL_CODES:
                raise MeshdError(printable(f"the change is stored, but calls fail: {finding.message}"))
        # COMPAT(0.9.0): such a proxy runs the change, so a wait succeeds.
        behind = send_request(self.control, NodesResponse, "nodes").behind
        old = [node for node in behind if EGRESS_GATE.name in node.left_out]
        if names := [node.name for node in old if f"{node.namespace}/{node.service_account}" in plan.key_holders]:
            raise MeshdError(f"the change is stored, but {first_names(names)} cannot add a key: upgrade meshd there")


def _print_notes(plan: Plan) -> None:
    for note in plan.notes:
        print_message(printable(note))


def print_resources(plan: Plan, *, with_keys: bool) -> None:
    """Print a file for ``meshd apply`` or for Git."""
    printed = [resource for resource in plan.resources if with_keys or resource["kind"] != "Secret"]
    print(resources_text(printed), end="")
    _print_notes(plan)
    if len(printed) < len(plan.resources):
        print_message(
            "this has no key: when these resources are active, repeat the command without --dry-run to store only "
            "the key, or add --print-keys, which Kubernetes needs"
        )
