"""Decides which resources give some services an external API, change it, or remove it. Pure.

A host has a ServiceEntry, a DestinationRule and an EgressPolicy with one name, a Secret for each header, and perhaps a
ConfigMap with its CA. A change writes only the fields of its flags. So edits stay, and a new key needs no write to
resources that are in Git.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import attrs

from meshd.analysis.sites.stored import resource_of, spec_of, title
from meshd.config.documents.publish import API_VERSION, HTTP_PORT, HTTPS_PORT, Resource
from meshd.config.extensions.egress_policy import full_account
from meshd.config.kinds.conversion import suggestion
from meshd.config.model.gateway_api.annotations import CONFIG_MAP
from meshd.config.model.secrets import CREDENTIAL_KEY
from meshd.errors import MeshdError
from meshd.protocol.messages.operator import ObjectName, ObjectRow
from meshd.protocol.messages.proxy import NodesResponse
from meshd.text import first_names

ENTRY: Final = "ServiceEntry"
RULE: Final = "DestinationRule"
POLICY: Final = "EgressPolicy"
_API_VERSIONS: Final = {
    ENTRY: API_VERSION,
    RULE: API_VERSION,
    POLICY: "meshd.dev/v1",
    "Secret": "v1",
    "ConfigMap": "v1",
}
KINDS: Final = tuple(_API_VERSIONS)
"""The kinds that a plan needs."""
COLUMNS: Final = ("host", "namespace", "for", "headers", "intercepts")


@attrs.frozen
class HeaderKey:
    """A key, and the header that carries it."""

    header: str
    prefix: str
    value: str = attrs.field(repr=False)


@attrs.frozen
class ApiOptions:
    """The flags for a host. An empty value keeps what it has."""

    port: int = 0
    accounts: tuple[str, ...] = ()
    keys: tuple[HeaderKey, ...] = ()
    removed_headers: tuple[str, ...] = ()
    ca_certificates: str = ""
    allow_intercepts: bool | None = None


@attrs.frozen
class Plan:
    """A change of the configuration."""

    resources: tuple[Resource, ...] = ()
    """What the host has after the change, without the Secrets and the ConfigMap that stay as they are."""
    writes: tuple[Resource, ...] = ()
    deletions: tuple[ObjectName, ...] = ()
    notes: tuple[str, ...] = ()
    key_holders: tuple[str, ...] = ()
    """The service accounts whose proxies must add a key."""
    policy: str = ""
    """The EgressPolicy, as findings name it."""


@attrs.frozen
class ExternalApi:
    """One host among the resources ``rows``."""

    host: str
    namespace: str
    rows: Sequence[ObjectRow]

    @property
    def name(self) -> str:
        """The name of its resources."""
        return f"external-{self.host}"

    def add(self, options: ApiOptions, *, force: bool) -> Plan:
        """Create or change it.

        Raises:
            MeshdError: a flag is missing, or without ``force``, other resources define the host.
        """
        if not force:
            self._check_others()
        before = self._stored_spec(POLICY)
        if not (before or options.accounts):
            raise MeshdError(f"name the services that may call {self.host}, as in --for worker")
        specs = {ENTRY: self._entry(options.port), RULE: self._rule(options), POLICY: self._policy(options)}
        resources = [self._with_spec(kind, spec) for kind, spec in specs.items()]
        resources += self._data_resources(options)
        changed = [resource for resource in resources if not self._is_stored(resource)]
        unused = [self._row("Secret", self._secret_name(header)) for header in options.removed_headers]
        notes = tuple(self._lost_access(before, specs[POLICY]))
        deletions = tuple(map(_name_of, filter(None, unused)))
        holders = specs[POLICY].get("serviceAccounts", ()) if "keys" in specs[POLICY] else ()
        key_holders = tuple(full_account(name, self.namespace) for name in holders)
        policy = f"{POLICY} {self.namespace}/{self.name}"
        return Plan(tuple(resources), tuple(changed), deletions, notes, key_holders, policy)

    def remove(self) -> Plan:
        """Delete its resources and keys.

        Raises:
            MeshdError: it has none.
        """
        rows = [self._row(kind, self.name) for kind in (POLICY, RULE, ENTRY, "ConfigMap")]
        headers = self._stored_spec(POLICY).get("keys", ())
        rows += [self._row("Secret", self._secret_name(entry["header"])) for entry in headers]
        if not any(rows):
            hint = "`meshd external list` shows the hosts; `meshd delete` removes a handwritten EgressPolicy"
            hint = next((f"add -n {row.namespace}" for row in self.rows if row.name == self.name), hint)
            raise MeshdError(
                f"`meshd external add` has not added {self.host} to the namespace {self.namespace}: {hint}"
            )
        note = f"{self.host} is an unknown host again: unless the mesh has REGISTRY_ONLY, every service may call it"
        return Plan(deletions=tuple(map(_name_of, filter(None, rows))), notes=(note,))

    def _check_others(self) -> None:
        """Another entry or rule may have priority, and another policy would allow more callers."""
        for row in self.rows:
            spec = spec_of(row) if row.kind in (ENTRY, RULE, POLICY) else {}
            is_own = (row.namespace, row.name) == (self.namespace, self.name)
            if not is_own and self.host in (spec.get("host"), *spec.get("hosts", ())):
                hint = f"add -n {row.namespace}" if row.name == self.name else "delete it, or keep both with --force"
                raise MeshdError(f"{title(row)} already has the host {self.host}: {hint}")

    def _entry(self, port: int) -> dict[str, Any]:
        spec = self._stored_spec(ENTRY)
        if spec and not port:
            return spec
        port = port or HTTPS_PORT
        # With the second port, sidecars read the server name of an application's own TLS, and can refuse it.
        ports = [
            {"number": HTTP_PORT, "name": "http", "protocol": "HTTP", "targetPort": port},
            {"number": port, "name": "tls", "protocol": "TLS"},
        ]
        return {"hosts": [self.host], "resolution": "DNS", **spec, "ports": ports}

    def _rule(self, options: ApiOptions) -> dict[str, Any]:
        spec = self._stored_spec(RULE)
        if spec and not options.ca_certificates:
            return spec
        tls = {"mode": "SIMPLE", "caCertificates": "system"}
        if options.ca_certificates:
            tls = {"mode": "SIMPLE", "credentialName": f"{CONFIG_MAP}{self.namespace}/{self.name}"}
        policy = spec.get("trafficPolicy", {})
        by_port = {each.get("port", {}).get("number"): each for each in policy.get("portLevelSettings", ())}
        by_port[HTTP_PORT] = {"port": {"number": HTTP_PORT}, **by_port.get(HTTP_PORT, {}), "tls": tls}
        return {"host": self.host, **spec, "trafficPolicy": {**policy, "portLevelSettings": list(by_port.values())}}

    def _policy(self, options: ApiOptions) -> dict[str, Any]:
        spec = {"host": self.host, **self._stored_spec(POLICY)}
        if options.accounts:
            spec["serviceAccounts"] = [each.removeprefix(f"{self.namespace}/") for each in options.accounts]
        headers = {entry["header"].lower(): entry for entry in spec.get("keys", ())}
        for name in options.removed_headers:
            if headers.pop(name, None) is None:
                raise MeshdError(f"{self.host} has no header {name}: `meshd external list` shows its headers")
        for key in options.keys:
            headers[key.header] = {"header": key.header, "secret": self._secret_name(key.header)}
            if key.prefix:
                headers[key.header]["prefix"] = key.prefix
        spec["keys"] = list(headers.values())
        if options.allow_intercepts is not None:
            spec["allowIntercepts"] = options.allow_intercepts
        return {field: value for field, value in spec.items() if value}

    def _data_resources(self, options: ApiOptions) -> Iterator[Resource]:
        if options.ca_certificates:
            yield self._resource("ConfigMap", self.name, data={"ca.crt": options.ca_certificates})
        for key in options.keys:
            yield self._resource("Secret", self._secret_name(key.header), stringData={CREDENTIAL_KEY: key.value})

    def _lost_access(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> Iterator[str]:
        remaining = {full_account(name, self.namespace) for name in after.get("serviceAccounts", ())}
        for name in before.get("serviceAccounts", ()):
            if full_account(name, self.namespace) not in remaining:
                yield f"{name} may no longer call {self.host}, because --for replaces the earlier services"

    def _secret_name(self, header: str) -> str:
        return f"{self.name}-{header.lower().replace('_', '-')}"

    def _row(self, kind: str, name: str) -> ObjectRow | None:
        return next(
            (row for row in self.rows if (row.kind, row.namespace, row.name) == (kind, self.namespace, name)), None
        )

    def _stored_spec(self, kind: str) -> dict[str, Any]:
        row = self._row(kind, self.name)
        return {} if row is None else spec_of(row)

    def _is_stored(self, resource: Resource) -> bool:
        """The control plane does not return the content of a Secret."""
        row = self._row(resource["kind"], resource["metadata"]["name"])
        if row is None or row.note or not row.value:
            return False
        stored = json.loads(row.value)
        return all(stored.get(field) == resource.get(field) for field in ("spec", "data", "stringData"))

    def _with_spec(self, kind: str, spec: Mapping[str, Any]) -> Resource:
        row = self._row(kind, self.name)
        if row is None or not spec_of(row):
            return self._resource(kind, self.name, spec=spec)
        return resource_of(row) | {"spec": spec}

    def _resource(self, kind: str, name: str, **content: Mapping[str, Any]) -> Resource:
        metadata = {"name": name, "namespace": self.namespace}
        return {"apiVersion": _API_VERSIONS[kind], "kind": kind, "metadata": metadata, **content}


def _name_of(row: ObjectRow) -> ObjectName:
    return ObjectName(row.full_kind, row.name, row.namespace)


class _Caller(NamedTuple):
    """A connected proxy."""

    account: str
    names: tuple[str, ...]
    """Each ``NAME.NAMESPACE`` that stands for it. The first one is for messages."""


def _callers(proxies: NodesResponse) -> Iterator[_Caller]:
    of_instance = {(each.name, each.namespace, each.service_account): each.names for each in proxies.instances}
    for node in proxies.nodes:
        known = (node.service, *of_instance.get((node.name, node.namespace, node.service_account), ()))
        names = [name for name in known if name] or [node.name]
        yield _Caller(f"{node.namespace}/{node.service_account}", tuple(f"{name}.{node.namespace}" for name in names))


def find_accounts(
    services: Sequence[str], namespace: str, proxies: NodesResponse
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The service accounts of each ``SERVICE[.NAMESPACE]`` or ``NAMESPACE/ACCOUNT``, and notes for the user.

    Raises:
        MeshdError: a service shares its account with one that is not named, which would also get the key. Or it runs
            only in another namespace than ``default``, and would lose its access.
    """
    callers = set(_callers(proxies))
    named = [name if "." in name else f"{name}.{namespace}" for name in services if "/" not in name]
    unnamed = [caller for caller in callers if set(caller.names).isdisjoint(named)]
    accounts = [name for name in services if "/" in name]
    notes = []
    for service in named:
        name, _, its_namespace = service.partition(".")
        found = sorted({caller.account for caller in callers if service in caller.names})
        if not found:
            found = [f"{its_namespace}/{name}"]
            elsewhere = _namespaces_with(name, callers)
            if elsewhere and name in services and namespace == "default":
                raise MeshdError(
                    f"{name} runs in {first_names(elsewhere)}, and not in the namespace default: "
                    f"add -n {elsewhere[0]}, or name the service account with --for {found[0]}"
                )
            neighbours = (caller for caller in callers if caller.account.startswith(f"{its_namespace}/"))
            similar = suggestion(name, {each.partition(".")[0] for caller in neighbours for each in caller.names}, "")
            notes.append(f"no sidecar of {name} is connected, so this allows the service account {found[0]}{similar}")
        for account in found:
            _check_unshared(service, account, unnamed)
        accounts += found
    return tuple(dict.fromkeys(accounts)), tuple(notes)


def _namespaces_with(name: str, callers: Iterable[_Caller]) -> list[str]:
    running = (each.partition(".") for caller in callers for each in caller.names)
    return sorted({namespace for other, _, namespace in running if other == name})


def _check_unshared(service: str, account: str, unnamed: Iterable[_Caller]) -> None:
    if others := sorted({caller.names[0] for caller in unnamed if caller.account == account}):
        raise MeshdError(
            f"{service} shares the service account {account} with {first_names(others)}: give it its own, "
            f"or allow them all with --for {account}"
        )


def api_rows(rows: Sequence[ObjectRow]) -> list[dict[str, str]]:
    """The ``COLUMNS`` of all EgressPolicies, also the handwritten ones."""
    secrets = {(row.namespace, row.name) for row in rows if row.kind == "Secret"}
    listed = []
    for row in (row for row in rows if row.kind == POLICY):
        spec = spec_of(row)
        headers = [
            entry["header"] + ("" if (row.namespace, entry["secret"]) in secrets else " (no Secret)")
            for entry in spec.get("keys", ())
        ]
        listed.append(
            {
                "host": spec.get("host", f"({row.name} is invalid)"),
                "namespace": row.namespace,
                "for": ", ".join(spec.get("serviceAccounts", ())),
                "headers": ", ".join(headers),
                "intercepts": "allowed" if spec.get("allowIntercepts") or (spec and not headers) else "refused",
            }
        )
    return sorted(listed, key=lambda each: (each["host"], each["namespace"]))
