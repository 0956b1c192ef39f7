"""The policies of the dispatcher, one a module. [pure]"""
