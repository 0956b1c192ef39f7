"""Certificates, secrets, and how a machine joins."""
