"""The state as users and programs see it. [pure]"""
