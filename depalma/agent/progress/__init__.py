"""What tasks report, and what they use while they run (docs/progress.md)."""
