"""Plugins for other libraries: Dask, joblib, Snakemake and pytest. None of these is a dependency."""
