"""Pins repositories of the Hugging Face Hub, and brings them into the cluster (docs/adr/0058)."""
