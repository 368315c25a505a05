"""Maintains each epoch's rollup files, so that they match the dataset's list of rollups.

Start with `commits.py`. `files.py` manages the files of one rollup, `limits.py` bounds the number
of files, and `waits.py` decides how long a new epoch waits for its rollups. The functions in this
package have no side effects.
"""
