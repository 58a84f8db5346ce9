"""Sends the requests of ``meshd rollout`` to a control plane."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import attrs

from meshd.cli.clients.control import send_operator_request
from meshd.cli.sudo import switch_to_systemd_user
from meshd.config.model.hosts import resolve
from meshd.errors import MeshdError
from meshd.protocol.messages.rollouts import RolloutRequest, RolloutRow, RolloutsResponse


@attrs.frozen
class RolloutClient:
    """The methods raise ``StartError`` without a control plane, and ``MeshdError`` for a rejected request."""

    name: str
    namespace: str
    _exchange: Callable[[RolloutRequest | None], Sequence[RolloutRow]]

    def fetch_all(self) -> Sequence[RolloutRow]:
        return self._exchange(None)

    def fetch(self) -> RolloutRow:
        name, namespace = self.name, self.namespace
        rows = self.fetch_all()
        local = [row for row in rows if row.namespace == namespace]
        found = [row for row in local if row.name == name]
        found += [row for row in local if row.service == resolve(name, namespace)]
        if found:
            return found[0]
        hint = "`meshd rollout status` lists them"
        if others := [row.namespace for row in rows if row.service == resolve(name, row.namespace)]:
            hint = f"add `-n {others[0]}`"
        raise MeshdError(f"the namespace {namespace} has no Rollout {name}; {hint}")

    def send(self, action: str, version: str | None) -> RolloutRow:
        return self._exchange(RolloutRequest(action, self.name, self.namespace, version))[0]


def connect(name: str, namespace: str, url: str) -> RolloutClient:
    """The client for the control plane that other commands use. It may change the user of this process."""
    switch_to_systemd_user(names_mesh=bool(url))

    def exchange(request: RolloutRequest | None) -> Sequence[RolloutRow]:
        return send_operator_request(url, RolloutsResponse, "rollouts", request).rollouts

    return RolloutClient(name, namespace, exchange)
