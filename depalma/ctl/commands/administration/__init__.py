"""The commands about users, what they have used, the order of their jobs, and webhooks."""
