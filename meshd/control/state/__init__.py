"""The state directory of a control plane: which files it has, and what happens if one is unreadable."""
