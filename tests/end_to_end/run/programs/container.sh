# shellcheck shell=sh
# Runs busybox with these arguments in a container whose file system is ./root. It needs a mount namespace of its own, and changes
# nothing outside of its directory.
mount -t cgroup2 none /sys/fs/cgroup &&
  exec podman --root "$PWD/storage" --runroot "$PWD/run" --tmpdir "$PWD/tmp" --storage-driver vfs --events-backend none \
    --cgroup-manager cgroupfs --runtime crun run --rm --cgroups disabled --ulimit nofile=1024:1024 --ulimit nproc=1024:1024 \
    --network host --rootfs "$PWD/root" /busybox "$@"
