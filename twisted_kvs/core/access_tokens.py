"""
The names with which the Helm chart's job signs its access token.

The chart of one release may run the image of another, so this module keeps its path.
"""

from __future__ import annotations

from .auth.access_tokens import AccessToken
from .auth.client_tokens import encode_token

__all__ = ["AccessToken", "encode_token"]
