apiVersion: v2
name: cairn
description: A secure Cairn cluster, and shared volumes for pods (experimental)
type: application
version: 0.1.0
appVersion: "0.1.0"
# The first release in which the kubelet leaves fsGroup to the driver.
kubeVersion: ">=1.26.0-0"
keywords: [storage, filesystem, csi, s3]
