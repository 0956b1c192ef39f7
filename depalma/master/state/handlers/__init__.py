"""What applying each replicated command does. [pure]"""
