"""The messages between the control plane and proxies, node agents and operators.

Code decides by the kind of a problem, never by its text. The kinds are ``ProblemKind`` and ``LinkFault`` in
``meshd/errors.py``, and ``ApplicationFault`` in ``problems.py``.
"""
