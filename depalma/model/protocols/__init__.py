"""The messages that agents, masters and clients exchange beside JSON. [pure]"""
