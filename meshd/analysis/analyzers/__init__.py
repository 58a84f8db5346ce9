"""The analyzers of `meshd analyze`: they find mistakes in a configuration that is valid resource by resource."""
