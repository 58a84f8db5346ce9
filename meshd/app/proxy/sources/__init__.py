"""The places from which a proxy gets its snapshots.

Snapshots come from the control plane (``control.py``) or from local files (``files.py``). Without either, a proxy
forwards everything (``plain.py``) until it finds a control plane (``late_join.py``).
"""
