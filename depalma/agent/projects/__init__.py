"""The environments of users' projects on this host."""
