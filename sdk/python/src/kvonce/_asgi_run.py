"""The former location of a function that a pickle can name; see _pickles.py."""

from ._middleware.run import nothing_done

__all__ = ["nothing_done"]
