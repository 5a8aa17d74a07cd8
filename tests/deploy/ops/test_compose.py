"""The Compose files: docker-compose reads them, the three nodes are alike, and every container is locked down."""

import os
import tomllib

import pytest
import yaml

from conftest import ROOT, run

FILE = ROOT / "deploy/compose/compose.yaml"


@pytest.fixture(scope="module")
def services():
    """The services as docker-compose understands them."""
    return yaml.safe_load(run("docker-compose", "--file", FILE, "config"))["services"]


@pytest.fixture(scope="module")
def with_calls():
    files = ["--file", FILE, "--file", FILE.with_name("calls.yaml")]
    environment = os.environ | {"CALLS_HOST": "turn.example.org"}
    return yaml.safe_load(run("docker-compose", *files, "config", env=environment))["services"]


@pytest.fixture(scope="module")
def installation():
    command = ["docker-compose", "--file", ROOT / "compose.yaml", "--profile", "calls", "config"]
    return yaml.safe_load(run(*command, env=os.environ | {"ALTHING_INIT": "example.org"}))["services"]


def nodes(services):
    return {name: service for name, service in services.items() if name.startswith("althing-")}


def test_nodes_are_the_founders_of_the_configuration(services):
    cluster = tomllib.loads((FILE.parent / "althing.toml").read_text())["cluster"]
    assert cluster["initial"] == [f"{name}={name}:5275" for name in nodes(services)]
    for name, service in nodes(services).items():
        environment = service["environment"]
        assert service["hostname"] == environment["ALTHING__NODE__NAME"] == name
        assert environment["ALTHING__CLUSTER__CERTIFICATE"] == f"/etc/althing/cluster/{name}.pem"
        assert environment["ALTHING__CLUSTER__KEY"] == f"/etc/althing/cluster/{name}.key"
    made = services["cluster-certs"]["command"]
    assert [name for name in made if name.startswith("althing-")] == list(nodes(services))


def test_nodes_share_neither_data_nor_ports(services):
    data = [volume for service in nodes(services).values() for volume in service["volumes"] if "data-" in str(volume)]
    assert len(data) == len({str(volume) for volume in data}) == 3
    ports = [str(port) for service in nodes(services).values() for port in service["ports"]]
    assert len(ports) == len(set(ports)) == 16
    assert all("127.0.0.1" in port for port in ports), "not for the whole network without asking"


def test_health_is_asked_of_the_node_itself(services):
    for service in nodes(services).values():
        assert service["healthcheck"]["test"] == ["CMD", "althing", "cluster", "status"]


def test_calls_share_one_secret_between_coturn_and_all_nodes(with_calls):
    setup, coturn = with_calls["calls-setup"], with_calls["coturn"]
    listed = setup["environment"]["ALTHING__SERVICES__EXTERNAL"]
    assert {service["host"] for service in tomllib.loads(f"list = {listed}")["list"]} == {"turn.example.org"}
    assert setup["command"][-1] in coturn["command"] and setup["network_mode"] == coturn["network_mode"] == "host"
    for service in (coturn, *nodes(with_calls).values()):
        assert "calls-setup" in service["depends_on"] and "/etc/althing/calls" in str(service["volumes"])
    for service in nodes(with_calls).values():
        assert service["environment"]["ALTHING__SERVICES__EXTERNAL"] == listed and "certs" in service["depends_on"]


def test_the_installation_builds_its_image_and_sets_up_the_domain(installation):
    setup, server = installation["setup"], installation["althing"]
    assert (ROOT / setup["build"]["dockerfile"]).is_file() and setup["image"] == server["image"]
    assert setup["command"].split() == ["init", "--if-missing", "--random-password", "example.org"]
    assert "setup" in server["depends_on"] and setup["volumes"] == server["volumes"]


def test_the_installation_publishes_only_its_public_ports_to_the_network():
    ports = [
        port.split(":") for port in yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]["althing"]["ports"]
    ]
    public = {int(port) for address, port, _ in ports if address != "127.0.0.1"}
    assert public == {80, 443, 5222, 5223, 5269, 5270, 7777}


def test_every_container_is_locked_down(services, with_calls, installation):
    for name, service in (*services.items(), *with_calls.items(), *installation.items()):
        assert service["read_only"] is True, name
        assert service["user"] == "10001:10001", name
        assert service["cap_drop"] == ["ALL"], name
        assert service["security_opt"] == ["no-new-privileges:true"], name
        assert not {"privileged", "cap_add", "ulimits", "devices"} & set(service), name
