"""The long-running programs: control plane, sidecar, gateway and node agent. Only this package connects the parts."""
