"""The node agent's server for the programs of a machine: the SPIFFE Workload API and Envoy's SDS, on one Unix socket."""
