"""Examples of the writes on hosts, masters, users and the scheduling policy."""
