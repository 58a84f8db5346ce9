"""``meshd rollout deploy``: releases a service of a Docker Compose project.

The command stores nothing, so a second run continues where the first one ended. ``steps.py`` decides from the
containers and the Rollout, and ``release.py`` runs the user's ``docker compose``.

``relay.py`` runs in the control plane's container, so the command needs no login. ``client.py`` lets the other
``rollout`` commands use it too.
"""
