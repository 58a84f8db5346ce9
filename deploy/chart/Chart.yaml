apiVersion: v2
name: meshd
description: A service mesh in one Python program; Istio's configuration language.
type: application
version: 0.10.0
appVersion: "0.10.0"
kubeVersion: ">=1.29.0-0"
