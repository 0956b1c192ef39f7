"""What masters, agents and clients share, and what touches the world: files, certificates, streams."""
