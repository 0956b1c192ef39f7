"""The commands of `depalmactl`. Each is imported only when it runs (`ctl/main.py` lists them)."""
