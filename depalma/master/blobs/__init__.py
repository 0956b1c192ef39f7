"""Large values beside the log, named by a hash of their content; see DESIGN.md."""
