apiVersion: v2
name: holdfast
description: A distributed POSIX filesystem that stores volumes on the disks of your Kubernetes nodes
type: application
# Both match the Cargo workspace version: the binary, the image and the chart share one version.
version: 0.5.0
appVersion: 0.5.0
# Required for sidecar containers (init containers with restartPolicy: Always).
kubeVersion: ">=1.33.0-0"
