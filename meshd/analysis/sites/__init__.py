"""The published sites, as `meshd publish` and the console read them from the resources."""
