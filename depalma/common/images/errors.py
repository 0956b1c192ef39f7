"""What can go wrong with an image."""

from depalma.errors import ConfigError


class ImageError(ConfigError):
    """The image cannot be used."""


class NotAtOrigin(ImageError):
    """The registry or archive lacks the image, or a part of it."""


class TransferFailed(ImageError):
    """The image has not arrived, but another try or another machine may get it."""


class Throttled(TransferFailed):
    """The registry is reachable, but takes no more requests for now."""


class DamagedLayer(TransferFailed):
    """The bytes that have arrived do not match their digest."""


class AccessDenied(ImageError):
    """The registry wants a login, or another one. Many registries also answer so for an image that does not exist."""


class NotCached(ImageError):
    """Describing the image would cost a pull, which the caller has not allowed."""
