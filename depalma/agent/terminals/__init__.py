"""The terminal of an interactive task: two small programs that run inside the task, and their command lines."""
