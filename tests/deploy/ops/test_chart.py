"""k8s/chart: what it renders for each group of values, and that it agrees with the Kustomize base."""

import copy
import json
import os
import re
import subprocess
import tomllib

import pytest
import yaml

import api_server
from conftest import KUBERNETES, ROOT, run

CHART = ROOT / "k8s/chart"
NAME = "chat-althing"
TO_VOLUME = {"backup": {"enabled": True}, "restore": {"from": "old.backup"}}
DATABASE = "postgresql://althing@db-1.example.org:5433,[2001:db8::1]:5434,db-3/althing"
EVERYTHING = {
    "extraDomains": ["example.net"],
    "isolatedDomains": ["example.net"],
    "extraSecrets": ["gateway"],
    "extraEnv": [{"name": "SSL_CERT_FILE", "value": "/etc/althing/secrets/gateway/ca.pem"}],
    "imagePullSecrets": [{"name": "registry"}],
    "extraVolumes": [{"name": "more", "configMap": {"name": "more-files"}}],
    "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    "image": {"digest": "sha256:" + 64 * "0"},
    "podLabels": {"team": 7, "app.kubernetes.io/component": "other"},
    "serviceAccount": {"name": "chat", "annotations": {"role": "backup"}},
    "service": {
        "loadBalancerIP": "192.0.2.7",
        "loadBalancerClass": "example.org/lb",
        "labels": {"pool": "public"},
        "sessionAffinity": "ClientIP",
    },
    "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}},
    "topologySpreadConstraints": [{"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}],
    "nodeSelector": {"disk": "fast"},
    "priorityClassName": "high",
    "antiAffinity": "preferred",
    "tls": {"existingSecret": "public"},
    "clusterCA": {"existingSecret": "own", "certificateKey": "tls.crt", "privateKeyKey": "tls.key"},
    "postgresql": {"url": DATABASE, "passwordSecret": {"name": "db-app"}, "caSecret": {"name": "db-ca"}},
    "autoscaling": {"enabled": True, "connectionsPercent": 60},
    "api": {"enabled": True},
    "proxyProtocol": {"trustedNetworks": ["192.0.2.0/24"]},
    "ingress": {"enabled": True, "host": "chat.example.org", "className": "nginx"},
    "upload": {"bucket": {"url": "https://files.example.org/uploads", "existingSecret": "uploads"}},
    "backup": {
        "enabled": True,
        "bucket": {"url": "s3://backups/chat/", "endpoint": "http://s3.example.org:9000", "existingSecret": "backups"},
    },
    "restore": {"from": "old.backup"},
}
# The memory to plan for a connection: k8s/README.md.
CONNECTION_KIB = 50
TEMPLATE = ["helm", "template", "chat", str(CHART), "--kube-version", KUBERNETES[0], "--values", "-"]


def by_name(text):
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(text) if one}


def render(values):
    return by_name(run(*TEMPLATE, input=json.dumps({"domain": "example.org"} | values)))


def render_in(cluster, values, *options):
    """What `helm install` would apply to a cluster with these objects; with `--is-upgrade`, `helm upgrade`."""
    with api_server.serve(list(cluster)) as url:
        command = [*TEMPLATE, "--dry-run=server", "--disable-openapi-validation", f"--kube-apiserver={url}", *options]
        environment = os.environ | {"KUBECONFIG": os.devnull}
        return by_name(run(*command, input=json.dumps({"domain": "example.org"} | values), env=environment))


def scaled(objects, count):
    """The objects after `kubectl scale`."""
    objects = copy.deepcopy(objects)
    objects["StatefulSet", NAME]["spec"]["replicas"] = count
    return objects.values()


def secret(name):
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}


def configuration(objects):
    (text,) = [one["data"]["althing.toml"] for one in objects.values() if "althing.toml" in one.get("data", {})]
    return tomllib.loads(text)


def job_pods(objects):
    """The pods that are no servers, by the name of their object."""
    pods = {}
    for (kind, name), one in objects.items():
        if kind == "CronJob":
            pods[name] = one["spec"]["jobTemplate"]["spec"]["template"]
        elif kind in ("Job", "Pod"):
            pods[name] = one["spec"].get("template", one)
    return pods


def open_ports(policy):
    """The TCP ports to which a NetworkPolicy allows connections on any host."""
    ports = [port for rule in policy["spec"]["egress"] if "to" not in rule for port in rule["ports"]]
    return {port["port"] for port in ports if port["protocol"] == "TCP"}


@pytest.fixture(scope="module")
def default():
    return render({})


@pytest.fixture(scope="module")
def to_volume():
    return render_in([], TO_VOLUME)


@pytest.fixture(scope="module")
def upgraded(to_volume):
    return render_in(scaled(to_volume, 5), {"config": {"log": {"filter": "debug"}}}, "--is-upgrade")


@pytest.fixture(scope="module")
def everything():
    return render(EVERYTHING)


@pytest.fixture(scope="module")
def with_components(tmp_path_factory):
    """The base with both components, as k8s/README.md recommends it."""
    folder = tmp_path_factory.mktemp("overlay")
    k8s = os.path.relpath(ROOT / "k8s", folder)
    overlay = {"resources": [f"{k8s}/base"], "components": [f"{k8s}/components/{n}" for n in ("scalable", "shared-ca")]}
    (folder / "kustomization.yaml").write_text(json.dumps(overlay))
    return by_name(run("kubectl", "kustomize", folder))


def test_lint():
    run("helm", "lint", "--strict", CHART, "--kube-version", KUBERNETES[0], "--set", "domain=example.org")


@pytest.mark.parametrize("version", [KUBERNETES[0], KUBERNETES[-1]])
def test_schemas_hold(to_volume, upgraded, everything, with_components, version):
    import kubernetes_validate

    scaler = with_components["HorizontalPodAutoscaler", "althing"]
    for one in [*to_volume.values(), *everything.values(), upgraded["Job", f"{NAME}-check"], scaler]:
        kubernetes_validate.validate(one, version, strict=True)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"domain": ""}, "--set domain="),
        ({"domain": "https://example.org"}, "domain"),
        ({"httpRoute": {"enabled": True}}, "needs httpRoute.parentRefs"),
        ({"httpRoute": {"enabled": True, "parentRefs": [{"name": "a"}], "hostnames": ["*.example.org"]}}, "wildcard"),
        ({"console": {"host": "admin.example.org"}}, "needs ingress.enabled or httpRoute.enabled"),
        ({"service": {"nodePorts": {"c2s": 30222}}}, "no such port"),
        ({"singleNode": True, "service": {"nodePorts": {"xmpp-client": 30222}}}, "needs service.type"),
        ({"tls": {"acme": True}}, "accept_terms"),
        ({"console": {"host": "admin.example.org"}, "ingress": {"enabled": True}}, "ingressNamespace"),
        ({"replicas": 5}, "replicas"),
        ({"initialPods": 1}, "initialPods"),
        ({"clientPods": {"enabled": True, "initialPods": 2}}, "initialPods"),
        ({"clientPods": {"enabled": True, "active": True, "initialPods": 0}}, "at least 3"),
        ({"clientPods": {"active": True}}, "needs clientPods.enabled"),
        ({"autoscaling": {"minPods": 2}}, "minPods"),
        ({"autoscaling": {"enabled": True, "minPods": 5, "maxPods": 4}}, "at least autoscaling.minPods"),
        ({"autoscaling": {"enabled": True, "external": True}}, "either"),
        ({"autoscaling": {"connectionsPercent": 60}}, "needs autoscaling.enabled"),
        ({"autoscaling": {"enabled": True, "connectionsPercent": 100}}, "connectionsPercent"),
        ({"serviceAccount": {"create": False}}, "needs serviceAccount.name"),
        ({"singleNode": True, "service": {"loadBalancerIP": "192.0.2.7"}}, "needs service.type=LoadBalancer"),
        ({"tls": {"existingSecret": "a", "certManager": {"issuer": "b"}}}, "either"),
        ({"upload": {"bucket": {"url": "https://example.org/a"}}}, "upload.bucket.existingSecret"),
        ({"backup": {"enabled": True}, "remoteAdmin": False}, "remoteAdmin=true"),
        ({"backup": {"continuous": True}}, "backup.continuous needs backup.bucket.url"),
        ({"restore": {"at": "yesterday"}}, "does not match pattern"),
        ({"restore": {"check": True}}, "needs restore.at or restore.from"),
        ({"config": {"federation": {"enabled": False}}}, "set federation.enabled"),
        ({"postgresql": {"url": "db.example.org"}}, "url"),
        ({"postgresql": {"url": DATABASE, "urlSecret": {"name": "a"}}}, "either"),
        ({"postgresql": {"url": "postgresql://althing:secret@db/althing"}}, "has a password"),
        ({"postgresql": {"url": "host=db password=secret"}}, "has a password"),
        ({"postgresql": {"passwordSecret": {"name": "a"}}}, "need postgresql.url"),
        ({"postgresql": {"url": DATABASE}, "config": {"storage": {"backend": "embedded"}}}, "config.storage.backend"),
    ],
)
def test_mistakes_are_named(values, message):
    text = json.dumps({"domain": "example.org"} | values)
    done = subprocess.run(TEMPLATE, input=text, capture_output=True, text=True, timeout=600)
    assert done.returncode != 0 and message in done.stderr


def test_chart_and_base_run_the_same_servers(with_components):
    chart = render({"fullnameOverride": "althing", "remoteAdmin": False, "federation": {"enabled": False}})
    assert configuration(chart) == configuration(with_components) | {
        "cluster": configuration(with_components)["cluster"] | {"ca_key": "/etc/althing/cluster/ca.key"}
    }

    def comparable(value):
        """Without what differs on purpose: labels, the image, the names of files, and the order of variables."""
        if isinstance(value, list):
            return [comparable(one) for one in value]
        if not isinstance(value, dict):
            return value
        ignored = {"metadata", "selector", "matchLabels", "image", "replicas", "configMap", "secretName", "items"}
        kept = {key: comparable(one) for key, one in value.items() if key not in ignored}
        if "env" in kept:
            kept["env"] = {one["name"]: one for one in kept["env"] if one["name"] != "ALTHING__CLUSTER__CA_KEY"}
        return kept

    for kind, name in [("StatefulSet", "althing"), ("PodDisruptionBudget", "althing"), ("Service", "althing-headless")]:
        assert comparable(chart[kind, name]) == comparable(with_components[kind, name])
    assert comparable(chart["Service", "althing"]) == comparable(with_components["Service", "althing-c2s"])
    ours, theirs = (comparable(one["NetworkPolicy", "althing"])["spec"] for one in (chart, with_components))
    # The base cannot know whether there is a bucket.
    ours["egress"].append({"ports": [{"protocol": "TCP", "port": 443}]})
    assert ours == theirs


def test_the_components_leave_the_number_of_pods_alone(with_components):
    assert "replicas" not in with_components["StatefulSet", "althing"]["spec"]
    scaler = with_components["HorizontalPodAutoscaler", "althing"]["spec"]
    assert scaler["minReplicas"] == 3
    assert [one["selectPolicy"] for one in scaler["behavior"].values()] == ["Disabled", "Disabled"]


def test_jobs_get_no_clients_and_do_not_count_as_servers(to_volume):
    selectors = [one["spec"]["selector"] for (kind, _), one in to_volume.items() if kind == "Service"]
    selectors += [
        to_volume[kind, NAME]["spec"]["selector"]["matchLabels"] for kind in ("StatefulSet", "PodDisruptionBudget")
    ]
    server = to_volume["StatefulSet", NAME]["spec"]["template"]["metadata"]["labels"]
    jobs = job_pods(to_volume)
    assert {f"{NAME}-backup", f"{NAME}-restore", f"{NAME}-test"} <= set(jobs)
    for selector in selectors:
        assert selector.items() <= server.items()
        assert not [name for name, pod in jobs.items() if selector.items() <= pod["metadata"]["labels"].items()]


def test_the_ca_and_the_backups_outlive_an_uninstall(to_volume):
    for key in (("Secret", f"{NAME}-ca"), ("PersistentVolumeClaim", f"{NAME}-backup")):
        assert to_volume[key]["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"


def test_without_a_cluster_the_output_repeats_and_names_the_secrets_that_it_lacks(default):
    text = run(*TEMPLATE, input="domain: example.org")
    assert by_name(text) == default and "Secret" not in {kind for kind, _ in default}
    assert f"create secret generic {NAME}-ca" in text and f"create secret tls {NAME}-tls" in text
    assert default["StatefulSet", NAME]["spec"]["replicas"] == 3


def test_an_upgrade_keeps_the_ca_and_the_certificate(to_volume, upgraded):
    for key in (("Secret", f"{NAME}-ca"), ("Secret", f"{NAME}-tls")):
        assert upgraded[key]["data"] == to_volume[key]["data"]


def test_own_secrets_replace_those_of_the_chart():
    assert "Secret" not in {kind for kind, _ in render_in([], EVERYTHING)}


def test_no_revision_has_a_number_of_pods_to_roll_back_to(upgraded):
    for objects, minimum in ((render_in([], {"initialPods": 5}), 5), (upgraded, 3)):
        assert "replicas" not in objects["StatefulSet", NAME]["spec"]
        scaler = objects["HorizontalPodAutoscaler", NAME]["spec"]
        assert scaler["minReplicas"] == minimum
        assert [one["selectPolicy"] for one in scaler["behavior"].values()] == ["Disabled", "Disabled"]


def test_the_number_of_pods_is_stated_where_kubernetes_would_go_back_to_one(default, to_volume):
    older = render_in(scaled(default, 5), {}, "--is-upgrade")
    recreated = render_in([], {"initialPods": 5}, "--is-upgrade")
    external = render_in(scaled(to_volume, 5), {"autoscaling": {"external": True}}, "--is-upgrade")
    for objects in (older, recreated, external):
        assert objects["StatefulSet", NAME]["spec"]["replicas"] == 5
        assert ("HorizontalPodAutoscaler", NAME) not in objects


@pytest.mark.parametrize("autoscaler", ["enabled", "external"])
def test_a_gitops_sync_leaves_the_autoscaler_alone_and_finds_no_difference(autoscaler):
    objects = render({"autoscaling": {autoscaler: True}})
    spec = objects["StatefulSet", NAME]["spec"]
    assert "replicas" not in spec
    assert (("HorizontalPodAutoscaler", NAME) in objects) == (autoscaler == "enabled")
    assert {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}.items() <= spec["volumeClaimTemplates"][0].items()


def test_the_autoscaler_follows_cpu_and_on_request_also_connections(everything):
    (cpu,) = render({"autoscaling": {"enabled": True}})["HorizontalPodAutoscaler", NAME]["spec"]["metrics"]
    assert cpu["containerResource"]["name"] == "cpu"

    first, connections = everything["HorizontalPodAutoscaler", NAME]["spec"]["metrics"]
    assert first == cpu
    assert connections["pods"]["target"] == {"type": "AverageValue", "averageValue": "600m"}
    metric = connections["pods"]["metric"]["name"]
    assert f"| `{metric}` | gauge |  |" in (ROOT / "docs/reference/metrics.md").read_text(), "one series for each pod"


def test_argo_cd_keeps_the_configuration_of_pods_that_are_not_replaced_yet(default, tmp_path):
    (tmp_path / "althing.toml").write_text("")
    overlay = {
        "resources": [os.path.relpath(ROOT / "k8s/base", tmp_path)],
        "configMapGenerator": [{"name": "althing-config", "behavior": "replace", "files": ["althing.toml"]}],
    }
    (tmp_path / "kustomization.yaml").write_text(json.dumps(overlay))

    for objects in (default, by_name(run("kubectl", "kustomize", tmp_path))):
        (annotations,) = [one["metadata"]["annotations"] for (kind, _), one in objects.items() if kind == "ConfigMap"]
        assert annotations["argocd.argoproj.io/sync-options"] == "Prune=false"
        assert annotations["argocd.argoproj.io/compare-options"] == "IgnoreExtraneous"


def test_pods_learn_their_zone_from_a_variable_that_older_images_ignore(default):
    (server,) = default["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"]
    label = {"fieldRef": {"fieldPath": "metadata.labels['topology.kubernetes.io/zone']"}}
    assert {"name": "ALTHING_ZONE", "valueFrom": label} in server["env"]


def test_only_an_installation_starts_the_wait_for_a_restore(default, to_volume, upgraded):
    assert configuration(to_volume)["restore"] == {"wait": True}
    assert configuration(render_in(to_volume.values(), TO_VOLUME, "--is-upgrade")) == configuration(to_volume)
    assert "restore" not in configuration(render_in(default.values(), TO_VOLUME, "--is-upgrade"))
    assert "restore" not in configuration(upgraded)
    assert "restore" not in configuration(render(TO_VOLUME | {"image": {"tag": "0.5.0"}}))


def test_the_console_yields_its_port_to_a_configured_listener():
    assert "api" not in configuration(render({"config": {"listen": {"api_tls": ["[::]:5285"]}}}))["listen"]


def test_labels_annotations_containers_and_node_ports(to_volume):
    import kubernetes_validate

    values = TO_VOLUME | {
        "commonLabels": {"team": 12345678, "app.kubernetes.io/name": "other"},
        "jobAnnotations": {"owner": "chat"},
        "jobPodAnnotations": {"sidecar.istio.io/inject": "false"},
        "sidecars": [{"name": "logs", "image": "shipper"}],
        "service": {"nodePorts": {"xmpp-client": 30222}},
        "plugins": {"welcome": {"bundled": "welcome"}},
    }
    objects = render_in(to_volume.values(), values, "--is-upgrade")
    before, after = (one["StatefulSet", NAME]["spec"] for one in (to_volume, objects))
    for immutable in ("selector", "volumeClaimTemplates"):
        assert after[immutable] == before[immutable]
    jobs = [one["spec"].get("jobTemplate", one) for (kind, _), one in objects.items() if kind.endswith("Job")]
    for one in objects.values():
        kubernetes_validate.validate(one, KUBERNETES[0], strict=True)
    for one in [*objects.values(), *jobs, *job_pods(objects).values(), after["template"]]:
        assert {"team": "12345678", "app.kubernetes.io/name": "althing"}.items() <= one["metadata"]["labels"].items()
    assert [job["metadata"]["annotations"]["owner"] for job in jobs] == ["chat"] * 5
    for pod in job_pods(objects).values():
        assert pod["metadata"]["annotations"]["sidecar.istio.io/inject"] == "false"
        assert len(pod["spec"]["containers"]) == 1, "a sidecar would keep the Job from finishing"
    with_init = render_in(to_volume.values(), {"initContainers": values["sidecars"]}, "--is-upgrade")
    assert with_init["StatefulSet", NAME]["spec"]["template"]["spec"]["initContainers"] == values["sidecars"]
    assert ("Job", f"{NAME}-check") not in with_init
    assert [port.get("nodePort") for port in objects["Service", NAME]["spec"]["ports"]][:2] == [30222, None]


def test_sidecars_outlive_the_drain_unless_their_start_could_wait_for_the_server():
    always, probe = {"restartPolicy": "Always"}, {"startupProbe": {"tcpSocket": {"port": 5222}}}
    setup, logs, bot, proxy = ({"name": name, "image": name} for name in ("setup", "logs", "bot", "proxy"))
    objects = render({"initContainers": [setup], "sidecars": [logs, bot | probe, proxy | probe | always]})
    pod = objects["StatefulSet", NAME]["spec"]["template"]["spec"]
    assert pod["initContainers"] == [setup, logs | always, proxy | probe | always]
    assert pod["containers"][1:] == [bot | probe]


def advertised_urls(objects):
    """The URLs that the configuration sets for clients. Without them, the servers use the domain and port 5281."""
    found = configuration(objects)
    keys = [("web", "websocket_url"), ("web", "bosh_url"), ("upload", "url"), ("invitations", "url")]
    return [found.get(section, {}).get(key, "https://example.org:5281") for section, key in keys]


@pytest.mark.parametrize("has_ingress", [False, True])
@pytest.mark.parametrize("kind", ["ClusterIP", "NodePort", "LoadBalancer"])
def test_clients_are_told_the_published_ports(kind, has_ingress):
    ingress = {"enabled": has_ingress, "host": "chat.example.org"}
    service = {"type": kind} | ({"advertiseNodePorts": True} if kind == "NodePort" else {})
    objects = render({"service": service, "ingress": ingress, "proxy65": {"host": "files.example.org"}})
    field = "nodePort" if kind == "NodePort" else "port"
    (proxy,) = objects["Service", f"{NAME}-proxy65"]["spec"]["ports"]
    assert configuration(objects)["proxy65"].get("port", 7777) == proxy[field]
    (web,) = [port for port in objects["Service", NAME]["spec"]["ports"] if port["name"] == "xmpp-web"]
    authority = "chat.example.org" if has_ingress else f"example.org:{web[field]}"
    assert {url.split("/")[2] for url in advertised_urls(objects)} == {authority}


def test_node_ports_are_advertised_only_on_request_and_survive_an_upgrade():
    service = {"type": "NodePort", "nodePorts": {"xmpp-web": 30281}}
    forwarded = render({"service": service})
    assert set(advertised_urls(forwarded)) == {"https://example.org:5281"}
    direct = render_in(
        forwarded.values(), {"service": {"type": "NodePort", "advertiseNodePorts": True}}, "--is-upgrade"
    )
    assert "https://example.org:30281" in advertised_urls(direct)


def test_an_ingress_and_a_gateway_publish_the_same():
    common = {"webChat": True, "console": {"host": "admin.example.org"}, "networkPolicy": {"ingressNamespace": "edge"}}
    ingress = render(common | {"ingress": {"enabled": True, "host": "chat.example.org"}})
    route = {"enabled": True, "parentRefs": [{"name": "public"}], "hostnames": ["chat.example.org"]}
    gateway = render(common | {"httpRoute": route})
    assert configuration(gateway)["invitations"] == {"url": "https://chat.example.org"}
    for key in [("StatefulSet", NAME), ("Service", f"{NAME}-web"), ("NetworkPolicy", NAME)]:
        assert gateway[key] == ingress[key]
    for rule, name in zip(ingress["Ingress", NAME]["spec"]["rules"], ("web", "console"), strict=True):
        spec = gateway["HTTPRoute", f"{NAME}-{name}"]["spec"]
        assert spec["hostnames"] == [rule["host"]]
        paths = [one["matches"][0]["path"]["value"] for one in spec["rules"]]
        assert paths == [one["path"] for one in rule["http"]["paths"]]
        assert {one["timeouts"]["request"] for one in spec["rules"]} == {"0s"}


def test_optional_services_are_reachable_in_both_directions():
    config = {
        "acme": {"accept_terms": True},
        "sources": {"ldap": [{"servers": ["ldaps://a", "ldap://b:1389"]}]},
        "filters": {"rules": [{"url": "http://filter/check"}]},
    }
    optional = {"tls": {"acme": True}, "components": {"enabled": True}, "proxy65": {"host": "files.example.org"}}
    objects = render(optional | {"config": config, "federation": {"enabled": False}})
    (container,) = objects["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"]
    policy = objects["NetworkPolicy", NAME]
    admitted = {port["port"] for rule in policy["spec"]["ingress"] for port in rule["ports"]}
    numbers = {port["name"]: port["containerPort"] for port in container["ports"]}
    for section, service in [("acme", NAME), ("components", f"{NAME}-components"), ("proxy65", f"{NAME}-proxy65")]:
        target = objects["Service", service]["spec"]["ports"][-1]["targetPort"]
        assert target in admitted
        assert configuration(objects)[section].get("listen", ["[::]:7777"]) == [f"[::]:{numbers[target]}"]
    assert open_ports(policy) == {53, 80, 636, 1389}
    assert [{"protocol": "TCP", "port": 443}] in [rule["ports"] for rule in policy["spec"]["egress"]]


def test_an_upgrade_first_checks_what_the_servers_will_get(to_volume):
    secrets = [secret(name) for name in ("public", "own", "gateway", "uploads", "db-app", "db-ca")]
    objects = render_in([*to_volume.values(), *secrets], EVERYTHING, "--is-upgrade")
    job, server = objects["Job", f"{NAME}-check"], objects["StatefulSet", NAME]["spec"]["template"]["spec"]
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade"
    pod = job["spec"]["template"]
    assert tomllib.loads(pod["metadata"]["annotations"]["althing/config"]) == configuration(objects)
    assert pod["spec"]["serviceAccountName"] == NAME, "the new account does not exist yet"
    assert pod["spec"]["volumes"][1:] == server["volumes"][1:]
    (check,), (node,) = pod["spec"]["containers"], server["containers"]
    assert (check["args"], check["image"]) == (["check-config"], node["image"])
    assert check["volumeMounts"] == node["volumeMounts"][1:]
    assert [one["name"] for one in check["env"] if one not in node["env"]] == ["POD_NAME"]
    assert [one for one in node["env"] if one not in check["env"] and one["name"].startswith("ALTHING__")] == []


@pytest.mark.parametrize(
    "values",
    [
        {"tls": {"certManager": {"issuer": "public"}}},
        {"postgresql": {"urlSecret": {"name": "new"}}},
        {"postgresql": {"url": DATABASE, "caSecret": {"name": "new"}}},
    ],
)
def test_the_check_does_not_wait_for_a_secret_that_the_upgrade_may_create(to_volume, values):
    assert ("Job", f"{NAME}-check") not in render_in(to_volume.values(), values, "--is-upgrade")


def test_the_usual_values_reach_their_objects(everything):
    service, server = everything["Service", NAME], everything["StatefulSet", NAME]["spec"]["template"]
    assert (service["spec"]["loadBalancerIP"], service["spec"]["loadBalancerClass"]) == ("192.0.2.7", "example.org/lb")
    assert service["metadata"]["labels"]["pool"] == "public"
    assert service["spec"]["sessionAffinity"] == "ClientIP"
    assert everything["ServiceAccount", "chat"]["metadata"]["annotations"] == {"role": "backup"}
    assert set(server["spec"]["affinity"]) == {"nodeAffinity", "podAntiAffinity"}
    assert server["spec"]["topologySpreadConstraints"] == EVERYTHING["topologySpreadConstraints"]
    for pod in [server, *job_pods(everything).values()]:
        labels, (container,) = pod["metadata"]["labels"], pod["spec"]["containers"]
        assert labels["team"] == "7" and labels["app.kubernetes.io/component"] != "other"
        assert pod["spec"]["serviceAccountName"] == "chat"
        assert container["image"] == f"althing:dev@{EVERYTHING['image']['digest']}"
        assert EVERYTHING["extraVolumes"][0] in pod["spec"]["volumes"]
        assert EVERYTHING["extraVolumeMounts"][0] in container["volumeMounts"]


@pytest.mark.parametrize("values", [{}, {"singleNode": True}])
def test_the_connections_fit_the_memory(values):
    objects = render(values)
    (container,) = objects["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"]
    limit_kib = int(container["resources"]["limits"]["memory"].removesuffix("Gi")) << 20
    assert configuration(objects)["limits"]["connections"] * CONNECTION_KIB <= limit_kib / 2


@pytest.mark.parametrize("delay", [0, 90])
def test_the_grace_period_includes_the_wait_for_the_load_balancer(delay):
    pod = render({"drainDelaySeconds": delay, "drainTimeoutSeconds": 100})["StatefulSet", NAME]["spec"]["template"][
        "spec"
    ]
    assert {"name": "ALTHING_DRAIN_DELAY", "value": str(delay)} in pod["containers"][0]["env"]
    assert pod["terminationGracePeriodSeconds"] == delay + 1800 + 160


@pytest.mark.parametrize(
    ("values", "copy_s", "open_s"),
    [
        ({}, 1800, 43200),
        ({"copyTimeoutSeconds": 0}, 0, 0),
        ({"copyTimeoutSeconds": 43200}, 43200, 43200),
        ({"copyTimeoutSeconds": 2_000_000}, 2_000_000, 2_000_000),
        ({"postgresql": {"urlSecret": {"name": "database"}}}, 0, 0),
    ],
)
def test_no_pod_is_killed_while_a_large_store_is_copied_or_opened(values, copy_s, open_s):
    pod = render(values)["StatefulSet", NAME]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    assert {"name": "ALTHING_DRAIN_COPY_TIMEOUT", "value": str(copy_s)} in container["env"]
    assert pod["terminationGracePeriodSeconds"] == copy_s + 990
    assert container["startupProbe"]["failureThreshold"] == open_s + 600


@pytest.mark.parametrize("values", [{}, {"singleNode": True}])
def test_pods_can_be_evicted_in_turn_within_a_node_deadline_of_an_hour(values):
    """Karpenter respects the disruption budget only until one grace period before the deadline."""
    pod = render(values)["StatefulSet", NAME]["spec"]["template"]["spec"]
    assert 3600 - pod["terminationGracePeriodSeconds"] >= 600


@pytest.mark.parametrize(("values", "seconds"), [({}, 172800), ({"timeoutSeconds": 2_000_000}, 2_000_000)])
def test_a_backup_may_take_days(values, seconds):
    job = render({"backup": {"enabled": True} | values})["CronJob", f"{NAME}-backup"]["spec"]["jobTemplate"]
    assert job["spec"]["activeDeadlineSeconds"] == seconds


def test_cert_manager_fills_the_secret_of_the_pods():
    objects = render(
        {"tls": {"certManager": {"issuer": "public"}}, "ingress": {"enabled": True, "host": "web.example.org"}}
    )
    certificate = objects["Certificate", NAME]["spec"]
    assert certificate["dnsNames"] == ["example.org", "conference.example.org", "pubsub.example.org", "web.example.org"]
    volumes = {one["name"]: one for one in objects["StatefulSet", NAME]["spec"]["template"]["spec"]["volumes"]}
    assert volumes["tls"]["secret"]["secretName"] == certificate["secretName"]
    assert ("Secret", certificate["secretName"]) not in objects


def test_single_node_needs_one_small_node_and_no_load_balancer():
    objects = render({"singleNode": True})
    pod = objects["StatefulSet", NAME]["spec"]["template"]["spec"]
    assert list(pod["affinity"]["podAntiAffinity"]) == ["preferredDuringSchedulingIgnoredDuringExecution"]
    assert pod["containers"][0]["resources"]["requests"] == {"cpu": "100m", "memory": "256Mi"}
    assert objects["Service", NAME]["spec"]["type"] == "ClusterIP"


def test_extra_configuration_arrives_with_its_types_and_restarts_the_pods(default):
    extra = {
        "limits": {"account_bytes_per_second": 0, "account_stanzas_per_second": 0, "connections": 2000000},
        "cluster": {"balance": False},
        "components": {"external": [{"domain": "bot.example.org", "name": 'A "bot" <ü>', "upload": True}]},
    }
    objects = render({"config": extra})
    found = configuration(objects)
    assert repr(found["limits"]) == repr(extra["limits"]), "a whole number must not become a float"
    assert found["components"] == extra["components"]
    assert found["cluster"] == configuration(default)["cluster"] | {"balance": False}
    before, after = (one["StatefulSet", NAME]["spec"]["template"]["spec"]["volumes"][0] for one in (default, objects))
    assert before != after
    old_map = default["ConfigMap", before["configMap"]["name"]]
    assert old_map["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep", "old pods may restart"


def test_numbers_stay_texts_and_the_platform_can_choose_the_user():
    labels = {"enabled": True, "dashboardLabels": {"grafana_dashboard": 1}}
    objects = render({"image": {"tag": 20270131}, "monitoring": labels, "userId": None, "ipv6Only": True})
    pod = objects["StatefulSet", NAME]["spec"]["template"]["spec"]
    assert pod["containers"][0]["image"] == "althing:20270131"
    assert objects["ConfigMap", f"{NAME}-dashboard"]["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert not {"runAsUser", "runAsGroup", "fsGroup"} & set(pod["securityContext"])
    assert configuration(objects)["cluster"]["listen"] == "[::]:5275"


def test_only_the_restore_job_gets_the_private_key():
    recipient, restore = "age1" + "q" * 58, {"from": "old.backup.age", "identitySecret": "private-age-key"}
    objects = render({"backup": {"enabled": True, "recipients": [recipient]}, "restore": restore})
    commands = {name: pod["spec"]["containers"][0]["args"] for name, pod in job_pods(objects).items()}
    assert commands[f"{NAME}-backup"][-2:] == ["--recipient", recipient]
    assert commands[f"{NAME}-restore"][-2:] == ["--identity", "/identity/backup.key"]
    assert [key for key, item in objects.items() if "private-age-key" in str(item)] == [("Job", f"{NAME}-restore")]


@pytest.mark.parametrize("backup", [{"enabled": True}, {"continuous": True, "bucket": {"url": "s3://backups/chat"}}])
def test_the_check_reads_what_the_restore_will_read_beside_the_old_release(backup):
    import kubernetes_validate

    restore = {"from": "chain", "at": "2030-01-31T14:05Z", "identitySecret": "private-age-key", "check": True}
    old, objects = render({"backup": backup}), render({"backup": backup, "restore": restore})
    job = objects["Job", f"{NAME}-restore-check"]
    kubernetes_validate.validate(job, KUBERNETES[0], strict=True)
    checking, restoring = (job_pods(objects)[f"{NAME}-{name}"] for name in ("restore-check", "restore"))

    # Apart from --check, they have the same command, credentials and mounts, and the same network policy.
    assert checking["spec"]["containers"][0]["args"].pop(1) == "--check"
    assert checking["spec"]["containers"] == restoring["spec"]["containers"]
    assert checking["metadata"]["labels"] == restoring["metadata"]["labels"]

    # The new ConfigMap does not exist yet.
    assert tomllib.loads(checking["metadata"]["annotations"]["althing/config"]) == configuration(objects)
    assert not [volume for volume in checking["spec"]["volumes"] if "configMap" in volume]
    assert ("ServiceAccount", checking["spec"]["serviceAccountName"]) in old


@pytest.mark.parametrize("condition", ["complete", "failed"])
def test_the_restore_recipe_deletes_the_volumes_only_after_a_successful_check(tmp_path, condition):
    section = (ROOT / "k8s/README.md").read_text().partition("\n## Restore\n")[2]
    check, delete = re.findall(r"(?:^    .*\n)+", section, re.MULTILINE)[:2]
    values = tmp_path / "values.json"
    values.write_text(json.dumps({"domain": "example.org", "backup": {"enabled": True}}))
    tools = f"""
        helm() {{
            if [[ $1 == template ]]; then command helm "$@" --kube-version {KUBERNETES[0]}; else echo helm "$@"; fi
        }}
        kubectl() {{
            echo kubectl "$@"
            if [[ $1 == create ]]; then cat >{tmp_path}/created; fi
            [[ $* != *--for=condition=* || $* == *--for=condition={condition}* ]]
        }}
        """
    recipe = (check + delete).replace("my-values.yaml", str(values))
    commands = subprocess.run(["bash", "-c", tools + recipe], cwd=ROOT, capture_output=True, text=True).stdout

    assert list(by_name((tmp_path / "created").read_text())) == [("Job", f"{NAME}-restore-check")]
    assert ("helm uninstall" in commands) == ("kubectl delete pvc" in commands) == (condition == "complete")


def test_no_job_retries_a_permanent_error(upgraded):
    import kubernetes_validate

    values = TO_VOLUME | {"restore": {"from": "old.backup", "check": True}, "plugins": {"hi": {"bundled": "welcome"}}}
    objects = upgraded | render(values)
    jobs = {name: one for (kind, name), one in objects.items() if kind in ("Job", "CronJob")}
    names = {name.removeprefix(f"{NAME}-").split("-")[0] for name in jobs}
    assert names == {"backup", "bind", "check", "plugin", "restore"}

    for name, job in jobs.items():
        kubernetes_validate.validate(job, KUBERNETES[0], strict=True)
        spec = job["spec"].get("jobTemplate", job)["spec"]
        if spec.get("backoffLimit") == 0:
            continue
        (container,) = spec["template"]["spec"]["containers"]
        variables = {variable["name"]: variable.get("value") for variable in container["env"]}
        permanent = int(variables.get("ALTHING_PERMANENT_EXIT_CODE", 1))
        (final,) = [rule["onExitCodes"] for rule in spec["podFailurePolicy"]["rules"] if rule["action"] == "FailJob"]
        assert final == {"containerName": container["name"], "operator": "In", "values": sorted([2, permanent])}, name
        # Only a command that waits for the cluster by itself may end its Job with the code of temporary errors.
        assert (permanent == 1) == ("ALTHING_PLUGIN_WAIT" in variables), name


def test_plugins_are_installed_after_the_restore():
    source = 'export const manifest = { api: 1 };\nexport default () => console.log("{{ <é> }}");\n'
    own = {"source": source, "secrets": {"token": {"name": "billing", "key": "key"}}, "domains": ["example.org"]}
    plugins = {"My_rules": own, "welcome": {"bundled": "welcome", "settings": {"text": "Pay $(PRICE)"}}}
    objects = render(TO_VOLUME | {"plugins": plugins})
    jobs = {one["metadata"].get("annotations", {}).get("althing/plugin"): one for one in objects.values()}
    pods = {name: jobs[name]["spec"]["template"] for name in plugins}
    commands = {name: " ".join(pod["spec"]["containers"][0]["args"]) for name, pod in pods.items()}
    assert commands == {
        "My_rules": "plugin add /plugin/source.js --name My_rules --reset-settings"
        " --secret-file=token=/plugin/secret-0 --domain example.org",
        "welcome": "plugin add welcome --name welcome --reset-settings --set=text=Pay $$(PRICE) --all-domains",
    }
    [files] = [one["projected"]["sources"] for one in pods["My_rules"]["spec"]["volumes"] if one["name"] == "plugin"]
    assert files[0] == {"secret": {"name": "billing", "items": [{"key": "key", "path": "secret-0"}]}}
    assert objects["ConfigMap", files[1]["configMap"]["name"]]["data"] == {"source.js": source}
    restore_weight = int(objects["Job", f"{NAME}-restore"]["metadata"]["annotations"].get("helm.sh/hook-weight", 0))
    [components] = objects["NetworkPolicy", f"{NAME}-jobs"]["spec"]["podSelector"]["matchExpressions"]
    for name in plugins:
        annotations = jobs[name]["metadata"]["annotations"]
        assert annotations["helm.sh/hook"] == "post-install,post-upgrade"
        assert int(annotations["helm.sh/hook-weight"]) > restore_weight
        assert pods[name]["metadata"]["labels"][components["key"]] in components["values"]


def test_a_plugin_job_fails_at_the_first_rejection_unless_its_image_cannot_wait():
    import kubernetes_validate

    plugins = {"bot": {"sourceConfigMap": {"name": "code", "key": "bot.js"}, "adopt": ["bot@example.org"]}}
    releases = [render({"plugins": plugins, "image": {"tag": tag}}) for tag in ("0.7.0", "0.6.0")]
    job, older = (one for objects in releases for (kind, _), one in objects.items() if kind == "Job")
    kubernetes_validate.validate(job, KUBERNETES[0], strict=True)
    pod, rule = job["spec"]["template"]["spec"], job["spec"]["podFailurePolicy"]["rules"][-1]
    (container,) = pod["containers"]
    assert rule["action"] == "FailJob" and 1 in rule["onExitCodes"]["values"]
    assert "ALTHING_PLUGIN_WAIT" in [one["name"] for one in container["env"]]
    assert "podFailurePolicy" not in older["spec"]
    assert container["args"][-2:] == ["--adopt", "bot@example.org"]
    [files] = [one["projected"]["sources"] for one in pod["volumes"] if one["name"] == "plugin"]
    assert files == [{"configMap": {"name": "code", "items": [{"key": "bot.js", "path": "source.js"}]}}]


@pytest.mark.parametrize(
    "plugin", [{}, {"source": "x", "bundled": "welcome"}, {"bundled": "welcome", "secrets": {"token": {"name": "a"}}}]
)
def test_an_ambiguous_or_incomplete_plugin_is_rejected(plugin):
    values = json.dumps({"domain": "example.org", "plugins": {"rules": plugin}})
    result = subprocess.run(TEMPLATE, input=values, capture_output=True, text=True)
    assert result.returncode != 0 and "rules" in result.stderr


@pytest.mark.parametrize("is_enabled", [False, True])
def test_the_servers_write_continuous_backups(is_enabled):
    import kubernetes_validate

    recipients = ["age1" + "q" * 58]
    backup = EVERYTHING["backup"] | {"enabled": is_enabled, "continuous": True, "keep": 14, "recipients": recipients}
    objects = render({"backup": backup})
    expected = {"continuous": True, "destination": "s3://backups/chat", "keep": 14, "recipients": recipients}
    assert configuration(objects)["backup"] == expected
    assert not {"CronJob", "PersistentVolumeClaim"} & {kind for kind, _ in objects}
    (server,) = objects["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"]
    variables = {variable["name"]: variable.get("value") for variable in server["env"]}
    assert variables["AWS_ENDPOINT_URL"] == "http://s3.example.org:9000" and "ALTHING_BACKUP_JOB" not in variables
    assert server["envFrom"] == [{"secretRef": {"name": "backups"}}]
    assert 9000 in open_ports(objects["NetworkPolicy", NAME])
    for kind in ("StatefulSet", "NetworkPolicy"):
        kubernetes_validate.validate(objects[kind, NAME], KUBERNETES[0], strict=True)


def test_only_continuous_backups_give_the_servers_access_to_the_bucket(everything):
    assert "backup" not in configuration(everything)
    assert "envFrom" not in json.dumps(everything["StatefulSet", NAME])
    assert 9000 not in open_ports(everything["NetworkPolicy", NAME])
    with_role = render({"backup": {"continuous": True, "bucket": {"url": "s3://backups/chat"}}})
    assert "envFrom" not in json.dumps(with_role["StatefulSet", NAME])
    assert 443 in open_ports(with_role["NetworkPolicy", NAME])
    assert "169.254.170.23/32" in json.dumps(with_role["NetworkPolicy", NAME])


@pytest.mark.parametrize(
    ("restore", "args"),
    [
        ({"at": "latest"}, ["s3://backups/chat"]),
        ({"at": "2030-01-31T14:05:00Z"}, ["s3://backups/chat", "--at", "2030-01-31T14:05:00Z"]),
        ({"at": "2030-01-31T14:05Z"}, ["s3://backups/chat", "--at", "2030-01-31T14:05Z"]),
        ({"at": "2030-01-31T14:05+01:00"}, ["s3://backups/chat", "--at", "2030-01-31T14:05+01:00"]),
        (
            {"at": "2030-01-31T14:05Z", "oldAccess": True, "voidPasswords": True},
            ["s3://backups/chat", "--at", "2030-01-31T14:05Z", "--old-access", "--void-passwords"],
        ),
        ({"at": "2030-01-31T14:05", "from": "chain"}, ["s3://backups/chat/chain", "--at", "2030-01-31T14:05"]),
    ],
)
def test_an_installation_restores_a_point(restore, args):
    objects = render({"backup": {"continuous": True, "bucket": {"url": "s3://backups/chat/"}}, "restore": restore})
    (container,) = job_pods(objects)[f"{NAME}-restore"]["spec"]["containers"]
    assert container["args"] == ["restore", *args]
    assert configuration(objects)["restore"] == {"wait": True}
    # The changes are sorted there, because the root file system is read-only.
    assert configuration(objects)["node"]["data_dir"] in [mount["mountPath"] for mount in container["volumeMounts"]]


def test_backups_with_a_role_need_no_secret():
    objects = render({"backup": {"enabled": True, "bucket": {"url": "s3://backups/chat"}}})
    job = json.dumps(objects["CronJob", f"{NAME}-backup"])
    assert "AWS_REGION" in job and "envFrom" not in job
    assert objects["NetworkPolicy", f"{NAME}-jobs"]["spec"]["egress"][-1]["ports"] == [{"protocol": "TCP", "port": 80}]


def test_the_manuals_values_mount_the_ca_for_webhooks():
    [values] = [block for block in (ROOT / "k8s/README.md").read_text().split("\n\n") if "webhook_ca:" in block]
    objects = render(yaml.safe_load(values))
    [config] = [one["data"]["althing.toml"] for one in objects.values() if "althing.toml" in one.get("data", {})]
    [server] = objects["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"]
    folder = os.path.dirname(tomllib.loads(config)["events"]["webhook_ca"])
    assert folder in [mount["mountPath"] for mount in server["volumeMounts"]]


def test_servers_and_jobs_reach_their_own_buckets_and_database(default, everything):
    assert open_ports(default["NetworkPolicy", NAME]) == {53}
    assert open_ports(everything["NetworkPolicy", NAME]) == {53, 443, 5432, 5433, 5434}
    assert open_ports(everything["NetworkPolicy", f"{NAME}-jobs"]) == {53, 9000}
    commands = {name: pod["spec"]["containers"][0]["args"] for name, pod in job_pods(everything).items()}
    assert commands[f"{NAME}-backup"] == ["backup", "--keep", "7", "s3://backups/chat"]
    assert commands[f"{NAME}-restore"] == ["restore", "s3://backups/chat/old.backup"]


def test_only_the_servers_get_the_database_and_its_secrets(everything):
    pod = everything["StatefulSet", NAME]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    variables = {one["name"].removeprefix("ALTHING__STORAGE__"): one.get("value") for one in container["env"]}
    (folder,) = [one["mountPath"] for one in container["volumeMounts"] if one["name"] == "database"]
    (sources,) = [one["projected"]["sources"] for one in pod["volumes"] if one["name"] == "database"]
    secrets = [source["secret"] for source in sources]
    files = {f"{folder}/{item['path']}": (one["name"], item["key"]) for one in secrets for item in one["items"]}
    assert (variables["BACKEND"], variables["URL"]) == ("postgres", DATABASE)
    assert files == {variables["PASSWORD_FILE"]: ("db-app", "password"), variables["CA"]: ("db-ca", "ca.crt")}
    assert "db-" not in json.dumps([job_pods(everything), configuration(everything)])


def test_the_url_of_the_database_can_be_a_secret():
    objects = render({"postgresql": {"urlSecret": {"name": "db-app"}, "port": 25060}})
    pod = objects["StatefulSet", NAME]["spec"]["template"]["spec"]
    variables = {one["name"]: one for one in pod["containers"][0]["env"] if "STORAGE" in one["name"]}
    assert list(variables) == ["ALTHING__STORAGE__BACKEND", "ALTHING__STORAGE__URL"]
    assert variables["ALTHING__STORAGE__URL"]["valueFrom"] == {"secretKeyRef": {"name": "db-app", "key": "uri"}}
    assert "database" not in {one["name"] for one in pod["volumes"] + pod["containers"][0]["volumeMounts"]}
    assert open_ports(objects["NetworkPolicy", NAME]) == {53, 25060}


def test_the_servers_learn_that_the_disk_of_the_database_is_replicated():
    objects = render({"postgresql": {"url": DATABASE, "replicatedDisk": True}})
    (container,) = objects["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"]
    assert {"name": "ALTHING__STORAGE__REPLICATED_DISK", "value": "true"} in container["env"]


@pytest.mark.parametrize("url", ["host=a,b port=6432,6433 user=u1", "postgres://u1@a,b/db?port=6432,6433"])
def test_ports_in_the_options_of_the_database_are_open(url):
    assert open_ports(render({"postgresql": {"url": url}})["NetworkPolicy", NAME]) == {53, 5432, 6432, 6433}


def test_values_that_an_older_release_lacks_change_nothing(default):
    """`helm upgrade --reuse-values` does not add their defaults."""
    missing = dict.fromkeys(["postgresql", "serviceAccount", "podLabels", "affinity", "extraVolumes"])
    missing |= dict.fromkeys(["httpRoute", "console", "components", "proxy65", "commonLabels", "jobAnnotations"])
    missing["clientPods"] = None
    missing["service"] = dict.fromkeys(["labels", "loadBalancerIP", "nodePorts"])
    assert render(missing) == default


def test_other_servers_reach_the_pods_and_the_pods_reach_public_addresses_only(default):
    assert configuration(default)["federation"] == {"enabled": True}
    container = default["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"][0]
    numbers = {port["name"]: port["containerPort"] for port in container["ports"]}
    targets = {port["port"]: port["targetPort"] for port in default["Service", NAME]["spec"]["ports"]}
    policy = default["NetworkPolicy", NAME]["spec"]
    public = {port["port"] for rule in policy["ingress"] if "from" not in rule for port in rule["ports"]}
    for port in (5269, 5270):
        assert numbers[targets[port]] == port and targets[port] in public
    v4, v6 = [to["ipBlock"] for rule in policy["egress"] for to in rule.get("to", []) if "ipBlock" in to]
    assert {"10.0.0.0/8", "169.254.0.0/16"} <= set(v4["except"]) and v6 == {"cidr": "2000::/3"}


def test_the_port_without_tls_is_for_the_ingress_only(everything):
    found = configuration(everything)
    assert found["upload"]["url"] == "https://chat.example.org"
    assert found["web"]["websocket_url"] == "wss://chat.example.org/xmpp-websocket"
    assert found["web"]["bosh_url"] == "https://chat.example.org/http-bind"
    (rule,) = everything["Ingress", NAME]["spec"]["rules"]
    assert {path["backend"]["service"]["name"] for path in rule["http"]["paths"]} == {f"{NAME}-web"}
    assert [port["port"] for port in everything["Service", f"{NAME}-web"]["spec"]["ports"]] == [5282]
    assert [port["port"] for port in everything["Service", NAME]["spec"]["ports"]] == [5222, 5223, 5281, 5269, 5270]


def test_the_manuals_values_publish_a_site():
    block = re.search(r"    config: . web: . sites.*\n(    .*\n)+", (ROOT / "docs/operators/websites.md").read_text())[
        0
    ]
    values = yaml.safe_load(block.replace("example.org", "www.example.org"))
    values["tls"] = {"certManager": {"issuer": "public"}}
    ingress = render(values | {"ingress": {"enabled": True}})
    for objects in (render(values), ingress):
        assert configuration(objects)["web"]["sites"] == [{"host": "www.example.org", "directory": "/srv/www"}]
        assert "www.example.org" in objects["Certificate", NAME]["spec"]["dnsNames"]

    spec = ingress["Ingress", NAME]["spec"]
    assert spec["tls"][0]["hosts"] == [rule["host"] for rule in spec["rules"]] == ["example.org", "www.example.org"]
    assert [(path["path"], path["pathType"]) for path in spec["rules"][1]["http"]["paths"]] == [("/", "Prefix")]

    route = {"enabled": True, "parentRefs": [{"name": "public"}], "hostnames": ["chat.example.org"]}
    spec = render(values | {"httpRoute": route})["HTTPRoute", f"{NAME}-site-1"]["spec"]
    assert spec["hostnames"] == ["www.example.org"]
    assert [rule["matches"] for rule in spec["rules"]] == [[{"path": {"type": "PathPrefix", "value": "/"}}]]


def test_the_web_chat_is_opt_in(default, everything):
    def paths(objects):
        return {path["path"] for path in objects["Ingress", NAME]["spec"]["rules"][0]["http"]["paths"]}

    assert "web" not in configuration(default) and not {"/chat", "/account", "/sso"} & paths(everything)
    assert configuration(render({"webChat": True}))["web"] == {"chat": True}
    with_ingress = render({"webChat": True, "ingress": {"enabled": True}})
    assert configuration(with_ingress)["web"]["chat"] and {"/chat", "/account"} <= paths(with_ingress)
    assert "/" not in paths(with_ingress), "an upgrade must not take a website's home page"
    at_root = render({"webChat": True, "webChatAtRoot": True, "ingress": {"enabled": True}})
    root = at_root["Ingress", NAME]["spec"]["rules"][0]["http"]["paths"][-1]
    assert (root["path"], root["pathType"]) == ("/", "Exact")


@pytest.mark.parametrize("has_chat", [False, True])
def test_the_manuals_values_set_up_single_sign_on(has_chat):
    block = re.search(r"    extraSecrets: \[sso\]\n(    .*\n)+", (ROOT / "k8s/README.md").read_text())[0]
    values = yaml.safe_load(block) | {"webChat": has_chat, "federation": {"enabled": False}}
    objects = render(values | {"ingress": {"enabled": True}})
    assert values["config"].items() <= configuration(objects).items()
    paths = [path["path"] for path in objects["Ingress", NAME]["spec"]["rules"][0]["http"]["paths"]]
    assert [paths.count(path) for path in ("/sso", "/account", "/plugins")] == [1, 1, 1]
    assert open_ports(objects["NetworkPolicy", NAME]) == {53, 443}
    folder = os.path.dirname(values["config"]["sources"]["oidc"][0]["client_secret_file"])
    for pod in [objects["StatefulSet", NAME]["spec"]["template"], *job_pods(objects).values()]:
        mounts = {mount["mountPath"]: mount["name"] for mount in pod["spec"]["containers"][0]["volumeMounts"]}
        volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        assert volumes[mounts[folder]]["secret"]["secretName"] == "sso"


def test_the_api_is_off_by_default_and_has_a_service_inside_the_cluster(default, everything):
    assert ("Service", f"{NAME}-api") not in default and "api_tls" not in configuration(default)["listen"]
    console = {"api": ["127.0.0.1:5285"]}
    assert console.items() <= configuration(default)["listen"].items()
    # `helm upgrade --reuse-values` from a chart without these values.
    assert render({"api": None}) == default
    shop = [{"namespaceSelector": {"matchLabels": {"name": "shop"}}}]
    plain = render({"api": {"enabled": True, "plaintext": True}, "networkPolicy": {"apiClients": shop}})
    for objects, key, port, clients in [
        (everything, "api_tls", 5286, [{"podSelector": {}}]),
        (plain, "api", 5285, shop),
    ]:
        found = configuration(objects)
        listeners = {name: value for name, value in found["listen"].items() if "api" in name}
        assert listeners == console | {key: [f"[::]:{port}"]}
        assert found.get("api") == ({"allow_plaintext": True} if objects is plain else None)
        service = objects["Service", f"{NAME}-api"]["spec"]
        (served,) = service["ports"]
        assert (service["type"], served["port"]) == ("ClusterIP", port)
        container = objects["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"][0]
        assert {"name": served["targetPort"], "containerPort": port} in container["ports"]
        rules = objects["NetworkPolicy", NAME]["spec"]["ingress"]
        assert [rule["from"] for rule in rules if {"protocol": "TCP", "port": "api"} in rule["ports"]] == [clients]


def manual_examples():
    """The TOML blocks of the manual: fenced ones, and indented ones that begin with a table header."""
    fenced, indented = r"```toml\n((?s:.*?))```", r"(?m)^(( {4,})\[\[?[a-z_.]+\]\]?(?: +#.*)?\n(?:\2.*\n)+)"
    for page in [ROOT / "README.md", ROOT / "k8s/README.md", *sorted((ROOT / "docs").rglob("*.md"))]:
        for match in (match for pattern in (fenced, indented) for match in re.finditer(pattern, page.read_text())):
            yield page.name, match[1]


def test_every_configuration_example_of_the_manual_can_be_written_as_values():
    examples = list(manual_examples())
    assert len(examples) > 35
    for page, text in examples:
        # Some examples continue the table before them.
        config = tomllib.loads(text if re.search(r"^ *\[", text, re.MULTILINE) else f"[[sources.ldap]]\n{text}")
        values = {"config": copy.deepcopy(config)}
        if "enabled" in config.get("federation", {}):
            values["federation"] = {"enabled": values["config"]["federation"].pop("enabled")}
        rendered = configuration(render(values))
        for section, keys in config.items():
            # Unlike ==, JSON tells 1 from 1.0.
            found = {key: rendered[section][key] for key in keys}
            assert json.dumps(found, sort_keys=True) == json.dumps(keys, sort_keys=True), page


def test_a_key_that_is_already_quoted_gets_no_more_quotes():
    source = {"sync": {"rooms": {'"a@conference.example.org"': "cn=A"}}}
    [rendered] = configuration(render({"config": {"sources": {"ldap": [source]}}}))["sources"]["ldap"]
    assert rendered["sync"]["rooms"] == {"a@conference.example.org": "cn=A"}


def test_isolated_domains_keep_their_other_settings():
    host = {"domain": "example.net", "retention_days": 7}
    values = {"extraDomains": ["example.net"], "isolatedDomains": ["example.org", "example.net"]}
    hosts = configuration(render(values | {"config": {"xmpp": {"hosts": [host]}}}))["xmpp"]["hosts"]
    assert hosts == [{"domain": "example.org", "isolated": True}, host | {"isolated": True}]
