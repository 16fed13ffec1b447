{{/* Generated. To update: UPDATE_DOCS=1 cargo test -p meshstore-kubernetes chart */ -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "serviceentries.networking.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: serviceentries.networking.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: ServiceEntry
    plural: serviceentries
    shortNames:
    - se
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1alpha3
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "workloadentries.networking.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: workloadentries.networking.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: WorkloadEntry
    plural: workloadentries
    shortNames:
    - we
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1alpha3
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "workloadgroups.networking.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: workloadgroups.networking.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: WorkloadGroup
    plural: workloadgroups
    shortNames:
    - wg
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1alpha3
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "virtualservices.networking.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: virtualservices.networking.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: VirtualService
    plural: virtualservices
    shortNames:
    - vs
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1alpha3
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "destinationrules.networking.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: destinationrules.networking.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: DestinationRule
    plural: destinationrules
    shortNames:
    - dr
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1alpha3
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "healthchecks.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: healthchecks.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: HealthCheck
    plural: healthchecks
    shortNames:
    - hc
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "rollouts.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: rollouts.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: Rollout
    plural: rollouts
    shortNames: []
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "gateways.networking.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: gateways.networking.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: Gateway
    plural: gateways
    shortNames:
    - gw
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1alpha3
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "acmeissuers.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: acmeissuers.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: AcmeIssuer
    plural: acmeissuers
    shortNames: []
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "peerauthentications.security.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: peerauthentications.security.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: security.istio.io
  scope: Namespaced
  names:
    kind: PeerAuthentication
    plural: peerauthentications
    shortNames:
    - pa
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "requestauthentications.security.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: requestauthentications.security.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: security.istio.io
  scope: Namespaced
  names:
    kind: RequestAuthentication
    plural: requestauthentications
    shortNames:
    - ra
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "authorizationpolicies.security.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: authorizationpolicies.security.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: security.istio.io
  scope: Namespaced
  names:
    kind: AuthorizationPolicy
    plural: authorizationpolicies
    shortNames:
    - ap
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "sidecars.networking.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: sidecars.networking.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: Sidecar
    plural: sidecars
    shortNames: []
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1beta1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1alpha3
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "proxysettings.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: proxysettings.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: ProxySettings
    plural: proxysettings
    shortNames: []
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "ratelimits.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: ratelimits.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: RateLimit
    plural: ratelimits
    shortNames:
    - rl
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "apiproducts.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: apiproducts.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: ApiProduct
    plural: apiproducts
    shortNames: []
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "apiclients.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: apiclients.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: ApiClient
    plural: apiclients
    shortNames: []
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "apikeys.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: apikeys.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: ApiKey
    plural: apikeys
    shortNames: []
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "telemetries.telemetry.istio.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: telemetries.telemetry.istio.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: telemetry.istio.io
  scope: Namespaced
  names:
    kind: Telemetry
    plural: telemetries
    shortNames:
    - telemetry
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
  - name: v1alpha1
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "telemetrybackends.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: telemetrybackends.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: TelemetryBackend
    plural: telemetrybackends
    shortNames: []
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
{{ $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "objectives.meshstore.io" -}}
{{ if or (not $known) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name) -}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: objectives.meshstore.io
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: meshstore.io
  scope: Namespaced
  names:
    kind: Objective
    plural: objectives
    shortNames:
    - slo
    categories:
    - meshstore
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        x-kubernetes-preserve-unknown-fields: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Accepted
      type: string
      jsonPath: .status.conditions[?(@.type=="Accepted")].status
    - name: Programmed
      type: string
      jsonPath: .status.conditions[?(@.type=="Programmed")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
{{ end -}}
