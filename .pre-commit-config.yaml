# Install with `make hooks`. The tools come from .venv, so they have the versions of requirements.lock.
default_install_hook_types: [pre-commit, commit-msg, pre-push]
default_stages: [pre-commit]
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types_or: [python, jupyter]
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, jupyter]
      - id: commit-subject
        name: 'commit subject is "type(scope): summary" within 72 characters'
        entry: '\A(?=[^\n]{1,72}$)([a-z]+(\([\w./-]+\))?!?: \S|fixup! |Merge |Revert )'
        args: [--multiline, --negate]
        language: pygrep
        stages: [commit-msg]
      - id: check
        name: make check
        entry: make check
        language: system
        pass_filenames: false
        always_run: true
        stages: [pre-push]
