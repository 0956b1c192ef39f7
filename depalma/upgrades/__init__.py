"""Reads what earlier releases have stored.

Each module turns one old form into today's, and is called where that form comes in. No other package knows an old
form. DESIGN.md has the rules.
"""
