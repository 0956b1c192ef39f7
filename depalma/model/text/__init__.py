"""Reads and writes what users type: sizes, durations, times, ids, names and saved texts. [pure]"""
