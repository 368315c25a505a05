"""The `apply`, `diff` and `export` commands, and their YAML format. Start reading at `commands`.

The module `settings` lists the fields of the format. The modules `reading`, `writing` and `schema`
all use that list.
"""
