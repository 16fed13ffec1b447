apiVersion: v2
name: meshstore
description: A service mesh with the APIs of Istio and the Gateway API
version: "0.5.0"
appVersion: "0.5.0"
kubeVersion: ">=1.30.0-0"
