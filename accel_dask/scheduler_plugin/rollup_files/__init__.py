"""Keeps the rollup files of every epoch in line with its dataset's list of rollups.

Start with `commits.py`. `files.py` decides about one rollup, `limits.py` bounds the number of
files, and `waits.py` decides how long a new epoch waits for its rollups. The functions in this
package have no side effects.
"""
