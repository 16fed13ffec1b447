# A test node has two CPUs, which are too few for the default requests of all proxies of a suite.
sidecar: {resources: {requests: {cpu: 10m}}}
gateway: {resources: {requests: {cpu: 10m}}}
