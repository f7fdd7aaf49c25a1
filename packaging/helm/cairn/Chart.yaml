apiVersion: v2
name: cairn
description: A secure Cairn cluster, and shared volumes for pods (experimental)
type: application
version: 0.4.0
appVersion: "0.4.0"
# Earlier kubelets cannot call the registration socket of the node plugin.
kubeVersion: ">=1.30.0-0"
keywords: [storage, filesystem, csi, s3]
