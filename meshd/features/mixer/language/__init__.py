"""The policy language of Istio 1.4's Mixer: expressions over the attributes of a request.

``parser.py`` reads an expression; ``compiler.py`` checks its types and makes a function of it.
All modules are pure.
"""
