"""What tasks run on: synced code, projects, their environments, and container images. [pure]"""
