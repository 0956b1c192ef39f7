"""What tasks print and report, and the advice that users get when one fails. [pure]"""
