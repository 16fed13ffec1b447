#!/usr/bin/env bash
# Follows the tutorial "Gitea on Kubernetes" as it is written. run.sh starts it on node 1, as `tutorial.sh BINARY`.
exec "$(dirname "$(realpath "$0")")/book.sh" "$1" tutorial-kubernetes.md
