name: debian
description: Makes a job's privileged container behave like an ordinary Debian machine.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # The runner's user owns both folders. Git refuses such a repository, and Firefox such a home.
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        chown root: "$HOME"
        # The runner's Docker engine sees neither the files nor the network of this container. The tests start their own.
        if mountpoint -q /var/run/docker.sock; then umount /var/run/docker.sock; fi
        # Loop devices that the kernel adds later do not appear in a container.
        for number in {0..31}; do
          [[ -e /dev/loop$number ]] || mknod "/dev/loop$number" b 7 "$number"
        done
        echo LANG=C.UTF-8 >>"$GITHUB_ENV"
        tests/make/require python3-venv iproute2 zstd
