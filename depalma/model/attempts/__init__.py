"""A task while it runs on a host: its variables, ports and signals, its worker, and how it ends. [pure]"""
