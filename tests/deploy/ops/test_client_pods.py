"""k8s/chart with `clientPods`: the second StatefulSet, and the upgrades that switch to it and back."""

import copy

import pytest

from conftest import KUBERNETES
from test_chart import EVERYTHING, NAME, configuration, job_pods, render, render_in

CLIENTS = f"{NAME}-clients"
COMPONENT = "app.kubernetes.io/component"
ADDED = {"clientPods": {"enabled": True}}
ACTIVE = {"clientPods": {"enabled": True, "active": True}}
ALL_SERVICES = EVERYTHING | {"components": {"enabled": True}, "proxy65": {"host": "proxy.example.org"}}


def upgrade(objects, values):
    return render_in(objects.values(), values, "--is-upgrade")


def with_client_pods(objects, count, ready=None):
    """The objects while the second set has so many pods."""
    objects = copy.deepcopy(objects)
    status = {"replicas": count, "readyReplicas": count if ready is None else ready}
    objects["StatefulSet", CLIENTS]["spec"]["replicas"] = count
    objects["StatefulSet", CLIENTS]["status"] = status
    return objects


def pod_of(objects, name):
    return objects["StatefulSet", name]["spec"]["template"]


def selected(objects, selector):
    """The StatefulSets and jobs whose pods a label selector matches."""
    pods = {name: pod_of(objects, name) for name in (NAME, CLIENTS)} | job_pods(objects)
    wanted = {key: [value] for key, value in selector["matchLabels"].items()}
    wanted |= {expression["key"]: expression["values"] for expression in selector.get("matchExpressions", [])}
    return {
        name
        for name, pod in pods.items()
        if all(pod["metadata"]["labels"].get(key) in values for key, values in wanted.items())
    }


def targets(objects):
    """What each Service selects."""
    found = {}
    for (kind, name), one in objects.items():
        if kind == "Service":
            labels = dict(one["spec"]["selector"])
            pod = labels.pop("statefulset.kubernetes.io/pod-name", None)
            (found[name],) = selected(objects, {"matchLabels": labels})
            assert pod in (None, f"{found[name]}-0")
    return found


def scaled_by_load(objects):
    scalers = [one["spec"] for (kind, _), one in objects.items() if kind == "HorizontalPodAutoscaler"]
    return [scaler["scaleTargetRef"]["name"] for scaler in scalers if "metrics" in scaler]


@pytest.fixture(scope="module")
def added():
    return upgrade(render_in([], {}), ADDED)


@pytest.fixture(scope="module")
def active():
    return render(ALL_SERVICES | ACTIVE)


def test_schemas_hold(added, active):
    import kubernetes_validate

    for one in [*added.values(), *active.values()]:
        kubernetes_validate.validate(one, KUBERNETES[0], strict=True)


def test_the_services_and_the_autoscaler_move_only_with_the_second_upgrade(active):
    public = [NAME, *(f"{NAME}-{suffix}" for suffix in ("api", "web", "components", "proxy65"))]
    headless = {f"{NAME}-headless": NAME, f"{CLIENTS}-headless": CLIENTS}
    before = render(ALL_SERVICES | ADDED)
    assert targets(before) == headless | dict.fromkeys(public, NAME)
    assert targets(active) == headless | dict.fromkeys(public, CLIENTS)
    assert (scaled_by_load(before), scaled_by_load(active)) == ([NAME], [CLIENTS])

    # The replicas restart, which ends their connections. The pods that take these keep running.
    assert pod_of(before, NAME) != pod_of(active, NAME)
    assert pod_of(before, CLIENTS) == pod_of(active, CLIENTS)


def test_the_client_pods_find_the_replicas_and_never_become_one(added):
    cluster = configuration(added)["cluster"]
    assert cluster["client_nodes"] == [f"{CLIENTS}-*"]
    assert cluster["initial"] == configuration(render({}))["cluster"]["initial"]

    (container,) = pod_of(added, CLIENTS)["spec"]["containers"]
    address = next(one["value"] for one in container["env"] if one["name"] == "ALTHING__CLUSTER__ADVERTISE")
    service = added["StatefulSet", CLIENTS]["spec"]["serviceName"]
    assert address == f"$(POD_NAME).{service}:5275"
    assert added["Service", service]["spec"]["publishNotReadyAddresses"]


def test_the_first_set_changes_only_in_fields_that_kubernetes_can_update(added):
    before, after = (objects["StatefulSet", NAME]["spec"] for objects in (render_in([], {}), added))
    assert before | {"template": None} == after | {"template": None}


def test_each_set_is_spread_and_evicted_by_itself(added):
    for name in (NAME, CLIENTS):
        pod = pod_of(added, name)["spec"]
        (required,) = pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        selectors = [added[kind, name]["spec"]["selector"] for kind in ("StatefulSet", "PodDisruptionBudget")]
        for selector in (*selectors, required["labelSelector"], pod["topologySpreadConstraints"][0]["labelSelector"]):
            assert selected(added, selector) == {name}

    avoided = pod_of(added, CLIENTS)["spec"]["affinity"]["podAntiAffinity"]
    (preferred,) = avoided["preferredDuringSchedulingIgnoredDuringExecution"]
    assert selected(added, preferred["podAffinityTerm"]["labelSelector"]) == {NAME}


def test_the_operators_constraints_spread_each_set():
    constraint = {"topologyKey": "rack", "maxSkew": 1, "labelSelector": {"matchLabels": {COMPONENT: "server"}}}
    objects = render(ADDED | {"topologySpreadConstraints": [constraint]})
    for name in (NAME, CLIENTS):
        (found,) = pod_of(objects, name)["spec"]["topologySpreadConstraints"]
        assert selected(objects, found["labelSelector"]) == {name}


def test_policies_and_monitoring_cover_both_sets():
    objects = render(ACTIVE | {"monitoring": {"enabled": True}, "backup": {"enabled": True}})
    servers, jobs = (objects["NetworkPolicy", name]["spec"] for name in (NAME, f"{NAME}-jobs"))
    for selector in (
        objects["PodMonitor", NAME]["spec"]["selector"],
        servers["podSelector"],
        servers["ingress"][1]["from"][0]["podSelector"],
        servers["egress"][0]["to"][0]["podSelector"],
        jobs["egress"][0]["to"][0]["podSelector"],
    ):
        assert selected(objects, selector) == {NAME, CLIENTS}


def test_jobs_ask_the_replicas_and_a_restore_finds_no_old_volume(active):
    for name in (f"{NAME}-backup", f"{NAME}-restore"):
        variables = job_pods(active)[name]["spec"]["containers"][0]["env"]
        assert {"name": "ALTHING_SERVER", "value": f"{NAME}-headless:5276"} in variables
    policies = [active["StatefulSet", name]["spec"]["persistentVolumeClaimRetentionPolicy"] for name in (NAME, CLIENTS)]
    assert [policy["whenDeleted"] for policy in policies] == ["Retain", "Delete"]


def test_no_upgrade_changes_the_number_of_client_pods(added):
    first = upgrade(render_in([], {}), {"clientPods": {"enabled": True, "initialPods": 6}})
    later = upgrade(with_client_pods(first, 8), ACTIVE)
    for objects, minimum in ((first, 6), (later, 3)):
        assert "replicas" not in objects["StatefulSet", CLIENTS]["spec"]
        assert objects["HorizontalPodAutoscaler", CLIENTS]["spec"]["minReplicas"] == minimum

    # To expand the volumes, the StatefulSet is deleted without its pods.
    orphaned = {key: one for key, one in added.items() if key != ("StatefulSet", CLIENTS)}
    recreated = upgrade(orphaned, {"clientPods": {"enabled": True, "initialPods": 8}})
    assert recreated["StatefulSet", CLIENTS]["spec"]["replicas"] == 8


def test_the_client_pods_start_with_the_capacity_of_the_first_set():
    nine = render_in([], {})
    nine["StatefulSet", NAME]["spec"]["replicas"] = 9
    added = upgrade(nine, {"clientPods": {"enabled": True}})
    assert added["HorizontalPodAutoscaler", CLIENTS]["spec"]["minReplicas"] == 9


def test_an_external_autoscaler_leaves_the_replicas_their_minimum():
    objects = render(ACTIVE | {"autoscaling": {"external": True}})
    assert [name for kind, name in objects if kind == "HorizontalPodAutoscaler"] == [NAME]


def test_the_services_are_not_pointed_at_pods_that_are_not_ready(added):
    for objects in (render_in([], {}), with_client_pods(added, 3, ready=2)):
        with pytest.raises(AssertionError, match="needs three ready pods"):
            upgrade(objects, ACTIVE)

    # Once they serve, an upgrade must still be able to repair them.
    switched = upgrade(with_client_pods(added, 3), ACTIVE)
    assert targets(upgrade(with_client_pods(switched, 3, ready=0), ACTIVE))[NAME] == CLIENTS


def test_the_set_is_removed_only_after_its_pods_have_drained(added):
    with pytest.raises(AssertionError, match="still has pods"):
        upgrade(with_client_pods(added, 1), {})
    removed = upgrade(with_client_pods(added, 0), {})
    assert not [name for _, name in removed if name.startswith(CLIENTS)]
    assert "client_nodes" not in configuration(removed)["cluster"]


def test_reused_values_of_an_older_release_get_the_defaults():
    assert render({"clientPods": {"enabled": True, "active": None, "initialPods": None, "volumeSize": None}}) == render(
        ADDED
    )
