"""The status and the Events of a Rollout in Kubernetes. Pure.

There is no condition ``Ready`` or ``Stalled``. Helm and Flux wait for these on any object, so the last verdict would
also fail the rollback of a chart.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from meshd.control.instances.instance import Instance, State
from meshd.features.rollouts.releases.status import RolloutSummary
from meshd.protocol.messages.builds import epoch_seconds
from meshd.protocol.messages.rollouts import ERRORS, FAILED, HELD, PROGRESSING, PROMOTED, UNJUDGED, RolloutRow

MAX_EVENT_LENGTH: Final = 1024
"""Of the message (Kubernetes)."""
_STARTING: Final = "Starting"
_STATE_FIELDS: Final = ("phase", "stable", "canary", "percent", "cause")


def status_of(row: RolloutRow, warnings: Sequence[str], existing: Mapping[str, Any], now: str) -> dict[str, Any]:
    """Return the new status of the object ``existing``."""
    # The last verdict must not be taken for that of pods which are still starting.
    starting = _starting_version(row)
    is_starting = starting is not None
    values = _conditions(row, starting)
    phase = _STARTING if is_starting else row.phase.capitalize()
    message = "; ".join((*(f"error: {error}" for error in row.errors), _message(row, starting, warnings)))
    if row.errors and not (values["Progressing"] or values["Promoted"] or values["Failed"]):
        # `kubectl get` shows only the phase.
        phase = "Error"
    earlier = (existing.get("status") or {}).get("conditions") or ()
    times = {(each.get("type"), each.get("status")): each.get("lastTransitionTime") for each in earlier}
    conditions = [
        {
            "type": name,
            "status": str(value),
            "reason": phase,
            "message": message,
            "lastTransitionTime": times.get((name, str(value))) or now,
            "observedGeneration": existing["metadata"].get("generation", 0),
        }
        for name, value in values.items()
    ]
    return {
        "phase": phase,
        "stable": row.stable or "",
        "canary": starting if is_starting else row.canary or "",
        "percent": 0 if is_starting else row.percent,
        "cause": "" if is_starting else row.cause,
        "message": message,
        "warnings": list(warnings),
        "errors": list(row.errors),
        "conditions": conditions,
    }


def _conditions(row: RolloutRow, starting: str | None) -> dict[str, bool]:
    is_starting = starting is not None
    is_late = any(each.version == starting for each in row.inactive)
    has_failed = row.phase == FAILED or (row.phase == UNJUDGED and (row.cause == ERRORS or bool(row.failing)))
    return {
        "Progressing": not is_late if is_starting else row.phase in (HELD, PROGRESSING),
        "Promoted": row.phase == PROMOTED and not is_starting,
        "Failed": is_late if is_starting else has_failed,
        "Error": bool(row.errors),
    }


def _message(row: RolloutRow, starting: str | None, warnings: Sequence[str]) -> str:
    if starting is not None:
        return f"{starting} has no release yet; the state so far: {row.message}"
    if row.pending:
        return "; ".join((row.message, f"waiting for a new pod of the Deployment {row.pending[0]}", *warnings))
    return row.message


def _starting_version(row: RolloutRow) -> str | None:
    """Return the version whose release is still to begin. It is ready a moment before that is stored."""
    if row.phase in (HELD, PROGRESSING):
        return None
    known = {row.stable, row.canary, *(each.version for each in row.inactive)}
    new = [each.version for each in row.builds if each.version not in known]
    if new and row.stable is not None:
        return new[-1]
    return row.unready[-1] if row.unready else None


def events_of(existing: Mapping[str, Any], status: Mapping[str, Any], now: str) -> Iterator[dict[str, Any]]:
    """Yield an Event for each thing that a new status tells about the object ``existing``."""
    before, metadata = existing.get("status") or {}, existing["metadata"]
    news = []
    if (
        before.get("phase") == _STARTING
        and before.get("stable")
        and before.get("canary") not in (status["stable"], status["canary"])
    ):
        news.append(("Warning", "NeverReady", f"{before.get('canary')} was replaced before it became ready"))
    if any(status[name] != before.get(name) for name in _STATE_FIELDS):
        is_bad = any(each["type"] in ("Failed", "Error") and each["status"] == "True" for each in status["conditions"])
        news.append(("Warning" if is_bad else "Normal", status["phase"], status["message"]))
    for field in ("errors", "warnings"):
        known = before.get(field) or ()
        news.extend(("Warning", "Problem", each) for each in status[field] if each not in known)
    subject = {name: metadata.get(name) for name in ("name", "namespace", "uid")}
    for number, (level, reason, message) in enumerate(news):
        name = f"rollout-{metadata['uid']}.{metadata['resourceVersion']}.{number}"
        fields = _event({"apiVersion": "meshd.dev/v1", "kind": "Rollout", **subject}, level, reason, message, now)
        yield {"metadata": {"name": name}, **fields}


def held_pods(summary: RolloutSummary) -> Iterator[tuple[Instance, str]]:
    """Yield the pods that only their Rollout keeps unready, each with the reason."""
    split = summary.split
    if split is None or summary.row.canary is None:
        return
    for instance in summary.pods:
        labels = instance.pod.labels
        is_held = instance.state is State.HELD and split.version_of(labels) == summary.row.canary
        if is_held and (reason := split.unready_reason(labels)):
            yield instance, reason


def hold_event(instance: Instance, reason: str, row: RolloutRow, now: str) -> dict[str, Any]:
    """Return the Event that explains the failed readiness probes of a held pod."""
    command = f"kubectl describe rollouts.meshd.dev -n {row.namespace}"
    message = f"The sidecar keeps this pod unready, because {reason}. See `{command}`."
    level = "Normal"
    if row.phase == FAILED:
        level, message = "Warning", f"{message} {row.message}"
    uid = instance.pod.uid
    subject = {"apiVersion": "v1", "kind": "Pod", "name": instance.id.name, "namespace": instance.namespace, "uid": uid}
    name = f"rollout-{uid}.{epoch_seconds(now)}"
    return {"metadata": {"name": name}, **_event(subject, level, "HeldByRollout", message, now)}


def _event(subject: Mapping[str, Any], level: str, reason: str, message: str, now: str) -> dict[str, Any]:
    return {
        "involvedObject": subject,
        "type": level,
        "reason": reason,
        "message": message[:MAX_EVENT_LENGTH],
        "source": {"component": "meshd"},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    }
