"""What clients and agents share of the resumable stream between them (docs/adr/0050-one-resumable-stream.md)."""
