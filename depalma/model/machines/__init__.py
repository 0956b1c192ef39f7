"""The machines of a cluster: hosts, their GPUs, their owners, their leases and their releases. [pure]"""
