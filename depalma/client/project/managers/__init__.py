"""The locks of Poetry, PDM, Pipenv and pixi."""
