"""What a job asks for: its command, its tasks, its schedule, and how it may be changed or reused. [pure]"""
