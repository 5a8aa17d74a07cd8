"""Promise 29 under events from all sources of accounts, in a seeded random order.

A failure prints its seed and every step. `ALTHING_MODEL_SEED=N` replays it, and `ALTHING_MODEL_STEPS` makes it longer.
"""

import os
import random
from dataclasses import dataclass, field

import pytest

from harness.api import Api, create_key
from harness.company import PASSWORD, Company
from harness.endpoint import DOMAIN, Account
from harness.oidc import Person
from harness.wait import until

STEPS = int(os.environ.get("ALTHING_MODEL_STEPS", "60"))
SEED = int(os.environ.get("ALTHING_MODEL_SEED", "1"))


@dataclass
class Employee:
    """What the model knows about a person."""

    name: str
    person: Person
    is_in_directory: bool
    has_account: bool
    is_locked: bool = False
    holds: set[str] = field(default_factory=set)
    scim_path: str | None = None
    phone: Account | None = None
    # Whether the server has a refresh token, through which it learns of the provider's refusal.
    has_token: bool = False
    # Whether the account may be suspended until its next browser login.
    may_need_login: bool = False
    # Whether `adopt` has freed the account for the next person with its name.
    is_free: bool = False

    @property
    def jid(self) -> str:
        return f"{self.name}@{DOMAIN}"

    def credentials(self) -> list[Account]:
        return [Account(self.jid, PASSWORD)] * self.is_in_directory + [self.phone] * bool(self.phone)


class Model:
    """Each event returns False if it does not apply to the employee."""

    def __init__(self, company: Company) -> None:
        self.company = company
        self.staff = []
        for name, is_in_directory in (("ann", True), ("ben", True), ("cy", True), ("dan", False)):
            self.staff.append(Employee(name, company.provider.add(name), is_in_directory, is_in_directory))
            if is_in_directory:
                company.directory.add_user(name, PASSWORD)
        company.synchronize()
        # This person's logins show the server that SCIM sends the provider's ids.
        self.pilot = company.provider.add("pilot")
        company.assign(self.pilot)
        assert company.log_in(self.pilot)
        self.create_key()

    def create_key(self) -> None:
        self.application = Api(self.company.node, create_key(self.company.node, "--scope", "users:write"))

    def disable(self, employee):
        if not employee.has_account:
            return False
        self.company.api.put(f"/v1/users/{employee.jid}", {"disabled": True})
        employee.holds.add("operator")

    def enable_as_administrator(self, employee):
        if not employee.holds:
            return False
        self.company.api.put(f"/v1/users/{employee.jid}", {"disabled": False})
        self.company.synchronize()
        employee.holds = {"directory"} if employee.is_locked else set()

    def enable_as_application(self, employee):
        if not employee.holds:
            return False
        self.application.request("PUT", f"/v1/users/{employee.jid}", {"disabled": False})
        employee.holds.discard("operator")

    def lock_or_unlock(self, employee):
        if not employee.is_in_directory:
            return False
        employee.is_locked ^= True
        self.company.directory.lock(employee.name, employee.is_locked)
        self.company.synchronize()
        employee.holds ^= {"directory"}

    def provision(self, employee):
        """Assigns the person, and from then on deactivates or reactivates them."""
        if not employee.scim_path:
            employee.scim_path = self.company.assign(employee.person)
            employee.has_account = True
            return None
        assert self.company.scim.replace(employee.scim_path, active="scim" in employee.holds) == 200
        employee.holds ^= {"scim"}
        employee.may_need_login = True

    def rename(self, employee):
        if not employee.scim_path:
            return False
        name = f"new-{employee.person.claims['preferred_username']}"
        employee.person.claims |= {"preferred_username": name, "email": f"{name}@{DOMAIN}"}
        assert self.company.scim.replace(employee.scim_path, userName=f"{name}@{DOMAIN}") == 200

    def refuse_or_accept(self, employee):
        employee.person.disabled ^= True
        employee.may_need_login = True

    def log_in(self, employee):
        account = self.company.log_in(employee.person, PASSWORD)
        if employee.holds or employee.person.disabled:
            assert account is None, "a refused person has logged in"
            return
        assert account == employee.jid, "the person did not get their own account"
        employee.phone = employee.phone or self.company.new_phone(employee.person, employee.jid)
        employee.has_account = employee.has_token = True
        employee.may_need_login = employee.is_free = False

    def log_in_as_namesake(self, employee):
        if not employee.has_account or (employee.is_free and not employee.scim_path):
            return False
        assert self.company.log_in(self.company.provider.add(employee.name)) is None, "a namesake has got in"

    def restore(self, _):
        self.company.restore()
        self.create_key()
        for employee in self.staff:
            employee.has_token = False

    def change_issuer(self, _):
        node = self.company.node
        bound = [it for it in self.staff if it.has_account and self.is_linked(it)]
        self.company.change_issuer()
        node.execute("directory", "adopt", "--all", DOMAIN, code=None)
        assert self.company.log_in(self.pilot) == self.pilot.jid
        for employee in bound:
            # As the manual says, the operator decides about those whom only their name identifies.
            if not employee.scim_path:
                node.execute("directory", "adopt", employee.jid, code=None)
            employee.phone = None
            employee.has_token = False
            employee.is_free = True

    def is_linked(self, employee):
        binding = self.company.api.get(f"/v1/users/{employee.jid}")["sign_on"]
        return bool(binding and binding["person"])

    def check(self, employee):
        working = lambda: [self.company.works(account) for account in employee.credentials()]
        if employee.holds:
            assert not any(working()), f"{employee.name} has access despite {employee.holds}"
        elif employee.person.disabled and employee.has_token:
            until(lambda: not any(working()), f"the provider's refusal has ended the access of {employee.name}")
        elif not employee.may_need_login:
            assert all(working()), f"{employee.name} is locked out, although every source accepts them"

    def accept_everywhere(self, employee):
        """Each source withdraws only its own refusal."""
        employee.person.disabled = False
        for hold, event in (
            ("scim", self.provision),
            ("directory", self.lock_or_unlock),
            ("operator", self.enable_as_application),
        ):
            if hold in employee.holds:
                event(employee)


WEIGHTS = {
    Model.disable: 2,
    Model.enable_as_administrator: 3,
    Model.enable_as_application: 4,
    Model.lock_or_unlock: 3,
    Model.provision: 6,
    Model.rename: 3,
    Model.refuse_or_accept: 2,
    Model.log_in: 7,
    Model.log_in_as_namesake: 3,
    Model.restore: 1,
    Model.change_issuer: 1,
}


# Promise 29.
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(SEED, marks=pytest.mark.gate),
        *(pytest.param(SEED + n, marks=pytest.mark.slow) for n in range(1, 6)),
    ],
)
def test_a_person_has_one_account_and_no_access_while_any_source_refuses(tmp_path, seed):
    choose = random.Random(seed)
    print(f"ALTHING_MODEL_SEED={seed}")
    with Company(tmp_path) as company:
        model = Model(company)
        for _ in range(STEPS):
            [event] = choose.choices(list(WEIGHTS), list(WEIGHTS.values()))
            employee = choose.choice(model.staff)
            print(event.__name__, employee.name, sorted(employee.holds), "refused" * employee.person.disabled)
            if event(model, employee) is not False:
                for checked in model.staff if event in (Model.restore, Model.change_issuer) else [employee]:
                    model.check(checked)

        for employee in model.staff:
            print("accept_everywhere", employee.name)
            model.accept_everywhere(employee)
            model.log_in(employee)
            model.check(employee)
        names = ["founder", "pilot", *(employee.name for employee in model.staff)]
        assert {user["user"] for user in company.api.items("/v1/users")} == {f"{name}@{DOMAIN}" for name in names}
