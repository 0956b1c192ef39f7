"""A lab of hundreds of hosts on one machine: its machines, its work, its faults and their judgement."""
