"""Rollouts: automatic canary releases, with ``meshd rollout`` and its ``deploy`` for Docker Compose.

Begin with ``kinds.py`` for what a user writes, and continue with ``releases/``, which decides. ``control.py`` adds that to
a control plane, and ``api.py`` serves it. The decision reaches the compiler as the status of the Rollout
(``config/model/discovery/split.py``), and ``browsers.py`` adds the routes that keep a browser with its version.

``kubernetes/`` follows Deployments, ``analyzers/`` finds Rollouts without effect, and ``cli/`` has the commands.
``deploy/`` also needs the feature ``docker``.
"""
