"""Files on the local disk, for all parts of meshd.

``files.py`` reads and writes private files, and never leaves a partly written one. ``deadlines.py`` limits how long a
change waits for a stalled disk. ``locks.py`` keeps other processes out. ``copies.py`` keeps a user's files that
meshd replaces.
"""
