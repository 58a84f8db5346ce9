"""A running Envoy: its process, the xDS server, its admin interface and its Wasm modules.

``policies.py`` runs the filters of meshd's own proxy for the policies that Envoy lacks. ``patches.py`` loads Wasm
modules, and isolates the EnvoyFilters and WasmPlugins that Envoy rejects.
"""
