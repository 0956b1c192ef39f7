"""Reads container images from registries and archives. Clients and agents both use it."""
