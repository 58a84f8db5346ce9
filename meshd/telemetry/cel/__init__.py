"""CEL, the Common Expression Language, which Telemetry resources use for conditions and labels.

``parser.py`` reads an expression; ``compiler.py`` makes a function of it for a given set of attributes. All modules
are pure.

Only a part of the language is supported. A complete implementation would cost a proxy seconds at its start and half
of its memory again.
"""
