"""Keeps ``caBundle`` in the webhook configurations correct, and recreates pods that started before the injection webhook existed.

Helm creates webhook configurations last, so the first pod of a gateway in a chart never passes the webhook. Without
this module, the pod would wait forever for an image called "auto".
"""

from __future__ import annotations

import base64
import logging
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, Final

import attrs
import trio

from meshd.control.kubernetes.injection.selection import INJECT, PROXY, STATUS, object_at
from meshd.control.sources.kubernetes.client import FORBIDDEN, ApiServer, fetch_optional
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

log = logging.getLogger(__name__)


INJECTED_SELECTOR: Final = f"labelSelector={INJECT}%3Dtrue"

CHECK_INTERVAL: Final = 10 * SECONDS
"""Time between two checks. Applying the manifests again removes the bundle."""
MAX_WEBHOOK_DELAY: Final = 5 * SECONDS
"""API servers learn of a new webhook through a watch, so they admit pods without it for a moment."""
GROUP: Final = "apis/admissionregistration.k8s.io/v1"
KINDS: Final = ("mutatingwebhookconfigurations", "validatingwebhookconfigurations")


def lacks_proxy(pod: Mapping[str, Any], since: str) -> bool:
    """Whether a pod needs a proxy from the webhook and is too old to have one.

    ``since``: when the webhook was created. Only pods with a controller count, because the controller creates a new
    pod.
    """
    metadata = object_at(pod, "metadata")
    if (
        STATUS in object_at(metadata, "annotations")
        or metadata.get("deletionTimestamp")
        or not metadata.get("ownerReferences")
    ):
        return False
    has_auto_image = any(
        (each.get("name"), each.get("image")) == (PROXY, "auto") for each in object_at(pod, "spec", "containers")
    )
    delay = datetime.fromisoformat(metadata.get("creationTimestamp") or since) - datetime.fromisoformat(since)
    # A younger pod has passed the webhook, which did not add a proxy. A new pod would not change that.
    return has_auto_image and delay.total_seconds() <= MAX_WEBHOOK_DELAY


@attrs.define(eq=False)
class UninjectedPods:
    """The pods in the control plane's own namespace."""

    server: ApiServer
    namespace: str
    _problems: ProblemLog = attrs.field(
        factory=lambda: ProblemLog(log, "pods without a proxy cannot be recreated"), init=False
    )

    async def recreate(self, since: str) -> None:
        """Delete these pods, so that their controller creates new ones."""
        path = f"api/v1/namespaces/{self.namespace}/pods"
        try:
            for pod in (await self.server.exchange("GET", f"{path}?{INJECTED_SELECTOR}")).get("items") or ():
                if lacks_proxy(pod, since):
                    name = pod["metadata"]["name"]
                    await self.server.exchange("DELETE", f"{path}/{name}")
                    log.info("a pod without a proxy is older than the webhook and is recreated", extra={"pod": name})
        except ServiceError as error:
            self._problems.set(error)


def _lines_of(bundle: str) -> list[bytes]:
    """The order of the roots does not count, because each control plane puts its own signing root first."""
    return sorted(base64.b64decode(bundle).splitlines())


@attrs.define(eq=False)
class WebhookCaBundleUpdater:
    """Updates the webhook configurations with one name.

    Args:
        server: The cluster.
        name: The name of the configurations.
        roots: Returns the trusted roots, PEM.
        waiting: Pods that may be older than the configurations.
        is_configured: Whether the operator configured webhooks. Otherwise missing configurations are not reported.
    """

    server: ApiServer
    name: str
    roots: Callable[[], str]
    waiting: UninjectedPods
    is_configured: bool = True
    _problems: ProblemLog = attrs.field(
        factory=lambda: ProblemLog(log, "caBundle of the webhook configurations cannot be updated"), init=False
    )

    def problem(self) -> str:
        """Return why the last check has failed, "" if it has not."""
        return self._problems.problem

    async def run(self) -> None:
        """Check regularly, until cancelled."""
        while True:
            await self.refresh()
            await trio.sleep(CHECK_INTERVAL)

    async def refresh(self) -> None:
        """Check once."""
        try:
            injection_created_at, _ = [await self._update(f"{GROUP}/{kind}/{self.name}") for kind in KINDS]
        except ServiceError as error:
            if error.status != FORBIDDEN:
                self._problems.set(error)
            elif self.is_configured:
                kinds = " and ".join(KINDS)
                self._problems.set(
                    f'grant "get" and "update" on {kinds} named {self.name} to the control plane\'s service account'
                )
        else:
            self._problems.set("")
            if injection_created_at:
                await self.waiting.recreate(injection_created_at)

    async def _update(self, path: str) -> str:
        """Write the bundle if it is missing. Return when the configuration was created, "" if it does not exist."""
        bundle = base64.b64encode(self.roots().encode()).decode()
        if (existing := await fetch_optional(self.server, path)) is None:
            return ""
        webhooks = [
            each | {"clientConfig": object_at(each, "clientConfig") | {"caBundle": bundle}}
            for each in existing.get("webhooks") or ()
        ]
        present = (object_at(each, "clientConfig", "caBundle") or "" for each in existing.get("webhooks") or ())
        if any(_lines_of(each) != _lines_of(bundle) for each in present):
            await self.server.exchange("PUT", path, existing | {"webhooks": webhooks})
            log.info(
                "the webhook configuration now contains the control plane's root certificates",
                extra={"configuration": path},
            )
        return str(object_at(existing, "metadata", "creationTimestamp") or "")
