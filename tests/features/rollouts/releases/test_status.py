"""The message of a Rollout after a deployment has failed."""

import pytest

from meshd.features.rollouts.releases.status import DeployFailure, with_deploy_failure
from meshd.protocol.messages.rollouts import FAILED, PROGRESSING, PROMOTED, RolloutRow


@pytest.mark.parametrize(
    ("phase", "before", "after"),
    [
        (PROMOTED, "v1 was promoted: no errors", "it has exited; v1 is the stable version"),
        (FAILED, "v0 was rolled back to v1: errors", "it has exited; v1 is the stable version"),
        (FAILED, "v2 was rolled back to v1: it has exited", "v2 was rolled back to v1: it has exited"),
        (PROGRESSING, "v2 gets 10%", "it has exited; v2 gets 10%"),
    ],
)
def test_a_failed_deployment_does_not_show_the_previous_verdict(phase, before, after):
    row = RolloutRow("shop", "default", "shop", phase, before, "v1")
    assert with_deploy_failure(row, DeployFailure("it has exited", 1.0)).message == after
