"""What `depalmactl` prints: tables, CSV, text and progress bars."""
