package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
)

func TestReplicationEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddReplication()
	transcript(t, "replication", n, `
GET /cluster/replication
GET /cluster/replication/100-0
GET /cluster/replication/100-7
POST /cluster/replication id=100-1&type=local&target=n3&schedule=*/15&rate=10&max-loss=60&comment=x
POST /cluster/replication id=100-0&type=local&target=n3
POST /cluster/replication id=100-1&type=remote&rate=fast
PUT /cluster/replication/100-0 disable=1&delete=rate&digest=$DIGEST
PUT /cluster/replication/100-0 delete=target
GET /nodes/n1/replication
GET /nodes/n1/replication?guest=101
GET /nodes/n1/replication/100-0
GET /nodes/n1/replication/100-0/status
GET /nodes/n1/replication/100-0/log?start=1
POST /nodes/n1/replication/100-0/schedule_now
DELETE /cluster/replication/100-0?keep=1
GET /sauh/replication
GET /sauh/failovers
POST /sauh/nodes/n1/qemu/102/failover start=1&accept-loss=1
POST /sauh/nodes/n1/qemu/100/failover node-is-off=maybe`)
}

func TestSynchronousReplicationEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddReplication()
	n.ShowJobs(demotest.SynchronousJobs()...)
	transcript(t, "replicationsync", n, `
POST /cluster/replication id=101-0&type=local&target=n2&mode=sync&strict=1
POST /cluster/replication id=101-0&type=local&target=n2&mode=async&strict=maybe
PUT /cluster/replication/101-0 strict=0
PUT /cluster/replication/101-0 mode=sync&delete=strict
GET /cluster/replication/112-0
GET /nodes/n1/replication?guest=110
GET /nodes/n1/replication/113-0/status
GET /nodes/n1/replication/112-0/status
POST /sauh/nodes/n1/replication/110-0/verify`)
}

func TestReplicationJobIsVisibleWithItsGuest(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!all:0:0:\nacl:1:/vms/100:joe@pve:PVEVMUser:\n"+
		"user:ann@pve:1:\ntoken:ann@pve!all:0:0:\nacl:1:/vms/101:ann@pve:PVEVMUser:\n")
	n.AddReplication()
	for _, path := range []string{"/cluster/replication", "/nodes/n1/replication"} {
		if r := doRequest(t, srv, "GET "+path, as("joe")); !strings.Contains(r.body, `"id":"100-0"`) {
			t.Errorf("%s shows joe %s %s", path, r.status, r.body)
		}
		if r := doRequest(t, srv, "GET "+path, as("ann")); r.body != `{"data":[]}` {
			t.Errorf("%s shows ann %s %s", path, r.status, r.body)
		}
		if r := doRequest(t, srv, "GET "+path+"/100-0", as("joe")); r.status != "200 OK" {
			t.Errorf("%s/100-0 returns %s to joe", path, r.status)
		}
		if r := doRequest(t, srv, "GET "+path+"/100-0",
			as("ann")); r.status != "403 Permission check failed (/vms/100, VM.Audit)" {
			t.Errorf("%s/100-0 returns %s to ann", path, r.status)
		}
	}
}
