"""The HTTPS API of the control plane.

A new route needs messages in ``protocol/messages/``, and a handler in the table of ``server.py``. It also needs a row with
its permission in docs/reference/control-api.md or docs/develop/private-api.md, which tests compare with the server.

List a handler for operators with its ``Role`` in ``operator/handlers.py``. If it needs the other control planes, add it to
``EXTENSIONS`` in ``operator/whole_mesh.py``. For the console, also serve it in ``operator/console.py``.
"""
