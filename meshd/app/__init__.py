"""The long-running programs: control plane, sidecar, gateway, node agent and demo. Only this package connects the parts."""
