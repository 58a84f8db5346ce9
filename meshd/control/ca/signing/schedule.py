"""Decides when the next step of an automatic root rotation is due. Pure.

A new root is prepared and trusted. It signs when every proxy trusts it. The previous root is removed when the last
certificate below it has expired. A proxy that never accepts the new root delays this for at most one certificate
lifetime: by then the proxy has received the root with its next certificate, and otherwise the cross-signed
certificates connect both roots. Source: Istio replaces its own root when less than a fifth of its lifetime is left
(``selfsignedcarootcertrotator.go``).
"""

from __future__ import annotations

from enum import StrEnum

import attrs

from meshd.units import MINUTES

ROTATION_SHARE = 0.2
"""The last part of a root's lifetime, in which it is replaced."""
MIN_TRUST_PERIOD = 10 * MINUTES
"""The shortest time between trusting a root and signing with it, because other programs may need the new root, too. It
is a tenth of a certificate's lifetime if that is less."""


class Step(StrEnum):
    """The next step."""

    NONE = ""
    PREPARE = "prepare"
    TAKE_OVER = "take over"
    """An operator prepared the root, but there is no time left to wait for the operator's next step."""
    ACTIVATE = "activate"
    FORCE = "force"
    """Like ``ACTIVATE``, although some proxies do not trust the root yet."""


@attrs.frozen
class RotationState:
    """The present situation. Times are seconds since the epoch."""

    now: float
    begins: float
    """The lifetime of the signing root."""
    ends: float
    leaf_life: float
    prepared: float | None = None
    """When its successor was prepared, if there is one."""
    by_itself: bool = False
    untrusted: bool = False
    """Whether some proxy does not trust the successor yet."""


def due_step(situation: RotationState) -> Step:
    """Return the step that is due now."""
    now, prepared = situation.now, situation.prepared
    late = situation.ends - now < ROTATION_SHARE * (situation.ends - situation.begins)
    if prepared is None:
        return Step.PREPARE if late else Step.NONE
    if not situation.by_itself:
        return Step.TAKE_OVER if late else Step.NONE
    return external_root_step(now, prepared, situation.leaf_life, missing=situation.untrusted)


def external_root_step(now: float, prepared: float, leaf_life: float, *, missing: bool) -> Step:
    """Return whether to sign below an external root that has been trusted since ``prepared``."""
    if now - prepared > leaf_life:
        return Step.FORCE if missing else Step.ACTIVATE
    settled = now - prepared >= min(MIN_TRUST_PERIOD, leaf_life / 10)
    return Step.ACTIVATE if settled and not missing else Step.NONE
