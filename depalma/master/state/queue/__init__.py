"""Which jobs are ready, and which hosts may run them. [pure]"""
