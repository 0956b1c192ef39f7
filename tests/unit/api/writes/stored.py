"""Examples of the writes on code, data sets and webhooks."""
