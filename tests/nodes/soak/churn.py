"""One round of churn. Each uses new names, and leaves as many objects as it has found."""

import base64
import contextlib
import http.client
import json
import os

from hosts import HOSTS, SERVERS, until

# The group version and the plural of each kind.
KINDS = {
    "ConfigMap": ("v1", "configmaps"),
    "CustomResourceDefinition": ("apiextensions.k8s.io/v1", "customresourcedefinitions"),
    "DaemonSet": ("apps/v1", "daemonsets"),
    "Deployment": ("apps/v1", "deployments"),
    "Ingress": ("networking.k8s.io/v1", "ingresses"),
    "Job": ("batch/v1", "jobs"),
    "Namespace": ("v1", "namespaces"),
    "NetworkPolicy": ("networking.k8s.io/v1", "networkpolicies"),
    "PersistentVolumeClaim": ("v1", "persistentvolumeclaims"),
    "Pod": ("v1", "pods"),
    "ResourceQuota": ("v1", "resourcequotas"),
    "Secret": ("v1", "secrets"),
    "Service": ("v1", "services"),
    "StatefulSet": ("apps/v1", "statefulsets"),
}
SERVES = "trap exit TERM; mkdir /w; echo $0 >/w/index.html; httpd -f -h /w & wait"


def pod(script, container=None, **spec):
    main = {"name": "main", "image": "busybox:1.36", "command": ["sh", "-c", *script]}
    mounts = [{"name": volume["name"], "mountPath": f"/{volume['name']}"} for volume in spec.get("volumes", [])]
    return {"containers": [main | {"volumeMounts": mounts} | (container or {})], **spec}


def answer(address, host):
    with contextlib.closing(http.client.HTTPConnection(address, timeout=5)) as connection:
        connection.request("GET", "/", headers={"Host": host})
        return connection.getresponse().read().decode().strip()


class Round:
    def __init__(self, cluster, number):
        self.cluster, self.number, self.name = cluster, number, f"round-{number:04}"

    def apply(self, kind, namespace, name, **fields):
        """Returns the path of the object."""
        version, plural = KINDS.get(kind, (f"{self.name}.example.com/v1", "widgets"))
        scope = f"namespaces/{namespace}/" if namespace else ""
        path = f"/{'api' if version == 'v1' else 'apis'}/{version}/{scope}{plural}/{name}"
        body = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}
        self.cluster.must("PATCH", f"{path}?fieldManager=soak", body)
        return path

    def wait(self, path, holds):
        until(f"the status of {path}", lambda: holds(self.cluster.get(path).get("status", {})))

    def site(self, kind, namespace):
        """Applies a workload that answers with the name of this round, with a Service and an Ingress. One of
        the lasting namespaces stays on one node, so that each sample finds the same pods on each."""
        labels = {"app": "web"}
        probe = {"readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 2}}
        template = {"metadata": {"labels": labels}, "spec": pod([SERVES, self.name], probe)}
        spec = {"selector": {"matchLabels": labels}, "template": template, "revisionHistoryLimit": 1}
        if namespace == "kube-public":
            template["spec"]["nodeSelector"] = {"kubernetes.io/hostname": "agent-0"}
        if kind == "DaemonSet":
            spec["updateStrategy"] = {"rollingUpdate": {"maxUnavailable": 3}}
        self.apply("Service", namespace, "web", spec={"type": "NodePort", "selector": labels, "ports": [{"port": 80}]})
        path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}
        self.apply("Ingress", namespace, "web", spec={"rules": [{"host": namespace, "http": {"paths": [path]}}]})
        return self.apply(kind, namespace, "web", spec=spec)

    def define(self):
        """Creates a definition with a rule, and objects whose keys have never been seen."""
        group = f"{self.name}.example.com"
        sizes = {"type": "object", "additionalProperties": {"type": "integer"}}
        rule = {"rule": f"size(self) < {self.number + 2}"}
        schema = {"type": "object", "properties": {"spec": sizes | {"x-kubernetes-validations": [rule]}}}
        version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
        names = {"plural": "widgets", "kind": "Widget"}
        spec = {"group": group, "names": names, "scope": "Namespaced", "versions": [version]}
        path = self.apply("CustomResourceDefinition", None, f"widgets.{group}", spec=spec)
        for served in [f"/apis/{group}/v1/widgets", f"/openapi/v3/apis/{group}/v1"]:
            until(served, lambda served=served: all(self.cluster.send("GET", served)[0] == 200 for _ in SERVERS))
        for number in range(20):
            self.apply("Widget", self.name, f"w{number}", spec={f"{self.name}-{number}": number})
        return path

    def watch(self, stack):
        """Opens watches on each server. Nothing reads them."""
        for server in SERVERS:
            for path in [
                "/api/v1/pods?",
                f"/api/v1/namespaces/{self.name}/configmaps?timeoutSeconds=3&",
                f"/api/v1/secrets?labelSelector={self.name}&allowWatchBookmarks=true&",
                f"/api/v1/pods?fieldSelector=spec.nodeName={self.name}&",
                f"/apis/{self.name}.example.com/v1/widgets?",
            ]:
                stack.enter_context(contextlib.closing(self.cluster.connect(server))).request("GET", f"{path}watch=1")

    def start_job(self):
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
        # A repository of each round would stay: servers remove those of deleted volumes once a day, by a timer.
        metadata = {"name": "data", "annotations": {"kontiki.local/backup-interval": "never"}}
        path = self.apply("PersistentVolumeClaim", self.name, "data", metadata=metadata, spec=claim)
        self.cluster.claims.add(self.cluster.get(path)["metadata"]["uid"])
        volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
        script = "until timeout 3 wget -qO /data/page http://web; do sleep 1; done"
        spec = pod([script], volumes=volumes, restartPolicy="Never")
        return self.apply("Job", self.name, "fetch", spec={"template": {"spec": spec}})

    def start_failing(self):
        """Starts a pod whose image is missing, one that fits no node, and one that crashes. Returns the last."""
        node = list(HOSTS)[self.number % len(HOSTS)]
        missing = {"image": f"localhost:1/{self.name}"}
        self.apply("Pod", self.name, "missing", spec=pod(["true"], missing, nodeName=node))
        self.apply("Pod", self.name, "pending", spec=pod(["true"], nodeSelector={self.name: "yes"}))
        self.apply("Secret", self.name, "word", stringData={"word": self.name})
        volumes = [{"name": "secret", "secret": {"secretName": "word"}}, {"name": "scratch", "emptyDir": {}}]
        probe = {"readinessProbe": {"exec": {"command": ["true"]}}}
        spec = pod(["cat /secret/word; sleep 4; false"], probe, volumes=volumes, nodeName=node)
        return self.apply("Pod", self.name, "crashing", spec=spec)

    def play(self):
        cluster, name = self.cluster, self.name
        namespace = self.apply("Namespace", None, name)
        until("the default account", lambda: cluster.send("GET", f"{namespace}/serviceaccounts/default")[0] == 200)
        definition = self.define()
        with contextlib.ExitStack() as stack:
            self.watch(stack)
            peers = [{"from": [{"namespaceSelector": {}}]}]
            self.apply("NetworkPolicy", name, "inside", spec={"podSelector": {}, "ingress": peers})
            self.site("DaemonSet", "default")
            self.site("Deployment", "kube-public")
            self.site("Deployment", name)
            job, crashing = self.start_job(), self.start_failing()
            # Enough for several snapshots of the log, and to fill the history.
            for number in range(150):
                self.apply(
                    "ConfigMap", name, f"c{number % 30}", data={name: base64.b64encode(os.urandom(6000)).decode()}
                )
            self.apply("ResourceQuota", name, "maps", spec={"hard": {"configmaps": 100}})
            self.wait(job, lambda status: status.get("succeeded"))
            self.wait(crashing, lambda status: any(one["restartCount"] for one in status.get("containerStatuses", [])))
            until("the log", lambda: name in cluster.send("GET", f"{crashing}/log?follow=true")[1])
            for address in HOSTS.values():
                until(f"the ingress at {address}", lambda address=address: answer(address, name) == name)
            cluster.get(f"{namespace}/configmaps/c0?history=versions")
            for path in [namespace, definition]:
                cluster.must("DELETE", path)
        for path in [namespace, definition]:
            until(f"{path} is gone", lambda path=path: cluster.send("GET", path)[0] == 404)
        until("the volume is gone", lambda: name not in cluster.must("GET", "/api/v1/persistentvolumes"))
        until("the rollouts have ended", self.is_rolled_out)

    def is_rolled_out(self):
        pods = self.cluster.get("/api/v1/pods?labelSelector=app!=ledger")["items"]
        states = [(self.name in json.dumps(one["spec"]), one["status"]["phase"]) for one in pods]
        return states == [(True, "Running")] * (len(HOSTS) + 1)
