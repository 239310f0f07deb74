# Optional: "pipx install pre-commit && pre-commit install" checks each commit. Needs .venv.
repos:
  - repo: local
    hooks:
      - id: quick
        name: ruff, import contracts, unit tests
        entry: .venv/bin/nox
        language: system
        pass_filenames: false
        files: \.(py|toml|cfg)$
