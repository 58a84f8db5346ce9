"""Watches the calls after a change of the configuration, and takes a guarded change back if they begin to fail.

Begin with ``watch.py``. ``rises.py`` and ``routes.py`` find the calls that fail since a change, and ``causes.py`` those
that the change can affect. ``verdict.py`` compares two samples of calls, also for incidents and Rollouts.
"""
