"""Entries and rows, as the rules and the Rollouts give them."""

from meshd.control.health.incidents.entries import Entry
from meshd.protocol.messages.rollouts import FAILED, RolloutRow


def entry(name, last_bad, *, ended=False, callers=(), began=0.0):
    text = f"{name}: it {'failed' if ended else 'fails'}"
    return Entry(name, name, text, ("only instance 10.0.0.7",), "read its log", began, last_bad, ended, callers)


def failed_rollout(since, **fields):
    values = {"phase": FAILED, "message": "v2 was rolled back to v1", "cause": "errors", "since": since} | fields
    return RolloutRow("shop", "default", "shop.default.svc.cluster.local", **values)
