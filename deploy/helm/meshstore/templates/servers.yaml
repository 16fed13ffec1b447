{{/* Generated. To update: UPDATE_DOCS=1 cargo test -p meshstore-kubernetes chart */ -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshstore
  namespace: meshstore-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshstore
rules:
- apiGroups:
  - ""
  resources:
  - configmaps
  - namespaces
  - nodes
  - pods
  - secrets
  - services
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
- apiGroups:
  - authentication.k8s.io
  resources:
  - tokenreviews
  verbs:
  - create
- apiGroups:
  - ""
  resources:
  - configmaps
  verbs:
  - create
  - patch
  resourceNames:
  - meshstore-trust-bundle
- apiGroups:
  - admissionregistration.k8s.io
  resources:
  - mutatingwebhookconfigurations
  - validatingwebhookconfigurations
  verbs:
  - get
  - list
  - watch
  - patch
  resourceNames:
  - meshstore
- apiGroups:
  - ""
  resources:
  - serviceaccounts
  - services
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - apps
  resources:
  - deployments
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - gateway.networking.k8s.io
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
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - gatewayclasses/status
  - gateways/status
  - listenersets/status
  - httproutes/status
  - grpcroutes/status
  - tlsroutes/status
  - tcproutes/status
  - referencegrants/status
  - backendtlspolicies/status
  verbs:
  - patch
- apiGroups:
  - meshstore.io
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
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - meshstore.io
  resources:
  - healthchecks/status
  - rollouts/status
  - acmeissuers/status
  - proxysettings/status
  - ratelimits/status
  - apiproducts/status
  - apiclients/status
  - apikeys/status
  - telemetrybackends/status
  - objectives/status
  verbs:
  - patch
- apiGroups:
  - networking.istio.io
  resources:
  - serviceentries
  - workloadentries
  - workloadgroups
  - virtualservices
  - destinationrules
  - gateways
  - sidecars
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - networking.istio.io
  resources:
  - serviceentries/status
  - workloadentries/status
  - workloadgroups/status
  - virtualservices/status
  - destinationrules/status
  - gateways/status
  - sidecars/status
  verbs:
  - patch
- apiGroups:
  - security.istio.io
  resources:
  - peerauthentications
  - requestauthentications
  - authorizationpolicies
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - security.istio.io
  resources:
  - peerauthentications/status
  - requestauthentications/status
  - authorizationpolicies/status
  verbs:
  - patch
- apiGroups:
  - telemetry.istio.io
  resources:
  - telemetries
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - telemetry.istio.io
  resources:
  - telemetries/status
  verbs:
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshstore
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshstore
subjects:
- kind: ServiceAccount
  name: meshstore
  namespace: meshstore-system
---
apiVersion: v1
kind: Service
metadata:
  name: meshstore
  namespace: meshstore-system
spec:
  selector:
    app.kubernetes.io/name: meshstore
    app.kubernetes.io/component: server
  ports:
  - name: tls-mesh
    port: 15012
    targetPort: 15012
    protocol: TCP
  - name: tls-webhooks
    port: 443
    targetPort: 15017
    protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: meshstore-peers
  namespace: meshstore-system
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: meshstore
    app.kubernetes.io/component: server
  ports:
  - name: tls-peer
    port: 2380
    targetPort: 2380
    protocol: TCP
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: meshstore
  namespace: meshstore-system
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: meshstore
      app.kubernetes.io/component: server
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meshstore
  namespace: meshstore-system
spec:
  replicas: {{ .Values.servers }}
  serviceName: meshstore-peers
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: meshstore
      app.kubernetes.io/component: server
  template:
    metadata:
      labels:
        app.kubernetes.io/name: meshstore
        app.kubernetes.io/component: server
    spec:
      serviceAccountName: meshstore
      enableServiceLinks: false
      securityContext:
        runAsUser: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: meshstore
                  app.kubernetes.io/component: server
              topologyKey: kubernetes.io/hostname
      containers:
      - name: server
        image: {{ .Values.image | default (print "meshstore:" .Chart.AppVersion) }}
        args:
        - server
        - --name=$(POD_NAME)
        - --data-dir=data
        - --mtls={{ .Values.mtls }}
        - --listen-mesh-addr=0.0.0.0:15012
        - >-
          --initial-advertise-peer-urls=https://$(POD_NAME).meshstore-peers.meshstore-system.svc:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --kubernetes
        - --kubernetes-image={{ .Values.image | default (print "meshstore:" .Chart.AppVersion) }}
        - --kubernetes-token-file=/var/run/meshstore/token
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        workingDir: /var/lib/meshstore
        ports:
        - name: mesh
          containerPort: 15012
          protocol: TCP
        - name: peer
          containerPort: 2380
          protocol: TCP
        - name: webhooks
          containerPort: 15017
          protocol: TCP
        - name: metrics
          containerPort: 2381
          protocol: TCP
        resources:
          requests:
            cpu: 100m
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        startupProbe:
          httpGet:
            path: /readyz
            port: 2381
          periodSeconds: 1
          timeoutSeconds: 5
          failureThreshold: 600
        readinessProbe:
          httpGet:
            path: /readyz
            port: 2381
          periodSeconds: 5
          timeoutSeconds: 5
          failureThreshold: 3
        livenessProbe:
          httpGet:
            path: /livez
            port: 2381
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 8
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - name: data
          mountPath: /var/lib/meshstore
        - name: token
          mountPath: /var/run/meshstore
          readOnly: true
      volumes:
      - name: token
        projected:
          sources:
          - serviceAccountToken:
              audience: meshstore.io
              expirationSeconds: 3600
              path: token
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
      {{ with .Values.storageClass }}storageClassName: {{ quote . }}{{ end }}
