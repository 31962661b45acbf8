"""Runs a function over shards: in this process, in a pool, or on a Dask cluster."""
