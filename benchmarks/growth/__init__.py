"""How the cost of each command, console route and ``meshd.testing`` grows with the mesh.

``meshes`` generates the inputs, ``rows`` lists what is timed, ``lab`` runs it, and ``rules`` judges the figures.
``control`` is the control plane with a counter of the YAML that it parses.
"""
