"""The health of a mesh: the rules behind ``meshd check``, the console and the metric ``meshd_control_check_state``.

``verdict.py`` turns the ``Facts`` of a mesh into the lines that all three share. ``api.py`` collects the facts from all
control planes, caches the result for consoles, and hides personal data from viewers.

A new line needs a rule that ``checker.py`` calls, and a ``Check`` for its metric. The checks of the local machine are in
``cli/check/``.

``instances.py`` writes the lines about instances. It reads only the inventory of ``control/instances/``.

``incidents/`` finds incidents in the last hour of the service graph, which ``control/graph/served.py`` keeps for
each instance. A simulated shop (``tests/control/health/incidents/``) tests these rules in both directions: each fault
is found at the right place, and a healthy day has no incident.
"""
