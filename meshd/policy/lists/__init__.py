"""Lists of callers, for AccessList resources and for Mixer's listchecker.

``urls.py`` defines the allowed sources of a list. ``loader.py`` loads a list and keeps it up to
date. ``parser.py`` parses the lines and searches in them.
"""
