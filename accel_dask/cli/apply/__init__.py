"""The `apply`, `diff` and `export` commands, and their YAML format. Start reading at `commands`.

`settings` lists the fields of the format. `reading`, `writing` and `schema` all follow that list.
"""
