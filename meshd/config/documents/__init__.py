"""Documents from all sources: read, merged, compared and written."""
