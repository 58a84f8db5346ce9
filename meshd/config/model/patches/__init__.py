"""EnvoyFilters: their patches, and the translation of these into filters and settings of meshd."""
