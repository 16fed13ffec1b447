{{/* Generated. To update: UPDATE_DOCS=1 cargo test -p meshstore-kubernetes chart */ -}}
{{ if .Values.istioInjection -}}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: meshstore
webhooks:
- name: namespace.inject.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /inject
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - "*"
    resources:
    - pods
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: meshstore.io/inject
      operator: In
      values:
      - enabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  objectSelector:
    matchExpressions:
    - key: sidecar.istio.io/inject
      operator: NotIn
      values:
      - "false"
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  reinvocationPolicy: IfNeeded
- name: pod.inject.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /inject
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - "*"
    resources:
    - pods
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  objectSelector:
    matchExpressions:
    - key: meshstore.io/inject
      operator: In
      values:
      - enabled
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  reinvocationPolicy: IfNeeded
- name: istio-namespace.inject.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /inject
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - "*"
    resources:
    - pods
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: istio-injection
      operator: In
      values:
      - enabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  objectSelector:
    matchExpressions:
    - key: sidecar.istio.io/inject
      operator: NotIn
      values:
      - "false"
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  reinvocationPolicy: IfNeeded
- name: istio-pod.inject.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /inject
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - "*"
    resources:
    - pods
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: istio-injection
      operator: NotIn
      values:
      - disabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  objectSelector:
    matchExpressions:
    - key: sidecar.istio.io/inject
      operator: In
      values:
      - "true"
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  reinvocationPolicy: IfNeeded
- name: revision-namespace.inject.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /inject
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - "*"
    resources:
    - pods
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: istio.io/rev
      operator: Exists
    - key: istio-injection
      operator: NotIn
      values:
      - disabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  objectSelector:
    matchExpressions:
    - key: sidecar.istio.io/inject
      operator: NotIn
      values:
      - "false"
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  reinvocationPolicy: IfNeeded
- name: revision-pod.inject.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /inject
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - "*"
    resources:
    - pods
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: istio-injection
      operator: NotIn
      values:
      - disabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  objectSelector:
    matchExpressions:
    - key: istio.io/rev
      operator: Exists
    - key: sidecar.istio.io/inject
      operator: NotIn
      values:
      - "false"
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  reinvocationPolicy: IfNeeded
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: meshstore
webhooks:
- name: validate.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /validate
  rules:
  - apiGroups:
    - gateway.networking.k8s.io
    apiVersions:
    - "*"
    resources:
    - gatewayclasses
    - gateways
    - listenersets
    - httproutes
    - grpcroutes
    - tlsroutes
    - tcproutes
    - referencegrants
    - backendtlspolicies
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - meshstore.io
    apiVersions:
    - "*"
    resources:
    - healthchecks
    - rollouts
    - acmeissuers
    - proxysettings
    - ratelimits
    - apiproducts
    - apiclients
    - apikeys
    - telemetrybackends
    - objectives
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - networking.istio.io
    apiVersions:
    - "*"
    resources:
    - serviceentries
    - workloadentries
    - workloadgroups
    - virtualservices
    - destinationrules
    - gateways
    - sidecars
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - security.istio.io
    apiVersions:
    - "*"
    resources:
    - peerauthentications
    - requestauthentications
    - authorizationpolicies
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - telemetry.istio.io
    apiVersions:
    - "*"
    resources:
    - telemetries
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  failurePolicy: Ignore
  sideEffects: None
  admissionReviewVersions:
  - v1
- name: namespace.warn.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /warn
  rules:
  - apiGroups:
    - apps
    apiVersions:
    - "*"
    resources:
    - daemonsets
    - deployments
    - statefulsets
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - batch
    apiVersions:
    - "*"
    resources:
    - cronjobs
    - jobs
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Ignore
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: meshstore.io/inject
      operator: In
      values:
      - enabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
- name: istio-namespace.warn.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /warn
  rules:
  - apiGroups:
    - apps
    apiVersions:
    - "*"
    resources:
    - daemonsets
    - deployments
    - statefulsets
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - batch
    apiVersions:
    - "*"
    resources:
    - cronjobs
    - jobs
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Ignore
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: istio-injection
      operator: In
      values:
      - enabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
- name: revision-namespace.warn.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /warn
  rules:
  - apiGroups:
    - apps
    apiVersions:
    - "*"
    resources:
    - daemonsets
    - deployments
    - statefulsets
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - batch
    apiVersions:
    - "*"
    resources:
    - cronjobs
    - jobs
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Ignore
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: istio.io/rev
      operator: Exists
    - key: istio-injection
      operator: NotIn
      values:
      - disabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
{{ else -}}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: meshstore
webhooks:
- name: namespace.inject.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /inject
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - "*"
    resources:
    - pods
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: meshstore.io/inject
      operator: In
      values:
      - enabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  objectSelector:
    matchExpressions:
    - key: sidecar.istio.io/inject
      operator: NotIn
      values:
      - "false"
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  reinvocationPolicy: IfNeeded
- name: pod.inject.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /inject
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - "*"
    resources:
    - pods
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  objectSelector:
    matchExpressions:
    - key: meshstore.io/inject
      operator: In
      values:
      - enabled
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
  reinvocationPolicy: IfNeeded
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: meshstore
webhooks:
- name: validate.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /validate
  rules:
  - apiGroups:
    - gateway.networking.k8s.io
    apiVersions:
    - "*"
    resources:
    - gatewayclasses
    - gateways
    - listenersets
    - httproutes
    - grpcroutes
    - tlsroutes
    - tcproutes
    - referencegrants
    - backendtlspolicies
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - meshstore.io
    apiVersions:
    - "*"
    resources:
    - healthchecks
    - rollouts
    - acmeissuers
    - proxysettings
    - ratelimits
    - apiproducts
    - apiclients
    - apikeys
    - telemetrybackends
    - objectives
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - networking.istio.io
    apiVersions:
    - "*"
    resources:
    - serviceentries
    - workloadentries
    - workloadgroups
    - virtualservices
    - destinationrules
    - gateways
    - sidecars
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - security.istio.io
    apiVersions:
    - "*"
    resources:
    - peerauthentications
    - requestauthentications
    - authorizationpolicies
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - telemetry.istio.io
    apiVersions:
    - "*"
    resources:
    - telemetries
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  failurePolicy: Ignore
  sideEffects: None
  admissionReviewVersions:
  - v1
- name: namespace.warn.meshstore.io
  clientConfig:
    service:
      namespace: meshstore-system
      name: meshstore
      port: 443
      path: /warn
  rules:
  - apiGroups:
    - apps
    apiVersions:
    - "*"
    resources:
    - daemonsets
    - deployments
    - statefulsets
    operations:
    - CREATE
    - UPDATE
    scope: "*"
  - apiGroups:
    - batch
    apiVersions:
    - "*"
    resources:
    - cronjobs
    - jobs
    operations:
    - CREATE
    scope: "*"
  failurePolicy: Ignore
  sideEffects: None
  admissionReviewVersions:
  - v1
  namespaceSelector:
    matchExpressions:
    - key: meshstore.io/inject
      operator: In
      values:
      - enabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - meshstore-system
    - key: meshstore.io/inject
      operator: NotIn
      values:
      - disabled
{{ end -}}
