apiVersion: v2
name: meshstore
description: A service mesh with the APIs of Istio and the Gateway API
version: "0.6.0"
appVersion: "0.6.0"
kubeVersion: ">=1.30.0-0"
