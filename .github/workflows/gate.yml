# Runs the gate for each push and pull request, also in a fork, and the rest each night.
name: gate

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_dispatch:
  schedule:
    - cron: "17 1 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  parts:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        name: Choose the gate, or each nightly part as a job of its own
        run: |
          names='["gate"]'
          if [ "$GITHUB_EVENT_NAME" = schedule ]; then
            names=$(pipx run nox --list --json --tags nightly | jq -c 'map(.name)')
          fi
          echo "names=$names" >>"$GITHUB_OUTPUT"

  run:
    name: ${{ matrix.part }}
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The gate installs Debian's packages, some of which Ubuntu has only as snaps.
    container:
      image: debian:12
      # The tests reach their containers at 127.0.0.1, so the Docker engine runs in here.
      options: --privileged --init --shm-size=4g
      volumes:
        - /var/lib/docker
    steps:
      - name: Install git and Docker
        run: |
          apt-get update -q
          apt-get install -q -y bzip2 ca-certificates curl docker.io git
      - name: Start Docker
        run: |
          # The runner has mounted the socket of the host's engine here.
          umount /var/run/docker.sock
          rm /var/run/docker.sock
          # A cgroup passes its controllers on only if it has no processes of its own.
          mkdir /sys/fs/cgroup/job
          xargs -rn1 </sys/fs/cgroup/cgroup.procs >/sys/fs/cgroup/job/cgroup.procs || true
          sed 's/[a-z_]\+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
          setsid dockerd >/var/log/dockerd.log 2>&1 &
          if ! timeout 60 sh -c 'until docker version >/dev/null 2>&1; do sleep 1; done'; then
            cat /var/log/dockerd.log
            exit 1
          fi
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, and the gate runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Python, Helm and other programs come from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run "$PART"
        env:
          PART: ${{ matrix.part }}
      - name: Keep the output and the logs of the nodes
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: results-${{ matrix.part }}
          path: .nox/results
          include-hidden-files: true
