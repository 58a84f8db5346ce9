"""Mixer: the policy and telemetry rules of Istio 1.4, with ``meshd convert`` and ``meshd eval``.

Begin with ``model/rules.py``, which joins the rules of ``kinds.py`` with their handlers and instances. ``compiler.py``
turns them into the snapshot's ``MixerRules`` and ``MixerReports``, which ``filters/`` runs. ``language/`` has the
expressions.

``validation.py`` and ``analyzers.py`` find problems, and ``substitutes.py`` decides what applies in place of an invalid
resource. ``migration/`` converts old kinds for ``meshd convert``.
"""
