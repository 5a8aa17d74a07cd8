"""As much of the Kubernetes API as Helm needs to render a chart that looks at the cluster."""

import contextlib
import http.server
import json
import threading

KINDS = {
    "api/v1": ["ConfigMap", "PersistentVolumeClaim", "Pod", "Secret", "Service", "ServiceAccount"],
    "apis/apps/v1": ["StatefulSet"],
    "apis/autoscaling/v2": ["HorizontalPodAutoscaler"],
    "apis/batch/v1": ["CronJob", "Job"],
    "apis/cert-manager.io/v1": ["Certificate"],
    "apis/networking.k8s.io/v1": ["Ingress", "NetworkPolicy"],
    "apis/policy/v1": ["PodDisruptionBudget"],
}


def answers(objects):
    """The documents by their path, for a cluster with these objects in the namespace `default`."""
    groups = []
    pages = {
        "version": {"major": "1", "minor": "30", "gitVersion": "v1.30.0"},
        "api": {"versions": ["v1"]},
        "apis": {"groups": groups},
    }
    for path, kinds in KINDS.items():
        group_version = path.partition("/")[2]
        group, _, version = group_version.rpartition("/")
        if group:
            groups.append({"name": group, "versions": [{"groupVersion": group_version, "version": version}]})
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True} for kind in kinds]
        pages[path] = {"groupVersion": group_version, "resources": resources}
        for kind in kinds:
            items = [one for one in objects if one["kind"] == kind]
            folder = f"{path}/namespaces/default/{kind.lower()}s"
            pages[folder] = {"apiVersion": group_version, "kind": f"{kind}List", "items": items}
            pages |= {f"{folder}/{one['metadata']['name']}": one for one in items}
    return pages


@contextlib.contextmanager
def serve(objects):
    """Serves the objects on loopback, and yields the URL."""
    pages = answers(objects)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            page = pages.get(self.path.partition("?")[0].strip("/"))
            self.send_response(200 if page else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(page).encode() if page else b"")

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
