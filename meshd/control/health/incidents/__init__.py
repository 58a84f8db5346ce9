"""Finds incidents in the calls of the last hour: which service got worse, in what way, and since when.

``rules.py`` has the one function that decides. It reads ``history.py``, and compares calls with ``measures.py``.
``symptoms.py`` finds the services whose calls got worse, and ``causes.py`` follows each down to the deepest one.
``facts.py``, ``parts.py``, ``reasons.py`` and ``sites.py`` describe that service in the words of ``text.py``.
``downtime_watch.py`` reads the faults of instances from the inventory, and ``downtime.py`` follows them over time.
``downtime_entries.py`` joins them with the ``entries.py`` about calls.
``lines.py`` writes the lines of the verdict.
``watch.py`` calls the rules for the services that ``screening.py`` selects.
"""
