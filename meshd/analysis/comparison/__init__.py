"""Compares the files of a Git repository with an earlier revision, for ``meshd analyze --against``.

``runner.py`` analyzes both. ``git.py`` runs Git, and ``checkout.py`` writes the earlier files that ``needs.py`` selects
to a temporary directory. ``sources.py`` collects the resources of each side, ``inventory.py`` indexes them, and
``references.py`` resolves their references, with ``listeners.py`` for those to Gateways. ``changes.py`` decides which
references broke and which findings are new. ``unread.py`` finds what makes the result unknown, and ``foreign.py``
recognizes a repository that is not for meshd. ``values.py`` finds the changed values files of charts.

A new kind of reference also needs a row in ``KINDS`` of the test of ``references.py``.
"""
