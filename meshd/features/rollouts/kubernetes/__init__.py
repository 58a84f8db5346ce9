"""Rollouts in a cluster that is the store.

``watch.py`` and ``deployments.py`` read the Deployments, and ``intents.py`` decides what they mean for a Rollout.
``reporter.py`` passes that on, and writes the status and the Events of ``status.py``.
"""
