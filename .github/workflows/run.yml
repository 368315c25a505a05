# Runs one command in the environment that all workflows share.
name: Run

on:
  workflow_call:
    inputs:
      command:
        description: The command to run in the checkout.
        required: true
        type: string
      python:
        description: The Python version.
        default: "3.14"
        type: string
      minutes:
        description: The time limit of the job.
        default: 90
        type: number

permissions:
  contents: read

jobs:
  run:
    name: Python ${{ inputs.python }}
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.minutes }}
    container:
      # Debian 12 has the versions of PostgreSQL, MariaDB and etcd that the tests compare with.
      image: buildpack-deps:bookworm
      # The tests create control groups, keep shards in /dev/shm, and leave orphans to be reaped.
      options: --privileged --shm-size=8g --init
    defaults:
      run:
        shell: bash -leo pipefail {0} # a login shell activates the micromamba environment
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: python
          create-args: python=${{ inputs.python }}
      - name: Run ${{ inputs.command }}
        run: bash -c "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() && hashFiles('htmlcov/index.html') != '' }}
        with:
          name: coverage
          path: htmlcov
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() && hashFiles('build/durations.txt') != '' }}
        with:
          name: durations-${{ inputs.python }}
          path: build/durations.*
