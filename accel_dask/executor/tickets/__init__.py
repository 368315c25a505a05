"""The network server through which an executor receives signed query requests (*tickets*).

Start reading at `server`.
"""
