"""The log has one line at the start of an incident, and one at its end."""

import logging

from meshd.control.health.notifications.log import IncidentLog
from tests.control.health.notifications.values import entry


def test_each_start_has_an_end(caplog):
    caplog.set_level(logging.INFO)
    earlier = entry("web", 10, ended=True)
    rounds = [
        [entry("web", 105, began=100), earlier],
        [entry("web", 110, began=100), earlier],
        [entry("db", 115, callers=("web",)), earlier],
        [entry("db", 120, ended=True)],
        [entry("db", 120, ended=True)],
    ]
    incident_log = IncidentLog(iter(rounds).__next__)
    for _ in rounds:
        incident_log.update()
    assert [(record.levelname, record.message, record.incident) for record in caplog.records] == [
        ("WARNING", "an incident has begun", "web: it fails"),
        ("INFO", "an incident has ended", "web: its cause is the incident of db"),
        ("WARNING", "an incident has begun", "db: it fails"),
        ("INFO", "an incident has ended", "db: it failed"),
    ]
