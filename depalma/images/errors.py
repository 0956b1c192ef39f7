"""What can go wrong with an image."""

from depalma.errors import ConfigError


class ImageError(ConfigError):
    """The image cannot be used."""


class NotAtOrigin(ImageError):
    """The registry or archive lacks the image, or a part of it."""


class TransferFailed(ImageError):
    """The image has not arrived, but another try or another machine may get it."""
