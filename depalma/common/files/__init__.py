"""Files that several parts read or write: inputs and outputs of tasks, YAML, a host's pause file, durable writes."""
