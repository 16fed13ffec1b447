"""The measurements of scale.sh, which runs `scale.py NAMESPACE IMAGE` once the pods `caller` and `backend` are ready.

The many pods never run. They are injected like others, but their node has no kubelet, and this script writes their status.
"""

import http.client
import json
import queue
import re
import statistics
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

NAMESPACE, IMAGE = sys.argv[1:]
NODE = NAMESPACE
POD_COUNT, SERVICE_COUNT, CHANGES, STARTS = 2000, 500, 20, 5
TIMEOUT = 600
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
NO_SIDECAR = {"meshstore.io/inject": "disabled"}


def api(method, path, body=None):
    """Calls the API server through `kubectl proxy`."""
    connection = http.client.HTTPConnection(proxy_address, timeout=TIMEOUT)
    content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
    connection.request(method, path, body and json.dumps(body), {"Content-Type": content_type})
    with connection.getresponse() as response:
        text = response.read().decode()
    connection.close()
    if response.status >= 300:
        raise RuntimeError(f"{method} {path}: {response.status} {text}")
    return text


def read(path):
    return json.loads(api("GET", path))


def wait_until(what, condition, interval):
    end = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(interval)


def create_node():
    """Without heartbeats, Kubernetes would mark the node's pods unready, and evict them."""
    spec = {"taints": [{"key": "no-kubelet", "effect": "NoSchedule"}]}
    api("POST", "/api/v1/nodes", {"metadata": {"name": NODE}, "spec": spec})

    def send_heartbeats():
        while True:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": now}
            api("PATCH", f"/api/v1/nodes/{NODE}/status", {"status": {"conditions": [ready]}})
            time.sleep(10)

    threading.Thread(target=send_heartbeats, daemon=True).start()


def create_pod(name, labels, node=None):
    container = {"name": "app", "image": IMAGE, "ports": [{"name": "http", "containerPort": 8080}]}
    spec = {"nodeName": node, "containers": [container], "terminationGracePeriodSeconds": 0}
    api("POST", PODS, {"metadata": {"name": name, "labels": labels}, "spec": spec})


def set_status(name, address, is_ready):
    conditions = [{"type": "Ready", "status": str(is_ready)}]
    status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": conditions}
    api("PATCH", f"{PODS}/{name}/status", {"status": status})


def create_service(name):
    spec = {"selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]}
    api("POST", f"/api/v1/namespaces/{NAMESPACE}/services", {"metadata": {"name": name}, "spec": spec})


def populate():
    def add_pod(n):
        create_pod(f"pod-{n}", {"app": f"service-{n % SERVICE_COUNT}"}, NODE)
        set_status(f"pod-{n}", f"10.245.{n // 250}.{n % 250 + 1}", True)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add_pod, range(POD_COUNT)))
        list(pool.map(create_service, (f"service-{n}" for n in range(SERVICE_COUNT))))
    slices = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
    wait_until("Kubernetes' own controllers are done", lambda: len(read(slices)["items"]) >= SERVICE_COUNT, 5)


def server_rss():
    metrics = api("GET", "/api/v1/namespaces/meshstore-system/pods/meshstore-0:2381/proxy/metrics")
    return float(re.search(r"^process_resident_memory_bytes (\S+)", metrics, re.MULTILINE)[1]) / 2**20


def propagation_delays():
    """From sending the patch that makes a Service's only pod ready, to reading the caller's first status 200.

    That includes the API server's write, up to 10 ms until the next request, that request, and `kubectl exec`.
    """
    address = read(f"{PODS}/backend")["status"]["podIP"]
    create_service("target")
    create_pod("target", {"app": "target", **NO_SIDECAR}, NODE)
    cluster_ip = read(f"/api/v1/namespaces/{NAMESPACE}/services/target")["spec"]["clusterIP"]
    # Unlike stdout, stderr is not buffered.
    curl = ["curl", "-s", "--rate", "100/s", "-o", "/dev/null", "-w", "%{stderr}%{http_code}\n", f"http://{cluster_ip}/?[1-1000000]"]
    caller = subprocess.Popen(["kubectl", "-n", NAMESPACE, "exec", "caller", "-c", "caller", "--", *curl], stderr=subprocess.PIPE, text=True)
    responses = queue.Queue()

    def read_responses():
        for line in caller.stderr:
            responses.put((line.strip(), time.monotonic()))

    def change(is_ready, status):
        start = time.monotonic()
        set_status("target", address, is_ready)
        while True:
            seen, at = responses.get(timeout=TIMEOUT)
            if seen == status and at > start:
                return at - start
            if at > start + TIMEOUT:
                raise TimeoutError(f"the caller gets {seen}, not {status}")

    threading.Thread(target=read_responses, daemon=True).start()
    try:
        # The syncer keeps the order of pods, so after this it has all others.
        change(True, "200")
        delays = []
        for _ in range(CHANGES):
            change(False, "503")
            time.sleep(1)  # Each change is to be measured alone, not batched with the previous one.
            delays.append(change(True, "200"))
        return delays
    finally:
        caller.terminate()
        api("DELETE", f"{PODS}/caller?gracePeriodSeconds=0")


def start_time(name, labels):
    """From creating a real pod until it is ready."""

    def is_ready():
        conditions = read(f"{PODS}/{name}")["status"].get("conditions", [])
        return any(one["type"] == "Ready" and one["status"] == "True" for one in conditions)

    start = time.monotonic()
    create_pod(name, labels)
    wait_until(f"the pod {name} is ready", is_ready, 0.05)
    elapsed = time.monotonic() - start
    api("DELETE", f"{PODS}/{name}")
    return elapsed


def main():
    empty = server_rss()
    create_node()
    populate()
    delays = propagation_delays()
    print(f"With {POD_COUNT} pods and {SERVICE_COUNT} Services:")
    print(f"the server's RSS: {server_rss():.0f} MiB ({empty:.0f} MiB without them)")
    print(f"from a pod's change to its caller: median {statistics.median(delays) * 1000:.0f} ms, worst of {CHANGES} {max(delays) * 1000:.0f} ms", flush=True)
    starts = [(start_time(f"plain-{n}", NO_SIDECAR), start_time(f"injected-{n}", {})) for n in range(STARTS)]
    plain, injected = map(statistics.median, zip(*starts))
    print(f"injection adds {injected - plain:.1f} s to a pod's start: {injected:.1f} s against {plain:.1f} s, medians of {STARTS}")


proxy = subprocess.Popen(["kubectl", "proxy", "--port=0"], stdout=subprocess.PIPE, text=True)
try:
    proxy_address = proxy.stdout.readline().split()[-1]  # "Starting to serve on 127.0.0.1:PORT"
    main()
finally:
    proxy.terminate()
