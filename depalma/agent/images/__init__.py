"""Installs container images on a host, and starts tasks in them (ADR 0057)."""
