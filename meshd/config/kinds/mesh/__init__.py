"""MeshConfig and MeshNetworks: the settings of the whole mesh."""
