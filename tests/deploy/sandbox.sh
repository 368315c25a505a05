#!/bin/bash
# Usage: sandbox.sh TOOLS COMMAND...
#
# Runs COMMAND where container runtimes cannot change this machine: in new namespaces, without a
# route to any other network, with an empty /run, /var/lib and /var/log, with read-only kernel
# settings, and in control groups below the caller's. All processes end when COMMAND does.
set -euo pipefail

# Prints the mount point, file system type and options of each control group hierarchy.
hierarchies() { awk '$3 ~ /^cgroup2?$/ { print $2, $3, $4 }' /proc/self/mounts; }

# Prints the directory of this process's control group in each hierarchy.
own_groups() {
    hierarchies | while read -r directory type options; do
        while IFS=: read -r _ controllers path; do
            if [[ $type = cgroup2 && -z $controllers || -n $controllers && ,$options, = *,$controllers,* ]]; then
                echo "$directory${path%/}"
            fi
        done </proc/self/cgroup
    done
}

remove_groups() {
    for group in "${groups[@]}"; do
        # The kernel needs a moment to remove the processes of a PID namespace that has ended.
        for _ in {1..50}; do
            find "$group" -depth -type d -exec rmdir {} + 2>/dev/null && continue 2
            sleep 0.2
        done
        echo "sandbox: could not remove the control group $group" >&2
    done
}

outside() {
    export ACCEL_DEPLOY_TOOLS
    ACCEL_DEPLOY_TOOLS=$(realpath "$1")
    shift
    # The runtimes keep their image caches in TOOLS, and only one may use a cache at a time.
    exec 9>"$ACCEL_DEPLOY_TOOLS/lock"
    flock 9
    groups=()
    trap remove_groups EXIT
    for parent in $(own_groups); do
        mkdir "$parent/deploy-test-$$"
        groups+=("$parent/deploy-test-$$")
        for file in cpuset.cpus cpuset.mems; do
            [ ! -e "$parent/tasks" ] || [ ! -e "$parent/$file" ] || cp "$parent/$file" "${groups[-1]}/$file"
        done
    done
    (
        for group in "${groups[@]}"; do echo 0 >"$group/cgroup.procs"; done
        exec unshare --net --mount --uts --ipc --pid --cgroup --kill-child --mount-proc \
            "$0" --inside "$@"
    ) <&0 &
    trap 'kill -KILL $!; wait' INT TERM
    wait $!
}

inside() {
    [ $$ = 1 ] || { echo "sandbox: --inside is for internal use" >&2; exit 1; }
    mounted=$(hierarchies)
    umount --recursive --lazy /sys
    mount -t sysfs sysfs /sys
    mount -o remount,bind,ro /sys
    mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
    while read -r directory type options; do
        mkdir -p "$directory"
        mount -t "$type" -o "$options" "$type" "$directory"
    done <<<"$mounted"

    for directory in /run /var/lib /var/log /dev/shm; do mount -t tmpfs tmpfs $directory; done
    # The runtimes also create files in /etc, /opt and /usr/libexec.
    for directory in /etc /opt /usr/libexec; do
        layer=/run/overlays$directory
        mkdir -p "$layer/upper" "$layer/work"
        mount -t overlay overlay -o "lowerdir=$directory,upperdir=$layer/upper,workdir=$layer/work" $directory
    done

    for directory in /proc/sys/{kernel,vm,fs}; do mount -o bind,ro $directory $directory; done
    # The kubelet sets these values unless it finds them, so it is shown ordinary files.
    for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
        file=$(mktemp -p /run)
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    mount --make-rshared /

    hostname node
    echo "127.0.0.1 localhost node" >/run/hosts
    mount --bind /run/hosts /etc/hosts
    ip link set lo up
    # Kubernetes needs a default route. This one leads to a bridge without ports.
    ip link add uplink type bridge
    ip address add 10.200.0.1/24 dev uplink
    ip link set uplink up
    ip route add default via 10.200.0.2

    tools=$ACCEL_DEPLOY_TOOLS
    PATH=$tools/debian/usr/bin:$tools/debian/usr/sbin:$tools/conda/bin:$PATH:/usr/sbin:$tools/linters/bin
    export HOME=/run/home ACCEL_DEPLOY_SANDBOX=1
    unset DOCKER_HOST DOCKER_CONTEXT DOCKER_CONFIG KUBECONFIG {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
    mkdir "$HOME"
    # This shell remains process 1, so that it collects orphaned processes.
    "$@" <&0 &
    wait $!
}

if [ "$1" = --inside ]; then inside "${@:2}"; else outside "$@"; fi
