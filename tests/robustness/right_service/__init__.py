"""The guarantee Right service: generated meshes, and the calls to their services."""
