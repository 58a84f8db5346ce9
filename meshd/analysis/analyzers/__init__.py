"""The analyzers of `meshd analyze`: they find problems in a configuration that is valid resource by resource."""
