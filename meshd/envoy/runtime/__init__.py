"""A running Envoy: its process, the xDS server, its admin interface and its Wasm modules."""
