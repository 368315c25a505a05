"""Lazy frames and series with the methods of pandas. Start reading at `frame`."""
