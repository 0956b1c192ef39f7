"""What the monitor and the watchdog load. Standard library only."""
