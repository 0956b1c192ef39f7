"""What the HTTP interface returns, and who may see which field of it. [pure]"""
