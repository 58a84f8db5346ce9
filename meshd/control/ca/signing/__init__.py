"""The certificate authorities that sign for the mesh, the trusted roots, and the change from one root to the next.

A new upstream CA is an ``IntermediateSigner``, listed in ``app/control/ca.py``.
"""
