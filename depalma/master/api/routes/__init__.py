"""The routes of the HTTP interface, a file for each resource. What they share is one level up."""
