"""The control plane: it compiles resources into snapshots, issues certificates and registers proxies.

Data that is missing or unreadable does not count as deleted. Three modules apply this rule:

* ``config/documents/readings.py`` decides when changed files are published.
* ``state/table.py`` says what an unreadable state file means.
* ``staleness/gate.py`` decides whether a proxy may get the control plane's copy.
"""
