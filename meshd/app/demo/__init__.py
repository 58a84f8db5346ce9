"""``meshd demo``: the Bookinfo application in its own mesh."""
