"""A real Kubernetes API server and controller manager. There is no kubelet: `PodRunner` starts the Pods with Podman."""

import base64
import json
import re
import shutil
import signal

from testkit import tools
from testkit.dev import until

PORT = 6443
SERVICE_MONITOR_CRD = {
    "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
             "versions": [{"name": "v1", "served": True, "storage": True,
                           "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}]},
}


def programs():
    return tools.conda("kubernetes", "kubernetes-helm", "kubernetes-server", "kubernetes-client", "etcd")


class Cluster:
    """Runs on the hub of a network. The namespace `writ` enforces the `restricted` Pod Security level."""

    def __init__(self, network, directory):
        self.network, self.directory, self.bin = network, directory, programs()
        key, tokens, self.ca, self.config = (directory / name for name in ("sa.key", "tokens.csv", "certs/apiserver.crt", "kubeconfig"))
        tools.run("openssl", "genrsa", "-out", key, "2048")
        tokens.write_text("testtoken,admin,1,system:masters\n")
        self.config.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test", "users": [{"name": "admin", "user": {"token": "testtoken"}}],
            "clusters": [{"name": "test", "cluster": {"server": f"https://{network.HUB}:{PORT}", "certificate-authority": str(self.ca)}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": "writ"}}],
        }))
        self.config.chmod(0o600)
        self.start("etcd", f"--data-dir={directory}/etcd")
        # As in most clusters, the issuer's URL cannot be resolved.
        self.start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={network.HUB}", f"--secure-port={PORT}",
                   "--endpoint-reconciler-type=none", f"--cert-dir={self.ca.parent}", f"--token-auth-file={tokens}", "--authorization-mode=RBAC",
                   f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
                   "--service-account-issuer=https://kubernetes.default.svc.cluster.local", "--service-cluster-ip-range=10.0.0.0/24")
        until("the API server", lambda: self.kubectl("get", "--raw", "/readyz", check=False).returncode == 0, 180, 1)
        self.start("kube-controller-manager", f"--kubeconfig={self.config}", "--secure-port=0", "--leader-elect=false",
                   f"--service-account-private-key-file={key}", f"--root-ca-file={self.ca}")
        self.kubectl("create", "--filename=-", input=json.dumps(SERVICE_MONITOR_CRD))
        self.kubectl("create", "namespace", "writ")
        self.kubectl("label", "namespace", "writ", "pod-security.kubernetes.io/enforce=restricted")

    def start(self, program, *arguments):
        self.network.spawn(self.directory / f"{program}.log", self.bin / program, *arguments)

    def kubectl(self, *arguments, **options):
        return self.network.run(self.bin / "kubectl", f"--kubeconfig={self.config}", f"--cache-dir={self.directory}/cache", *arguments, **options)

    def helm(self, *arguments, **options):
        return self.network.run(self.bin / "helm", f"--kubeconfig={self.config}", *arguments, **options)

    def get(self, kind, name):
        """Returns an object, or None if it does not exist."""
        return json.loads(self.kubectl("get", kind, name, "--output=json", "--ignore-not-found").stdout or "null")

    def pods(self):
        return {pod["metadata"]["name"]: pod for pod in json.loads(self.kubectl("get", "pods", "--output=json").stdout)["items"]}

    def token(self, pod, *options):
        """Returns a service account token that is bound to a Pod."""
        return self.kubectl("create", "token", pod["spec"]["serviceAccountName"], "--bound-object-kind=Pod",
                            f"--bound-object-name={pod['metadata']['name']}", *options).stdout


class PodRunner:
    """Does a kubelet's work for one Pod: it fills the volumes, expands the variables and runs the container."""

    def __init__(self, cluster, podman, pod):
        self.cluster, self.podman, self.pod, self.name = cluster, podman, pod, pod["metadata"]["name"]
        self.directory, self.process = cluster.directory / self.name, None
        self.log = cluster.directory / f"{self.name}.log"
        service = pod["spec"]["subdomain"]
        names = [f"{self.name}.{service}", service.removesuffix("-nodes")]
        self.host = f"{names[0]}.writ.svc.cluster.local"
        self.namespace = cluster.network.add_host(*(f"{name}.writ.svc.cluster.local" for name in names))

    def secret(self, name):
        return {key: base64.b64decode(value).decode() for key, value in self.cluster.get("secret", name)["data"].items()}

    def files(self, source):
        """Returns the files of a volume or of a projection, or None if a required ConfigMap does not exist yet."""
        if reference := source.get("configMap"):
            found = self.cluster.get("configmap", reference["name"])
            return found["data"] if found else {} if reference.get("optional") else None
        if token := source.get("serviceAccountToken"):
            return {token["path"]: self.cluster.token(self.pod, *([f"--audience={token['audience']}"] if "audience" in token else []))}
        if "projected" in source:
            return {name: text for part in source["projected"]["sources"] for name, text in (self.files(part) or {}).items()}
        if "secret" in source:
            return self.secret(source["secret"]["secretName"])
        return {"namespace": "writ"} if "downwardAPI" in source else {}

    def sync_volumes(self):
        """Returns True if every volume is available."""
        for volume in self.pod["spec"]["volumes"]:
            directory, files = self.directory / volume["name"], self.files(volume)
            if files is None:
                return False
            if not directory.exists():
                directory.mkdir(parents=True)
                shutil.chown(directory, group=self.pod["spec"]["securityContext"]["fsGroup"])
                directory.chmod(0o2775)
            for name, text in files.items():
                (directory / name).write_text(text)
                (directory / name).chmod(0o640)
        return True

    def start(self):
        [container] = self.pod["spec"]["containers"]
        env = {"KUBERNETES_SERVICE_HOST": self.cluster.network.HUB, "KUBERNETES_SERVICE_PORT": str(PORT)}
        for source in container.get("envFrom", []):
            env.update(self.secret(source["secretRef"]["name"]))
        for variable in container["env"]:
            value = self.name if "valueFrom" in variable else variable["value"]
            env[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda reference: env[reference[1]], value)
        mounts = [f"--volume={self.directory / it['name']}:{it['mountPath']}:{'ro' if it.get('readOnly') else 'rw'}" for it in container["volumeMounts"]]
        self.process = self.podman.spawn(
            self.log, "podman", "run", "--rm", f"--name={self.name}", "--read-only", "--read-only-tmpfs=false", "--cap-drop=all",
            f"--network=ns:{self.namespace}", "--no-hosts", f"--volume={self.cluster.network.hosts}:/etc/hosts:ro", *mounts,
            *(f"--env={name}={value}" for name, value in env.items()), container["image"], *container["args"])

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(self.pod["spec"]["terminationGracePeriodSeconds"])

    def lose_disk(self):
        shutil.rmtree(self.directory)

    def is_ready(self):
        """Starts the Pod if its volumes are available, and runs its readiness probe."""
        if not self.sync_volumes():
            return False
        if self.process is None or self.process.poll() is not None:
            self.start()
        path = self.pod["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"]
        probe = f"import urllib.request; urllib.request.urlopen('http://127.0.0.1:7405{path}', timeout=3)"
        return self.podman.run("nsenter", f"--net={self.namespace}", tools.SYSTEM_PYTHON, "-c", probe, check=False).returncode == 0

    def writ(self, *arguments, **options):
        return self.podman.run("podman", "exec", "--interactive", self.name, "writ", *arguments, **options)
