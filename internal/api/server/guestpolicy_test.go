package server_test

import (
	"net/url"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sshkeys"
)

const tagUsers = `user:joe@pve:1:0::::::
token:joe@pve!ci:0:0::
acl:1:/vms:joe@pve:PVEVMAdmin:
acl:0:/:joe@pve:PVEAuditor:
`

func TestTagRulesLimitUsersWithoutSysModify(t *testing.T) {
	srv, n, _ := newAuthServer(t, tagUsers)
	auth := "Authorization: PVEAPIToken=joe@pve!ci=" + tokenSecret
	n.Put(model.GuestConfigKey("n1", 100), "tags: seen\n")
	for _, c := range []struct{ access, allowed, refused string }{
		{"user-allow=free", "new", "Prod"},
		{"user-allow=existing,user-allow-list=listed", "seen", "new"},
		{"user-allow=list,user-allow-list=listed;prod", "listed", "seen"},
		{"user-allow=none,user-allow-list=listed", "", "listed"},
	} {
		n.Put(state.DatacenterKey, "registered-tags: prod\nuser-tag-access: "+c.access+"\n")
		for _, request := range []string{"PUT /nodes/n1/qemu/101/config tags=", "POST /nodes/n1/qemu vmid=500&tags="} {
			if got := doRequest(t, srv, request+c.refused, auth); !strings.Contains(got.body,
				"Sys.Modify for modifying tag") {
				t.Errorf("%q, %s%s: %s", c.access, request, c.refused, got.status)
			}
		}
		if got := doRequest(t, srv, "POST /nodes/n1/qemu vmid=500&tags="+c.allowed, auth); strings.HasPrefix(got.status,
			"403") {
			t.Errorf("%q, tag %s: %s", c.access, c.allowed, got.status)
		}
		offered, _ := doRequest(t, srv, "GET /cluster/options", auth).data["allowed-tags"].([]any)
		if slices.Contains(offered, any(strings.ToLower(c.refused))) || (len(offered) == 0) != (c.allowed == "") {
			t.Errorf("%q: allowed-tags are %v", c.access, offered)
		}
	}
}

func TestPrivateKeyIsNotEchoedInResponseOrLog(t *testing.T) {
	srv, _, log := newAuthServer(t, tagUsers)
	const key = "-----BEGIN EC PRIVATE KEY-----\nSECRET\n"
	for _, value := range []string{key, "SECRET SECRET\n", sshkeys.Encode(key)} {
		got := doRequest(t, srv, "PUT /nodes/n1/qemu/101/config sshkeys="+url.QueryEscape(value),
			"Authorization: PVEAPIToken=joe@pve!ci="+tokenSecret)
		if strings.Contains(got.status+got.body+log.String(), "SECRET") {
			t.Errorf("%s %s\n%s", got.status, got.body, log)
		}
	}
}
