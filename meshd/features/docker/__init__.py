"""Docker: the node agent adds labelled containers to the mesh, and ``meshd compose`` labels those of a project.

Begin with ``capture/``, which gives each container its rules and a sidecar. ``programs/`` has the processes that run it,
``compose/`` writes the override file of a project, and ``cli/`` has the commands.

In the control plane, ``control.py`` opens ``api.py`` for the agents, and ``instances.py`` reads their reports for the
inventory. ``routes.py`` tells the agents what their gateways must reach. The sites that labels publish are a source of
the core (``control/sources/sidecars/sites.py``).
"""
