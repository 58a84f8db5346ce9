"""Writes the objects of Gateways to a Kubernetes cluster, and creates the GatewayClass ``meshd``.

Only one control plane writes: see ``control/kubernetes/election.py``. The objects have a reference to their Gateway, so
Kubernetes deletes them with it. The controller uses server-side apply: fields that it does not set belong to others, for
example the number of replicas. It never changes an object that it has not created.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import Any, Final
from urllib.parse import quote

import attrs
import trio

from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.gateway_api.infrastructure import MANAGED, MANAGED_BY
from meshd.config.model.gateway_api.own_proxies import DeploymentFault, GatewayName
from meshd.config.model.gateway_api.status.conditions import OWN_CONTROLLER
from meshd.control.kubernetes.election import Election
from meshd.control.kubernetes.gateways.objects import (
    DEPLOYMENT,
    OBJECT_KINDS,
    SERVICE_ACCOUNT,
    GatewayObject,
    ObjectKey,
    ObjectKind,
)
from meshd.control.kubernetes.gateways.plan import (
    DeploymentPlan,
    ExistingObject,
    GatewayPlan,
    common_fields,
    unneeded_objects,
    with_scaling,
)
from meshd.control.sources.kubernetes.client import CONFLICT, FORBIDDEN, MISSING, ApiServer
from meshd.control.store.kubernetes.errors import (
    is_namespace_terminating,
    is_object_error,
    missing_right,
    status_message,
)
from meshd.control.store.plan import digest_of
from meshd.net.backoff import Backoff
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

log = logging.getLogger(__name__)


MIN_RECONCILE_INTERVAL: Final = 0.3 * SECONDS
"""Time between two comparisons with the cluster. Each write causes a change event."""
RESYNC_INTERVAL: Final = 30 * SECONDS
"""Time after which to compare without a change: an operator may have changed or deleted an object."""
RETRY_BACKOFF: Final = Backoff(first=1 * SECONDS, maximum=30 * SECONDS)
"""After an error of the API server."""
APPLY: Final = "application/apply-patch+yaml"
OWNED_SELECTOR: Final = f"labelSelector={quote(f'{MANAGED}={MANAGED_BY}', safe='')}"
MANAGER: Final = f"fieldManager={quote(OWN_CONTROLLER, safe='')}"
GATEWAYS: Final = f"apis/{GATEWAY_API}/v1/gateways"
CLASSES: Final = f"apis/{GATEWAY_API}/v1/gatewayclasses"
CLASS: Final = "meshd"
NAME_TAKEN_MESSAGE: Final = (
    "the {} exists, but does not belong to this Gateway: delete it, or choose another name with the annotation "
    "gateway.istio.io/name-override of the Gateway"
)
PERMISSIONS_HINT: Final = "use the permissions of the Helm chart with control.deployGateways, or start the control plane with --no-deploy-gateways"


@attrs.define(eq=False)
class GatewayDeployer:
    """Keeps the objects of all Gateways as planned.

    Args:
        server: The cluster.
        election: Decides which control plane writes. Another task runs it.
        plan: Returns the present plan.
        wait_change: Waits until the plan may have changed.
        rng: For the pauses.
    """

    server: ApiServer
    election: Election
    plan: Callable[[], Awaitable[DeploymentPlan]]
    wait_change: Callable[[], Awaitable[None]]
    rng: Random
    faults: dict[GatewayName, DeploymentFault] = attrs.field(factory=dict, init=False)
    """The Gateways whose objects cannot be created. Each change replaces the dictionary."""
    _planned: DeploymentPlan = attrs.field(factory=DeploymentPlan, init=False)
    _written: dict[ObjectKey, str] = attrs.field(factory=dict, init=False)
    _next_resync: float = attrs.field(default=0.0, init=False)
    _failures: int = attrs.field(default=0, init=False)
    _problems: ProblemLog = attrs.field(
        factory=lambda: ProblemLog(log, "the proxies of Gateways cannot be started or updated now"), init=False
    )

    async def run(self) -> None:
        """Compare and write until cancelled."""
        while True:
            if self.election.elected:
                plan = await self.plan()
                is_new = plan != self._planned and not self._failures
                if is_new or trio.current_time() >= self._next_resync:
                    await self._try_reconcile(plan)
            if not self.election.elected:
                # Another control plane may write now, so compare everything after the next election.
                self._written, self._next_resync = {}, 0.0
            with trio.move_on_after(max(self._next_resync - trio.current_time(), MIN_RECONCILE_INTERVAL)):
                await self.wait_change()
            await trio.sleep(MIN_RECONCILE_INTERVAL)

    async def _try_reconcile(self, plan: DeploymentPlan) -> None:
        self._next_resync = trio.current_time() + RESYNC_INTERVAL
        try:
            refused = await self._reconcile(plan)
        except ServiceError as error:
            self._failures += 1
            pause = RETRY_BACKOFF.after(self._failures, self.rng.random(), at_least=error.retry_after)
            self._next_resync = trio.current_time() + pause
            self._problems.set(str(error))
        else:
            self._failures = 0
            self._planned = plan
            needed = {each.key for gateway in plan.gateways for each in gateway.objects}
            self._written = {key: digest for key, digest in self._written.items() if key in needed}
            self._problems.set(refused)

    async def _reconcile(self, plan: DeploymentPlan) -> str:
        """Make the objects in the cluster equal to the plan. Return why old objects could not be deleted, or "".

        Raises:
            ServiceError: the server does not respond, or is busy.
        """
        existing, refused = await self._existing() if plan.gateways or plan.served else ({}, {})
        owners = await self._owners() if plan.gateways else {}
        faults = {}
        for each in plan.gateways:
            if not self.election.elected:
                return ""
            uid, generation = owners.get(each.name, ("", 0))
            if generation == each.generation:
                fault = each.fault or await self._apply_all(each, uid, existing, refused)
            else:
                # The Gateway was changed or deleted in the meantime. The next plan considers this.
                fault = self.faults.get(each.name)
            if fault is not None:
                faults[each.name] = fault
        if faults != self.faults:
            self._log_faults(faults)
            self.faults = faults
        return "; ".join(
            [found for old in unneeded_objects(plan, existing.values()) if (found := await self._delete(old))]
        )

    async def _existing(self) -> tuple[dict[ObjectKey, ExistingObject], dict[ObjectKind, DeploymentFault]]:
        """The objects that control planes have created, and the kinds that we have no right to list."""
        objects: dict[ObjectKey, ExistingObject] = {}
        refused = {}
        for kind in OBJECT_KINDS:
            try:
                listed = await self.server.exchange("GET", f"{kind.collection()}?{OWNED_SELECTOR}")
            except ServiceError as error:
                if error.status != FORBIDDEN:
                    raise
                refused[kind] = _fault_of(error)
                continue
            for value in listed.get("items") or ():
                # The server leaves these fields out in lists.
                each = ExistingObject(kind, {**value, "apiVersion": kind.api_version, "kind": kind.kind})
                objects[each.key] = each
        return objects, refused

    async def _owners(self) -> dict[GatewayName, tuple[str, int]]:
        """The UID and the generation of all Gateways."""
        listed = await self.server.exchange("GET", GATEWAYS)
        metadata = (each["metadata"] for each in listed.get("items") or ())
        return {
            (each["namespace"], each["name"]): (each["uid"], each.get("generation", 0))
            for each in metadata
            if not each.get("deletionTimestamp")
        }

    async def _apply_all(
        self,
        plan: GatewayPlan,
        uid: str,
        existing: Mapping[ObjectKey, ExistingObject],
        refused: Mapping[ObjectKind, DeploymentFault],
    ) -> DeploymentFault | None:
        """Write the objects of a Gateway that are missing or different. Stop at the first fault, and return it."""
        for each in plan.objects:
            wanted, present = each.owned_by(uid), existing.get(each.key)
            if each.kind == DEPLOYMENT:
                wanted = with_scaling(wanted, {} if present is None else present.value)
            if present is not None and self._written.get(each.key) == _digest(wanted, present.value):
                continue
            fault = refused.get(each.kind)
            if fault is None and await self._is_taken(each, present):
                if each.kind == SERVICE_ACCOUNT:
                    # The proxies use the existing account.
                    continue
                fault = DeploymentFault("NoResources", NAME_TAKEN_MESSAGE.format(each))
            fault = fault or await self._apply(each, wanted, is_new=present is None)
            if fault is not None:
                return fault
        return None

    async def _is_taken(self, wanted: GatewayObject, present: ExistingObject | None) -> bool:
        """Whether an object has the name that belongs to another Gateway, or that the control plane has not created."""
        if present is not None:
            return present.gateway != wanted.gateway
        path = f"{wanted.kind.collection(wanted.namespace)}?fieldSelector=metadata.name%3D{quote(wanted.name, safe='')}"
        return bool((await self.server.exchange("GET", path)).get("items"))

    async def _apply(self, wanted: GatewayObject, value: dict[str, Any], *, is_new: bool) -> DeploymentFault | None:
        path = f"{wanted.kind.collection(wanted.namespace)}/{quote(wanted.name, safe='')}"
        try:
            written = await self.server.exchange("PATCH", f"{path}?{MANAGER}&force=true", value, APPLY)
        except ServiceError as error:
            if is_namespace_terminating(error):
                # Kubernetes also deletes the Gateway.
                return None
            if is_object_error(error):
                return _fault_of(error)
            if error.status != CONFLICT:
                raise
            self._next_resync = trio.current_time() + SECONDS
            return None
        self._written[wanted.key] = _digest(value, written)
        if is_new:
            log.info("created an object for a Gateway", extra={"object": str(wanted)})
        return None

    async def _delete(self, old: ExistingObject) -> str:
        """Delete an object. Return why this is not permitted, or ""."""
        kind, namespace, name = old.key
        options = {"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": old.value["metadata"]["uid"]}}
        try:
            await self.server.exchange("DELETE", f"{old.kind.collection(namespace)}/{quote(name, safe='')}", options)
        except ServiceError as error:
            if error.status == FORBIDDEN:
                return _fault_of(error).message
            if error.status not in {CONFLICT, MISSING}:
                raise
        else:
            log.info(
                "deleted an object that its Gateway no longer needs", extra={"object": f"{kind} {namespace}/{name}"}
            )
        return ""

    def _log_faults(self, faults: Mapping[GatewayName, DeploymentFault]) -> None:
        """Log each new fault once, also if it affects many Gateways."""
        logged = {each.message for each in self.faults.values()}
        new: dict[str, str] = {}
        for (namespace, name), fault in faults.items():
            if fault.message not in logged:
                new.setdefault(fault.message, f"{namespace}/{name}")
        for message, gateway in new.items():
            log.warning(
                "the proxies of a Gateway cannot be started or updated", extra={"gateway": gateway, "error": message}
            )


def _digest(wanted: Mapping[str, Any], existing: Mapping[str, Any]) -> str:
    """Changes if the wanted object changes, or one of its fields in the cluster."""
    return digest_of(json.dumps((wanted, common_fields(wanted, existing)), sort_keys=True).encode())


def _fault_of(error: ServiceError) -> DeploymentFault:
    """The fault for an object that the API server rejects."""
    if right := missing_right(error):
        return DeploymentFault("NoResources", f"the control plane has no permission to {right}: {PERMISSIONS_HINT}")
    reason = "NoResources" if error.status == FORBIDDEN else "Invalid"
    return DeploymentFault(reason, f"the cluster rejects an object of this Gateway: {status_message(error)}")


@attrs.define(eq=False)
class GatewayClassCreator:
    """Creates the GatewayClass ``meshd`` if it does not exist.

    Args:
        server: The cluster.
        exists: Whether the class is known.
    """

    server: ApiServer
    exists: Callable[[], bool]
    _warned: bool = attrs.field(default=False, init=False)

    async def run(self) -> None:
        """Create it again after each deletion, until cancelled."""
        while True:
            if not self.exists():
                await self._create()
            await trio.sleep(RESYNC_INTERVAL)

    async def _create(self) -> None:
        spec = {"controllerName": OWN_CONTROLLER}
        value = {
            "apiVersion": f"{GATEWAY_API}/v1",
            "kind": "GatewayClass",
            "metadata": {"name": CLASS},
            "spec": spec,
        }
        try:
            await self.server.exchange("POST", f"{CLASSES}?{MANAGER}", value)
        except ServiceError as error:
            # Without the Gateway API the path does not exist, and another control plane may have been faster.
            if error.status not in {MISSING, CONFLICT} and not self._warned:
                self._warned = True
                message = _fault_of(error).message if error.status == FORBIDDEN else str(error)
                log.warning("the GatewayClass meshd cannot be created", extra={"error": message})
        else:
            self._warned = False
            log.info("created the GatewayClass meshd")
