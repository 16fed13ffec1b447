# A mesh of containers: `shop` calls `reviews` over mutual TLS. docs/tasks/compose.md explains it.
name: meshstore

x-meshstore: &meshstore
  image: ${MESHSTORE_IMAGE:-meshstore:0.6.0}
  # A new volume belongs to root.
  user: "0"
  cap_drop: [ALL]
  read_only: true
  working_dir: /data
  environment: {MESHSTORE_SERVER: server}

x-token: &token
  <<: *meshstore
  depends_on: {server: {condition: service_healthy}}

x-sidecar: &sidecar
  <<: *meshstore
  entrypoint: [meshstore, proxy, sidecar, --token-file, token, --trust-bundle, ca.crt, --state-dir, state, --capture-user, "1000"]
  cap_add: [NET_ADMIN]
  restart: unless-stopped

x-application: &application
  image: ${APPLICATION_IMAGE:-busybox}
  # The sidecar captures the connections of this user.
  user: "1000"
  stop_signal: SIGKILL

services:
  server:
    <<: *meshstore
    command: server --listen-mesh-addr 0.0.0.0:15012 --advertise-mesh-addr server:15012
    volumes: ["server:/data"]
    healthcheck: {test: [CMD, meshstore, mesh, get, services], interval: 3s, retries: 20}
    restart: unless-stopped

  reviews-token:
    <<: *token
    command: cluster token create default/reviews --output-dir /sidecar
    volumes: ["server:/data", "reviews:/sidecar"]
  reviews-app:
    <<: *application
    command: sh -c 'echo five stars > /tmp/index.html && exec httpd -f -p 9080 -h /tmp'
  reviews-sidecar:
    <<: *sidecar
    command: --name reviews-1 --service-account reviews --labels app=reviews --capture 9080
    network_mode: service:reviews-app
    volumes: ["reviews:/data"]
    depends_on:
      reviews-token: {condition: service_completed_successfully}
      reviews-app: {condition: service_started, restart: true}

  shop-token:
    <<: *token
    command: cluster token create default/shop --output-dir /sidecar
    volumes: ["server:/data", "shop:/sidecar"]
  shop-app:
    <<: *application
    command: sh -c 'while sleep 1; do wget -q -O - http://reviews:9080/; done'
  shop-sidecar:
    <<: *sidecar
    command: --name shop-1 --service-account shop --labels app=shop
    network_mode: service:shop-app
    volumes: ["shop:/data"]
    depends_on:
      shop-token: {condition: service_completed_successfully}
      shop-app: {condition: service_started, restart: true}

volumes: {server: {}, reviews: {}, shop: {}}
