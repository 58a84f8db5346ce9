"""The starts in the reports of a proxy become restarts."""

import pytest

from meshd.control.instances.starts import StartHistory, record_starts
from meshd.protocol.messages.graph import Starts


@pytest.mark.parametrize(
    ("reports", "restarts", "times"),
    [
        ([Starts(7, 1, 50), Starts(7, 1, 150)], 0, ()),
        ([Starts(7, 1, 50), Starts(7, 3, 10)], 2, (1090, 1090)),
        # The proxy itself has restarted.
        ([Starts(7, 1, 50), Starts(8, 1, 10)], 1, (1090,)),
        # A crash has the time of the exit, and not that of the next start.
        ([Starts(7, 1, 50, runs_application=True, exit_code=1), Starts(8, 1, 10)], 1, (1000,)),
        # A development server has reloaded twice.
        ([Starts(7, 1, 50), Starts(7, 3, 10, runs_application=True)], 0, ()),
        # A new control plane does not know when the earlier restarts were.
        ([Starts(7, 9, 50)], 8, (950,)),
    ],
)
def test_restarts_in_reports(reports, restarts, times):
    history = StartHistory()
    for number, starts in enumerate(reports):
        history = record_starts(history, starts, 1000 + 100 * number)
    assert (history.restarts, history.restart_times) == (restarts, times)
