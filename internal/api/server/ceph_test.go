package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/core/model"
)

func TestCephStatusIsPassedThrough(t *testing.T) {
	transcript(t, "ceph", demotest.New(t), `
GET /cluster/ceph/status
GET /nodes/n1/ceph/status
GET /nodes/n1/ceph/osd
GET /nodes/n1/ceph/mon
GET /nodes/n1/ceph/mgr
GET /nodes/n1/ceph/pool
GET /nodes/n1/ceph/cfg/raw
GET /sauh/ceph/where?volume=vms:vm-100-disk-0`)
}

func TestUnresponsiveCephReturnsCause(t *testing.T) {
	n := demotest.New(t)
	n.Fail("Ceph.AskCeph", model.Errorf(model.ErrUnavailable, "get Ceph status: no monitor is responding"))
	transcript(t, "cephaway", n, "GET /nodes/n1/ceph/status")
}

func TestCephSetupEndpoints(t *testing.T) {
	transcript(t, "cephsteps", demotest.New(t), `
POST /nodes/n1/ceph/init network=10.10.2.0/24
POST /nodes/n1/ceph/mon/n1
POST /nodes/n1/ceph/mon/n2
POST /nodes/n1/ceph/mgr/n1
GET /sauh/nodes/n1/ceph/place?dev=/dev/sdb
POST /nodes/n1/ceph/osd dev=/dev/sdb
POST /nodes/n1/ceph/osd dev=/srv/disk&size=8589934592
POST /nodes/n1/ceph/pool name=vms&size=3&min_size=2&pg_num=64&add_storages=1
POST /nodes/n1/ceph/pool name=vms&size=8
DELETE /nodes/n1/ceph/osd/2?cleanup=1
DELETE /nodes/n1/ceph/mgr/n1
POST /nodes/n1/ceph/osd/2/out
POST /nodes/n1/ceph/osd/2/in
POST /nodes/n1/ceph/restart
PUT /nodes/n1/ceph/pool/vms size=2&pg_num=64
PUT /nodes/n1/ceph/pool/vms
DELETE /nodes/n1/ceph/pool/vms?remove_storages=1
PUT /sauh/ceph/rack node=n1&rack=r1
POST /sauh/ceph/forget node=n3&force=1
DELETE /nodes/n1/ceph/mon/n1`)
}

func TestCephReportsItsDaemonsPoolsAndRules(t *testing.T) {
	transcript(t, "cephreports", demotest.New(t), `
GET /cluster/ceph
GET /cluster/ceph/metadata
GET /cluster/ceph/metadata?scope=versions
GET /nodes/n1/ceph/status?local=1
GET /nodes/n1/ceph/rules
GET /nodes/n1/ceph/crush
GET /nodes/n1/ceph/cfg/db
GET /nodes/n1/ceph/fs
GET /nodes/n1/ceph/mds
GET /nodes/n1/ceph/pool/vms/status
GET /nodes/n1/ceph/pool/vms/status?verbose=1
GET /nodes/n1/ceph/pool/other/status
GET /nodes/n1/ceph/osd/0/metadata
GET /nodes/n1/ceph/osd/2/metadata
GET /nodes/n1/ceph/osd/9/metadata
GET /nodes/n1/ceph/log?start=1&limit=1
GET /nodes/n1/ceph/log?tail=1&limit=1&level=info
GET /nodes/n1/ceph/log?tail=1&start=1`)
}

func TestCephMaintenanceRequestsReachTheBackend(t *testing.T) {
	transcript(t, "cephmaintenance", demotest.New(t), `
GET /cluster/ceph/flags
GET /cluster/ceph/flags/pause
GET /cluster/ceph/flags/noin
PUT /cluster/ceph/flags noout=1&pause=0
PUT /cluster/ceph/flags
PUT /cluster/ceph/flags/noout value=0
PUT /cluster/ceph/flags/full value=1
GET /nodes/n1/ceph/cmd-safety?service=mon&id=n1&action=stop
GET /nodes/n1/ceph/cmd-safety?service=osd&id=osd.2&action=destroy
GET /nodes/n1/ceph/cmd-safety?service=osd&id=all&action=stop
GET /nodes/n1/ceph/cmd-safety?service=mon&id=--help&action=stop
POST /nodes/n1/ceph/osd/0/scrub deep=1
POST /nodes/n1/ceph/stop service=osd.0
POST /nodes/n1/ceph/stop force=1
POST /nodes/n1/ceph/start service=osd.0
POST /nodes/n1/ceph/restart service=mon.n1
PUT /nodes/n1/ceph/pool/vms pg_autoscale_mode=off`)
}
