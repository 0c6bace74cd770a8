package server_test

import (
	"net/http"
	"testing"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

func TestATenantUsesOnlyTheSnippetsThatItWasGiven(t *testing.T) {
	w := newTenants(t)
	const set, missing = "PUT /nodes/n1/qemu/" + vmB + "/config cicustom=", "/storage/nas, Datastore.Allocate)"
	const given, other = "user=nas:snippets/given.yaml", "vendor=nas:snippets/other.yaml"
	allowed := func(user, line string) {
		t.Helper()
		if r := w.send(user, line); r.Code == http.StatusForbidden { // the files do not exist
			t.Errorf("%s, %s: %s", user, line, r.Body)
		}
	}
	w.Put(model.GuestConfigKey("n1", 888000001), "memory: 64\ncicustom: "+given+"\n")
	allowed(userB, set+given)
	w.refused(userB, set+given+","+other, missing)
	for _, create := range []string{"", " archive=nas:backup/a.vma"} {
		w.refused(userB, "POST /nodes/n1/qemu vmid=888000002 pool="+poolB+" cicustom="+other+create, missing)
	}
	w.must(access.Root, "POST /access/users userid=terraform@pve",
		"PUT /access/acl path=/ users=terraform@pve roles=PVEVMAdmin,PVEDatastoreUser",
		"PUT /access/acl path=/storage/nas roles=PVEDatastoreAdmin users="+userB)
	allowed("terraform@pve", set+other)
	allowed(userB, set+"meta=nas:snippets/own.yaml")
}

func TestUserManagementCannotEscalatePrivileges(t *testing.T) {
	w := newTenants(t)
	const helpdesk, operator, boss, customer = "helpdesk@pve", "operator@pve", "boss@pve", "customer@pve"
	w.must(access.Root, "POST /access/groups groupid=customers", "POST /access/groups groupid=admins",
		"POST /access/users userid="+helpdesk, "POST /access/users userid="+operator,
		"POST /access/users groups=customers,admins userid="+boss, "PUT /access/users/"+userA+" groups=customers",
		"PUT /access/acl path=/ roles=Administrator groups=admins",
		"PUT /access/acl path=/ roles=PVEAdmin users="+operator,
		"PUT /access/acl path=/vms/100 roles=PVEVMUser groups=customers",
		"PUT /access/acl path=/access/groups/customers roles=PVEUserAdmin users="+helpdesk,
		"PUT /access/acl path=/access/realm/pve roles=PVEUserAdmin users="+helpdesk,
		"POST /access/users/"+boss+"/token/old", "POST /access/users/"+userA+"/token/old")
	w.must(helpdesk, "POST /access/users groups=customers userid="+customer,
		"POST /access/users/"+customer+"/token/new")
	w.must(operator, "POST /access/users/"+userA+"/token/new", "PUT /access/users/"+boss+" groups=admins,customers")
	w.must(boss, "POST /access/users/"+operator+"/token/new", "POST /access/users groups=admins userid=deputy@pve")
	for _, c := range [][2]string{{helpdesk, boss}, {helpdesk, userA}, {operator, boss}} {
		caller, user := c[0], c[1]
		for _, line := range []string{
			"PUT /access/password password=long-enough userid=" + user, "POST /access/users/" + user + "/token/other",
			"PUT /access/users/" + user + "/token/old regenerate=1", "POST /access/tfa/" + user + " type=recovery",
			"PUT /access/tfa/" + user + "/recovery enable=0", "DELETE /access/tfa/" + user + "/recovery",
			"PUT /access/users/" + user + "/unlock-tfa",
		} {
			w.refused(caller, line, "has privileges that you lack")
		}
	}
	w.refused(operator, "PUT /access/users/"+operator+" groups=admins", "group admins has administrative privileges")
	w.refused(operator, "POST /access/users groups=admins userid=other@pve",
		"group admins has administrative privileges")
}
