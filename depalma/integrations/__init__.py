"""Plugins for other libraries: joblib, Snakemake and pytest. Each is loaded by its library, which is no dependency."""
